import { actionButton } from "../actions.js";
import { charts } from "../chart.js";
import { h } from "../dom.js";
import { badge, blank, card, cell, filter, heading, icon, later, rich, table } from "../ui.js";
import { gauge, TONES } from "./map.js";
import { problemList } from "./problems.js";

/** @import { Icon } from "../../types/frame.ts" */
/** @import { Loss, Row, Verb, View } from "../../types/node.ts" */

/** @type {Record<Verb, {label: string, icon: Icon, class?: string}>} */
const BUTTONS = {
  labels: { label: "Edit labels…", icon: "edit", class: "quiet push" },
  promote: { label: "Promote…", icon: "key" },
  demote: { label: "Demote…", icon: "undo" },
  remove: { label: "Remove…", icon: "trash" },
  pause: { label: "Pause…", icon: "pause" },
  drain: { label: "Drain…", icon: "leave" },
  activate: { label: "Activate…", icon: "play", class: "primary" },
};

/** @type {import("../routes.js").Page<View>} */
export const page = {
  title: (view) => view.name,
  parents: () => [{ text: "Nodes", href: "/nodes" }],
  draw: (view) => {
    const button = (/** @type {Verb} */ verb) =>
      actionButton({ action: `node.${verb}`, object: view.reference, ...BUTTONS[verb] });
    const actions = view.actions.filter((verb) => verb !== "labels").map(button);
    const resources = view.resources.map((one) =>
      h("li", null, h("div", null, gauge(one.gauge), h("p", { class: "faint small" }, one.text))),
    );
    return [
      heading(view.name, { badge: view.state, facts: view.facts, actions }),
      problemList(view.problems, `/nodes/${encodeURIComponent(view.reference)}`),
      charts(view.load),
      h(
        "div",
        { class: "split" },
        card("Resources", null, h("ul", { class: "list resources" }, resources)),
        card("Labels", view.actions.includes("labels") && button("labels"), labels(view)),
      ),
      card("Tasks", h("div", { class: "row push" }, filter("Search tasks")), tasks(view)),
      view.loss && card("If this node fails", null, later(view.loss, loss)),
    ];
  },
};

/** @param {Loss[]} all */
function loss(all) {
  const row = (/** @type {Loss} */ { id, fate, detail }) =>
    h("div", { key: id }, h("dt", null, h("b", null, id)), h("dd", null, badge(fate), " ", detail));
  return all.length > 0
    ? h("dl", { class: "pairs node-labels" }, all.map(row))
    : blank({ icon: "node", tone: "neutral", title: "Nothing would stop or move", text: "" });
}

/** @param {View} view */
function labels({ labels }) {
  const rows = labels.map(({ id, value }) =>
    h("div", { key: id }, h("dt", null, h("code", null, id)), h("dd", null, h("code", null, value))),
  );
  const text = "Services can select nodes by their labels, with a constraint such as node.labels.zone==a.";
  return rows.length > 0
    ? h("dl", { class: "pairs node-labels" }, rows)
    : blank({ icon: "edit", tone: "neutral", title: "No labels", text });
}

/** @param {View} view */
function tasks(view) {
  const name = (/** @type {Row} */ row) =>
    h(
      "a",
      { class: "who task-name", href: row.href },
      cell(row.shape, TONES[row.shape] || "accent"),
      h("b", null, row.name),
    );
  const state = (/** @type {Row} */ row) => [
    h("p", null, rich(row.state)),
    row.note.length > 0 && h("p", { class: "soft small" }, rich(row.note)),
  ];
  /** @type {(href: string, name: Icon, label: string) => import("../dom.js").Child} */
  const link = (href, name, label) =>
    h("a", { class: "button quiet", href, title: label, "aria-label": label }, icon(name));
  const links = (/** @type {Row} */ row) =>
    h(
      "div",
      { class: "row-buttons" },
      row.terminal && link(row.terminal, "terminal", `Open a terminal in ${row.name}`),
      link(row.logs, "logs", `Logs of ${row.name}`),
    );
  return table(
    view.tasks,
    [
      { title: "Task", cell: name },
      { title: "State", cell: state },
      {
        title: "Image",
        class: "wide-only",
        cell: (row) => h("span", { class: "soft" }, row.image || "An earlier version"),
      },
      { title: "Links", class: "menu", cell: links },
    ],
    blank({ icon: "service", tone: "neutral", title: "No tasks", text: "No task that you can see runs on this node." }),
  );
}
