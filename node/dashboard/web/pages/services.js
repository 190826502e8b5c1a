import { actionButton } from "../actions.js";
import { h } from "../dom.js";
import { query } from "../router.js";
import {
  badge,
  blank,
  card,
  cell,
  choices,
  command,
  filter,
  heading,
  icon,
  linkButton,
  pager,
  table,
  tile,
} from "../ui.js";

/** @import { Child } from "../dom.js" */
/** @import { Rows } from "../../types/frame.ts" */
/** @import { Row, Stack, View } from "../../types/services.ts" */

/** @type {import("../routes.js").Page<View>} */
export const page = {
  title: () => "Services",
  draw(view) {
    const deploy = view.can_deploy && [
      actionButton({ action: "stack.follow", object: "", label: "From Git…", icon: "refresh" }),
      linkButton("/deploy", "Deploy a stack", "deploy", "primary"),
    ];
    if (!view.has_services) {
      const text = view.can_deploy ? "Deploy a compose file, or create a service." : "Your stacks have no services.";
      const first = view.can_deploy && [deploy, command("rswarm service create --name web --publish 8080:80 nginx")];
      const none = blank({ icon: "service", tone: "accent", title: "No services yet", text }, first);
      return [heading("Services"), h("div", { class: "card" }, none)];
    }
    const show = choices("Show", "show", [
      ["", "All"],
      ["problems", "With problems"],
      ["updating", "Updating"],
    ]);
    const title = query("show") === "updating" ? "No service is updating" : "No service has a problem";
    const stacks = h("ul", { class: "stack-cards" }, view.stacks.rows.map(stack));
    return [
      heading("Services", { facts: view.facts, actions: deploy }),
      h("div", { class: "row" }, filter("Name, image or domain"), show),
      view.stacks.total > 0 && h("section", { "aria-label": "Stacks" }, stacks, pager(view.stacks)),
      card("Services", null, serviceTable(view.services, blank({ icon: "check", tone: "ok", title, text: "" }))),
    ];
  },
};

/** @param {Stack} stack */
function stack({ id, href, badge: state, note }) {
  const head = h("span", { class: "row" }, tile("stack"), h("b", null, id), badge(state));
  return h("li", { key: id }, h("a", { class: "card", href }, head, h("span", { class: "soft small" }, note)));
}

/**
 * @param {Rows<Row>} rows
 * @param {Child} empty
 */
export function serviceTable(rows, empty) {
  const name = (/** @type {Row} */ row) => [
    h("a", { href: row.href }, h("b", null, row.id)),
    h("p", { class: "faint small wide-only" }, row.image),
    h("p", { class: "faint small narrow-only" }, row.replicas),
    row.problem && h("p", { class: "toned warning small" }, row.problem),
  ];
  const tasks = (/** @type {Row} */ row) => {
    const cells = row.cells.map(({ shape, tone }) => cell(shape, tone));
    return h("span", { class: "task-cells" }, h("span", null, row.replicas), cells);
  };
  const logs = (/** @type {Row} */ row) =>
    h("a", { class: "button quiet", href: row.logs, "aria-label": `Logs of ${row.id}`, title: "Logs" }, icon("logs"));
  /** @type {{title: string, class?: string, cell: (row: Row) => Child}[]} */
  const columns = [
    { title: "Service", cell: name },
    { title: "State", cell: (row) => badge(row.badge) },
    { title: "Tasks", class: "wide-only", cell: tasks },
    { title: "Reachable at", class: "wide-only soft", cell: (row) => row.reach },
    { title: "Errors", class: "wide-only end soft", cell: (row) => row.errors },
    { title: "CPUs", class: "roomy-only end soft", cell: (row) => row.cpus },
    { title: "Memory", class: "roomy-only end soft", cell: (row) => row.memory },
    { title: "Logs", class: "menu wide-only", cell: logs },
  ];
  return h("div", { class: "service-table" }, table(rows, columns, empty));
}
