// Starts the tab.

import { render } from "./dom.js";
import { openPalette } from "./palette.js";
import { startRouter } from "./router.js";
import { route } from "./routes.js";
import { applyTheme, shell } from "./shell.js";
import { connect, show } from "./socket.js";
import { drawWith, redraw, state } from "./state.js";
import { updateAges } from "./time.js";

const root = document.getElementById("app") ?? document.body;
let path = location.pathname;
/** @type {"load" | "link" | null} How the user came to a page that has not been drawn with its data yet. */
let arrival = "load";
let wasAdmitted = true;

applyTheme();
drawWith(() => {
  // A page's streams must not continue behind the sign-in.
  if (state.needs && wasAdmitted) route(path).page?.leave?.();
  wasAdmitted = !state.needs;
  const { title, isReady, tab } = shell();
  document.title = title;
  render(root, tab);
  if (!arrival || !isReady) return;
  const main = document.getElementById("content");
  // Screen readers and the Tab key continue in the new page, unless the page has set the focus itself.
  if (arrival === "link" && !main?.contains(document.activeElement)) main?.focus({ preventScroll: true });
  document.getElementById(location.hash.slice(1))?.scrollIntoView();
  arrival = null;
});

startRouter(() => {
  if (location.hash.startsWith("#link=")) connect();
  document.getElementById("sidebar")?.togglePopover(false);
  if (path !== location.pathname) {
    route(path).page?.leave?.();
    [path, arrival] = [location.pathname, "link"];
    scrollTo(0, 0);
  }
  show();
  redraw();
});

addEventListener("keydown", (event) => {
  // A terminal uses the same keys, and prevents the default.
  if (event.key !== "k" || !(event.ctrlKey || event.metaKey) || event.defaultPrevented || state.needs) return;
  event.preventDefault();
  openPalette();
});
addEventListener("storage", () => {
  applyTheme();
  // Another tab may have opened a new link.
  if (state.needs === "link") connect();
});
setInterval(updateAges, 1000);
connect();
