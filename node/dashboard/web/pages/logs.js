import { h } from "../dom.js";
import { logButtons, logCard, stopLogs } from "../log.js";
import { query, setQuery } from "../router.js";
import { state } from "../state.js";
import { closeTerminal, terminalCard } from "../terminal.js";
import { blank, card, filter, heading, icon, linkButton, table, tile } from "../ui.js";

/** @import { Rows } from "../../types/frame.ts" */
/** @import { Choice, View } from "../../types/logs.ts" */

/** @type {import("../routes.js").Page<View>} */
export const page = {
  title: (view) => (view.source && view.parents.length > 0 ? "Logs" : view.title),
  parents: (view) => view.parents,
  draw,
  leave() {
    stopLogs();
    closeTerminal();
  },
};

/** @param {View} view */
function draw({ title, about, source, choices, terminal }) {
  const facts = [{ icon: /** @type {const} */ ("logs"), text: [about] }];
  if (!source) {
    page.leave?.();
    return [heading(title, { facts }), choices && list(choices)];
  }
  const log = logCard(source, false);
  const close = () => {
    setQuery({ terminal: "" });
    document.getElementById("open-terminal")?.focus();
  };
  // The browser's URL changes before the view does, and a shell must start only in the view's container.
  const isOpen = query("terminal") === "open" && state.screen?.url.includes("terminal=open");
  if (!isOpen) closeTerminal();
  const shell = isOpen && terminalCard(source.name, terminal, close);
  const onclick = () => setQuery({ terminal: shell ? "" : "open" });
  const props = { class: "button", id: "open-terminal", "aria-expanded": Boolean(shell), onclick };
  const actions = [terminal && h("button", props, icon("terminal"), "Terminal"), logButtons()];
  return [
    heading(title, { facts, actions }),
    h("div", { class: shell ? "column with-terminal" : "column" }, log, shell),
  ];
}

/** @param {Rows<Choice>} rows */
function list(rows) {
  const link = (/** @type {Choice} */ row) =>
    h("a", { class: "who", href: row.id }, tile(row.icon), h("b", null, row.name));
  const columns = [
    { title: "Name", cell: link },
    { title: "Kind", class: "soft wide-only", cell: (/** @type {Choice} */ row) => row.icon },
    { title: "Log", class: "soft", cell: (/** @type {Choice} */ row) => row.note },
  ];
  const text = "The logs of services appear here.";
  const none = blank({ icon: "logs", tone: "neutral", title: "There are no services yet", text });
  const head = h(
    "div",
    { class: "row push" },
    filter("Filter by name"),
    rows.total > 0 && linkButton("/logs?domain=*", "All requests", "domain"),
  );
  return card("Stacks, services and domains", head, table(rows, columns, none));
}
