import { h } from "../dom.js";
import { query } from "../router.js";
import { badge, blank, choices, filter, heading, later, notice, rich, table } from "../ui.js";

/** @import { Row, View } from "../../types/volumes.ts" */

/** @type {import("../routes.js").Page<View>} */
export const page = {
  title: () => "Volumes",
  draw: (view) => {
    const kinds = choices("Kind", "kind", [
      ["", "All"],
      ["managed", "Managed"],
      ["unused", "Unused"],
      ["problems", "Problems"],
    ]);
    const measured = view.is_measuring ? "The nodes are measuring their volumes…" : "Sizes are measured once a minute";
    return [
      heading("Volumes", { facts: [{ icon: "volume", text: [measured] }] }),
      h(
        "section",
        { class: "card volumes", "aria-label": "Volumes of all nodes" },
        h("div", { class: "card-head" }, filter("Filter by name, node or service"), kinds),
        view.warnings.map((text) => notice("warning", text)),
        later(view.rows, (rows) => table(rows, COLUMNS, nothing())),
      ),
    ];
  },
};

/**
 * A bar for the share of some work that is done.
 * @param {number | null | undefined} percent
 */
export function progressBar(percent) {
  const props = { class: "meter accent", role: "progressbar", "aria-label": "Progress", "aria-valuenow": percent };
  return typeof percent === "number" && h("svg", props, h("rect", { width: `${percent}%`, height: "100%" }));
}

/** @type {Parameters<typeof table<Row>>[1]} */
const COLUMNS = [
  {
    title: "Volume",
    cell: (row) => {
      const words = h("p", null, h("a", { href: row.href }, h("b", null, row.name)), h("small", null, rich(row.node)));
      return h("div", { class: "who" }, words);
    },
  },
  { title: "State", class: "state", cell: (row) => [badge(row.state), progressBar(row.progress?.percent)] },
  { title: "Size", class: "end size wide-only", cell: (row) => row.size },
  { title: "Used by", class: "soft wide-only", cell: (row) => rich(row.users) },
  {
    title: "Last backup",
    class: "wide-only",
    cell: (row) => h("span", { class: `toned ${row.backup_tone}` }, row.backup),
  },
  { title: "Standby", class: "soft wide-only", cell: (row) => row.standby },
];

function nothing() {
  if (query("kind")) return blank({ icon: "search", tone: "neutral", title: "No such volumes", text: "" });
  const text = "A volume appears here when a service mounts it.";
  return blank({ icon: "volume", tone: "neutral", title: "No volumes yet", text });
}
