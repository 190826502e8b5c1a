import { actionButton } from "../actions.js";
import { h } from "../dom.js";
import { badge, card, command, filter, heading, notice, table, tile } from "../ui.js";
import { clusterMap, gauge, healthy, nodeButton, problemChoice } from "./map.js";

/** @import { Row, View } from "../../types/nodes.ts" */

/** @type {import("../routes.js").Page<View>} */
export const page = {
  title: () => "Nodes",
  draw: (view) => {
    const head = h("div", { class: "row push" }, filter("Search nodes"), !view.map && problemChoice());
    /** @type {Parameters<typeof table<Row>>[1]} */
    const columns = [
      { title: "Node", cell: name },
      { title: "State", cell: ({ node }) => badge(node.state) },
      { title: "Role", class: "wide-only", cell: ({ node }) => badge(node.role) },
      { title: "Load", class: "load", cell: ({ node }) => h("div", { class: "gauges" }, node.gauges.map(gauge)) },
      { title: "Tasks", class: "wide-only end", cell: (row) => row.tasks.toLocaleString("en") },
      { title: "Version", class: "wide-only", cell: (row) => h("span", { class: "soft" }, row.version) },
    ];
    if (view.is_admin) columns.push({ title: "Actions", class: "menu", cell: ({ node }) => nodeButton(node) });
    const add = [h("span", null, "Add a machine over SSH:"), command("rswarm node add root@HOST")];
    return [
      heading(view.title, {
        facts: view.facts,
        actions: view.is_admin && actionButton({ action: "host.join", label: "Add a node…", icon: "plus" }),
      }),
      view.map && clusterMap(view.map),
      card(
        "Nodes",
        head,
        view.load_error !== null && notice("warning", h("b", null, "The load may be outdated: "), view.load_error),
        h("div", { class: "node-table" }, table(view.nodes, columns, healthy())),
        view.is_admin && h("div", { class: "add card-foot" }, add),
      ),
    ];
  },
};

/** @param {Row} row */
function name({ node }) {
  const words = h("p", null, h("a", { href: node.href }, h("b", null, node.name)), h("small", null, node.address));
  return h("div", { class: "who" }, tile("node"), words);
}
