import { actionButton } from "../actions.js";
import { h } from "../dom.js";
import { badge, blank, card, filter, heading, icon, notice, pager, rich, table, tile } from "../ui.js";

/** @import { FastPath, Members, Row, View } from "../../types/networks.ts" */

/** @type {import("../routes.js").Page<View>} */
export const page = {
  title: () => "Networks",
  draw: (view) => {
    const create = actionButton({
      action: "network.create",
      label: "Create a network…",
      icon: "plus",
      class: "primary",
    });
    const list = table(
      view.networks,
      [
        { title: "Network", cell: name },
        { title: "Subnets", class: "wide-only", cell: subnets },
        { title: "Between nodes", class: "wide-only", cell: (row) => badge(row.path) },
        { title: "Services", class: "wide-only", cell: services },
        { title: "Actions", class: "menu", cell: remove },
      ],
      blank({
        icon: "network",
        tone: "neutral",
        title: "No networks",
        text: "Deploying a stack creates its networks.",
      }),
    );
    return [
      heading("Networks", { facts: view.facts, actions: view.can_create && create }),
      card("Networks of the cluster", h("div", { class: "row push" }, filter("Search networks")), list),
      view.members && members(view.members),
      view.fast_path && fastPath(view.fast_path),
    ];
  },
};

/** @param {Row} row */
function name(row) {
  const words = [h("a", { href: row.href }, h("b", null, row.name)), h("small", null, row.kind)];
  const narrow = h("div", { class: "narrow-only" }, subnets(row), badge(row.path));
  return h("div", { class: "who" }, tile("network"), h("div", null, words, narrow));
}

/** @param {Row} row */
function subnets(row) {
  return row.subnets.map((subnet) => h("p", null, h("code", null, subnet)));
}

/** @param {Row} row */
function services(row) {
  return row.services.length > 0 ? rich(row.services) : h("span", { class: "faint" }, "None");
}

/** @param {Row} row */
function remove({ id, name, can_remove }) {
  const button = { action: "network.remove", object: id, label: "Remove…", spoken: `Remove ${name}`, class: "quiet" };
  return can_remove && actionButton(button);
}

/** @param {Members} members */
function members({ name, gateways, rows, error }) {
  const items = rows.rows.map((row) =>
    h(
      "li",
      { key: row.id, class: row.icon === "arrow" ? "member nested" : "member" },
      h("span", { class: "faint row" }, icon(row.icon)),
      h("div", null, rich(row.name)),
      h("span", { class: "soft" }, rich(row.place)),
      h("code", null, row.addresses),
    ),
  );
  const text = "No service or container that you can see is connected.";
  return card(
    `Members of ${name}`,
    gateways && h("span", { class: "faint small push" }, `Gateway ${gateways}`),
    error !== null && notice("warning", h("b", null, "Standalone containers may be missing: "), error),
    items.length > 0
      ? h("ul", { class: "list" }, items)
      : blank({ icon: "service", tone: "neutral", title: "No members", text }),
    pager(rows),
  );
}

/** @param {FastPath} path */
function fastPath({ summary, details }) {
  const about = "eBPF programs carry TCP and UDP between containers. Encrypted traffic between nodes uses the bridge.";
  return card(
    "Fast path",
    actionButton({ action: "doctor.run", label: "Run doctor", icon: "pulse", class: "quiet push" }),
    h(
      "div",
      { class: "card-body fast-path" },
      h("p", null, h("b", null, summary ? `In use on ${summary}` : "Run doctor to see which nodes use it.")),
      h("p", { class: "soft" }, about),
      details.map((line) => h("p", { class: "faint small" }, line)),
    ),
  );
}
