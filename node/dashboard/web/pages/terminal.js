import { h } from "../dom.js";
import { go } from "../router.js";
import { state } from "../state.js";
import { closeTerminal, terminalCard } from "../terminal.js";
import { blank, card, filter, heading, icon, linkButton, table, tile } from "../ui.js";

/** @import { Rows } from "../../types/frame.ts" */
/** @import { Target, View } from "../../types/terminal.ts" */

/** @type {import("../routes.js").Page<View>} */
export const page = {
  title: (view) => (view.parents.length > 0 ? "Terminal" : view.title),
  parents: (view) => view.parents,
  draw,
  leave: closeTerminal,
};

/** @param {View} view */
function draw({ title, parents, target, problem, choices, can_name_container }) {
  if (choices) {
    closeTerminal();
    return [heading(title), list(choices, can_name_container)];
  }
  // The browser's URL changes before the view does, and a shell must start only in the view's container.
  const shell = terminalCard(state.screen?.url ?? "", target, () => go(parents.at(-1)?.href ?? "/terminal"));
  const others = linkButton("/terminal", "Other containers", "service");
  return [
    heading(title, { actions: [target?.logs && linkButton(target.logs, "Logs", "logs"), others] }),
    shell ? h("div", { class: "column only-terminal" }, shell) : problem && h("div", { class: "card" }, blank(problem)),
  ];
}

/**
 * @param {Rows<Target>} rows
 * @param {boolean} canNameContainer
 */
function list(rows, canNameContainer) {
  const link = (/** @type {Target} */ row) =>
    h("a", { class: "who", href: `/terminal?task=${row.id}` }, tile("terminal"), h("b", null, row.name));
  const columns = [
    { title: "Task", cell: link },
    { title: "Node", class: "soft", cell: (/** @type {Target} */ row) => row.node },
  ];
  const text = "A terminal needs a running container in a stack that you may change.";
  const none = blank({ icon: "terminal", tone: "neutral", title: "No task is running", text });
  const head = h("div", { class: "push" }, filter("Filter by name"));
  return card("Running tasks", head, table(rows, columns, none), canNameContainer && containerForm());
}

function containerForm() {
  const onsubmit = (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    const name = new FormData(/** @type {HTMLFormElement} */ (event.target)).get("container");
    go(`/terminal?${new URLSearchParams({ container: String(name).trim() })}`);
  };
  const label = "Name or id of a standalone container";
  const input = h("input", {
    name: "container",
    "aria-label": label,
    placeholder: label,
    required: true,
    maxlength: 200,
  });
  const field = h("label", { class: "field grow" }, icon("terminal"), input);
  return h("form", { class: "card-foot", onsubmit }, field, h("button", { class: "button" }, "Open a terminal"));
}
