// The pages by their paths. src/pages/mod.rs has the same table.

import { page as access } from "./pages/access.js";
import { page as alerts } from "./pages/alerts.js";
import { page as audit } from "./pages/audit.js";
import { page as deploy } from "./pages/deploy.js";
import { page as domains } from "./pages/domains.js";
import { containers, images } from "./pages/images.js";
import { page as logs } from "./pages/logs.js";
import { page as networks } from "./pages/networks.js";
import { page as node } from "./pages/node.js";
import { page as nodes } from "./pages/nodes.js";
import { page as overview } from "./pages/overview.js";
import { page as secrets } from "./pages/secrets.js";
import { page as service } from "./pages/service.js";
import { page as services } from "./pages/services.js";
import { page as stack } from "./pages/stack.js";
import { page as terminal } from "./pages/terminal.js";
import { page as volume } from "./pages/volume.js";
import { page as volumes } from "./pages/volumes.js";

/** @import { Child } from "./dom.js" */
/**
 * - `title` names the page in the breadcrumbs and the browser's tab. `parents` are the crumbs before it.
 * - `draw` returns the children of `main`. It runs after each change of the view, and after `redraw()`.
 * - `leave` runs when the tab goes to another path, to stop streams and reset the page's variables.
 * @template View
 * @typedef {{title: (view: View) => string, parents?: (view: View) => {text: string, href: string}[],
 *   draw: (view: View) => Child, leave?: () => void}} Page
 */

/** @type {Record<string, [page: Page<never>, menu: string]>} */
const ROUTES = {
  "/": [overview, "/"],
  "/services": [services, "/services"],
  "/services/*": [service, "/services"],
  "/stacks/*": [stack, "/services"],
  "/nodes": [nodes, "/nodes"],
  "/nodes/*": [node, "/nodes"],
  "/domains": [domains, "/domains"],
  "/networks": [networks, "/networks"],
  "/volumes": [volumes, "/volumes"],
  "/volumes/*": [volume, "/volumes"],
  "/secrets": [secrets, "/secrets"],
  "/deploy": [deploy, "/deploy"],
  "/logs": [logs, "/logs"],
  "/terminal": [terminal, "/logs"],
  "/access": [access, "/access"],
  "/alerts": [alerts, "/alerts"],
  "/images": [images, "/images"],
  "/containers": [containers, "/containers"],
  "/audit": [audit, "/audit"],
};

/**
 * Returns the page for a path, and the path of its entry in the menu.
 * @param {string} path
 */
export function route(path) {
  const [, section, name] = /^\/([^/]*)\/?(.*)$/.exec(path) ?? [];
  const [page, menu] = ROUTES[`/${section}${name ? "/*" : ""}`] ?? [];
  return { page, menu };
}
