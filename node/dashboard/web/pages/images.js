// The pages with the images and the standalone containers of one node.

import { actionButton } from "../actions.js";
import { h } from "../dom.js";
import { setQuery } from "../router.js";
import { badge, card, filter, heading, icon, later, table, typed } from "../ui.js";
import { menu } from "./menu.js";

/** @import { Login, Row, View } from "../../types/images.ts" */
/** @typedef {Parameters<typeof table<Row>>[1]} Columns */

/** @type {import("../routes.js").Page<View>} */
export const images = {
  title: () => "Images",
  draw: (view) => [
    heading("Images", {
      facts: view.facts,
      actions: actionButton({ action: "host.prune", object: view.node, label: "Prune…", icon: "trash" }),
    }),
    list(view, "images", [{ title: "Size", class: "end wide-only", cell: (row) => row.detail }]),
    logins(view),
  ],
};

/** @type {import("../routes.js").Page<View>} */
export const containers = {
  title: () => "Containers",
  draw: (view) => [
    heading("Containers", { facts: [{ icon: "service", text: ["Containers that belong to no service."] }] }),
    list(view, "containers", [
      { title: "Ports", class: "soft wide-only", cell: (row) => row.detail },
      { title: "Actions", class: "menu", cell: (row) => actions(view.node, row) },
    ]),
  ],
};

/**
 * @param {string} name
 * @param {string} note
 */
function named(name, note) {
  return [h("b", null, name), h("p", { class: "faint small" }, note)];
}

/**
 * @param {View} view
 * @param {string} kind
 * @param {Columns} more
 */
function list({ node, nodes, rows }, kind, more) {
  const options = nodes.map((name) => h("option", { key: name, selected: name === node }, name));
  const choice = h("select", { "aria-label": "Node", onchange: (event) => setQuery({ node: typed(event) }) }, options);
  /** @type {Columns} */
  const columns = [
    { title: "Name", cell: (row) => named(row.name, row.note) },
    { title: "State", cell: (row) => badge(row.badge) },
    ...more,
  ];
  const head = h(
    "div",
    { class: "card-head" },
    h("label", { class: "field" }, icon("node"), choice),
    filter(`Search ${kind}`),
  );
  const none = h("p", { class: "card-body soft" }, `${node} has no ${kind}.`);
  return h(
    "section",
    { class: "card contents", "aria-label": `The ${kind} of ${node}` },
    head,
    later(rows, (all) => table(all, columns, none)),
  );
}

/**
 * @param {string} object The node.
 * @param {Row} row
 */
function actions(object, { name, is_in_use }) {
  const request = { object, values: { container: name } };
  return menu(
    `Change ${name}`,
    is_in_use
      ? [{ label: "Stop…", icon: "pause", action: "host.stop", ...request }]
      : [
          { label: "Start…", icon: "play", action: "host.start", ...request },
          { label: "Remove…", icon: "trash", action: "host.remove", ...request },
        ],
  );
}

/** @param {View} view */
function logins(view) {
  const change = (/** @type {Login} */ values) =>
    menu(`Change the login for ${values.registry}`, [
      { label: "Edit…", icon: "edit", action: "host.login", values },
      { label: "Remove…", icon: "trash", action: "payload.remove", object: values.id },
    ]);
  /** @type {Parameters<typeof table<Login>>[1]} */
  const columns = [
    { title: "Registry", cell: (row) => named(row.registry, row.user) },
    { title: "Stacks", cell: (row) => row.stacks },
    { title: "Actions", class: "menu", cell: change },
  ];
  const none = h("p", { class: "card-body soft" }, "Nodes pull the private images of stacks with these logins.");
  const add = actionButton({ action: "host.login", label: "New login…", icon: "plus", class: "quiet push" });
  return card("Registry logins", add, h("div", { class: "contents" }, table(view.logins, columns, none)));
}
