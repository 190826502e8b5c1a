// Draws the cluster map of src/pages/map.rs.

import { openAction } from "../actions.js";
import { h } from "../dom.js";
import { query } from "../router.js";
import { badge, blank, cell, choices, filter, memo } from "../ui.js";

/** @import { Child } from "../dom.js" */
/** @import { Card, Chip, ClusterMap, Comb, Gauge, Head, Shape } from "../../types/overview.ts" */

/** @type {Record<Shape, "" | "warning" | "fault">} */
export const TONES = { running: "", starting: "", waiting: "warning", failed: "fault" };
const CELLS = { r: "others", s: "neutral", h: "accent", w: "warning", f: "fault" };

/** @param {ClusterMap} map */
export function clusterMap(map) {
  const nodes = map.is_large
    ? h("ul", { class: "combs", "aria-label": "Nodes" }, map.combs.map(comb))
    : h("ul", { class: "nodes", "aria-label": "Nodes" }, map.cards.map(nodeCard));
  return h(
    "section",
    { class: "map", "aria-label": "Cluster map" },
    h("div", { class: "heading" }, h("h2", null, "Cluster map"), h("div", { class: "row" }, filters(map))),
    !map.is_large && h("p", { class: "spoken" }, "Within a node, the arrow keys lead to its tasks."),
    map.is_large && map.combs.length === 0 ? h("div", { class: "card" }, healthy()) : nodes,
    foot(map),
  );
}

export function healthy() {
  return blank({ icon: "check", tone: "ok", title: "No node has a problem", text: "" });
}

export function problemChoice() {
  return choices("Nodes to show", "show", [
    ["", "All nodes"],
    ["problems", "With problems"],
  ]);
}

/**
 * @param {ClusterMap} map
 * @returns {Child}
 */
function filters({ is_large, stacks, cards }) {
  const search = filter("Highlight a stack or service", "mark");
  if (is_large) return [search, problemChoice()];
  if (stacks.length === 0 || query("mark")) return cards.some((card) => card.stacks.length > 0) && search;
  /** @type {[string, Child][]} */
  const options = stacks.map(({ id, series }) => [id, [cell("running", series), h("span", null, id)]]);
  return choices("Highlight a stack", "stack", [["", "All stacks"], ...options]);
}

/** @param {Gauge} gauge */
export function gauge({ label, percent, reserved, tone }) {
  const value = [percent === null ? "–" : `${percent}%`];
  const spoken = reserved > 0 && h("span", { class: "spoken" }, `, ${reserved}% reserved`);
  const meter = h(
    "svg",
    { class: "meter", "aria-hidden": true },
    h("rect", { class: "reserved", width: `${reserved}%`, height: 4 }),
    h("rect", { width: `${percent ?? 0}%`, height: 4 }),
  );
  return h("div", { class: `gauge ${tone}`, key: label }, h("p", null, label, " ", h("b", null, value, spoken)), meter);
}

/**
 * The button that drains or activates a node.
 * @param {Head} node
 * @param {number} tabindex
 */
export function nodeButton({ action, name, reference }, tabindex = 0) {
  const verb = action === "drain" ? "Drain" : "Activate";
  const onclick = () => openAction({ action: `node.${action}`, object: reference }, `${verb} ${name}`);
  const props = { class: "button quiet push", type: "button", tabindex, "aria-label": `${verb} ${name}`, onclick };
  return action && h("button", props, `${verb}…`);
}

/**
 * Moves the focus among the links and buttons of a group that is one tab stop.
 * @param {KeyboardEvent} event
 */
function onkeydown(event) {
  const all = [.../** @type {Element} */ (event.currentTarget).querySelectorAll("a, button")];
  const at = all.indexOf(/** @type {Element} */ (event.target));
  const steps = { ArrowRight: at + 1, ArrowDown: at + 1, ArrowLeft: at - 1, ArrowUp: at - 1, Home: 0, End: -1 };
  const to = /** @type {Record<string, number | undefined>} */ (steps)[event.key];
  if (to === undefined || event.altKey || event.ctrlKey || event.metaKey) return;
  event.preventDefault();
  /** @type {HTMLElement | undefined} */ (all.at(to % all.length))?.focus();
}

/**
 * @param {Chip} chip
 * @param {number} tabindex
 */
function chip({ id, label, name, href, shape, is_dimmed }, tabindex) {
  const classes = `task ${TONES[shape] || (is_dimmed ? "dimmed" : "")}`;
  const props = {
    class: classes,
    key: id,
    href,
    tabindex,
    title: `${name}, ${shape}`,
    "aria-label": `${name}, ${shape}`,
  };
  return h("a", props, cell(shape), h("span", null, label));
}

const nodeCard = memo((/** @type {Card} */ { id, node, stacks }) => {
  const rows = stacks.map((stack) => {
    const tasks = stack.tasks.map((task) => chip(task, -1));
    const name = h("dt", { title: stack.id }, stack.id || "no stack");
    return h("div", { class: stack.series, key: `stack ${stack.id}` }, name, h("dd", null, tasks));
  });
  return h(
    "li",
    { class: "card node", key: id, onkeydown },
    h(
      "div",
      { class: "node-head" },
      h("h3", null, h("a", { href: node.href }, node.name)),
      badge(node.role),
      node.state.tone === "ok" ? h("span", { class: "faint small" }, node.address) : badge(node.state),
      nodeButton(node, -1),
    ),
    h("div", { class: "gauges" }, node.gauges.map(gauge)),
    rows.length > 0 ? h("dl", { class: "stacks" }, rows) : h("p", { class: "stacks faint small" }, "No tasks"),
  );
});

const comb = memo((/** @type {Comb} */ { id, name, href, note, tone, cells }) => {
  // A honeycomb keeps its size. With more than 60 tasks, its cells shrink.
  const columns = Math.max(10, Math.ceil(Math.sqrt(cells.length / 0.6)));
  /** @type {Record<string, string>} */
  const paths = {};
  for (const [index, letter] of [...cells].entries()) {
    const row = Math.floor(index / columns);
    const start = `M${4 + (index % columns) * 8 + (row % 2) * 4} ${1 + row * 7}`;
    paths[letter] = `${paths[letter] ?? ""}${start}l3 2v3l-3 2-3-2v-3z`;
  }
  const colours = Object.entries(CELLS).map(
    ([letter, colour]) => paths[letter] && h("path", { class: colour, d: paths[letter] }),
  );
  const viewBox = `0 0 ${columns * 8 + 4} ${Math.ceil(columns * 0.6) * 7 + 2}`;
  const words = h("span", null, h("b", null, name), " ", note);
  const link = h(
    "a",
    { class: `comb ${tone}`, href, title: name },
    words,
    h("svg", { viewBox, "aria-hidden": true }, colours),
  );
  return h("li", { key: id }, link);
});

/** @param {ClusterMap} map */
function foot({ is_large, unplaced, more_unplaced }) {
  const swatch = h("svg", { class: "swatch", "aria-hidden": true }, h("rect", { class: "old", width: 14, height: 8 }));
  const entries = is_large
    ? [
        [cell("running", "accent"), "highlighted"],
        [cell("running"), "starting"],
        [cell("running", "warning"), "waiting"],
        [cell("running", "fault"), "failed"],
      ]
    : [
        [cell("running"), "running"],
        [cell("starting"), "starting"],
        [cell("waiting", "warning"), "waiting"],
        [cell("failed", "fault"), "failed"],
        [swatch, "reserved"],
      ];
  const legend = entries.map((entry) => h("li", null, entry));
  return h(
    "div",
    { class: "unplaced", onkeydown },
    h("span", null, unplaced.length > 0 ? "Without a node" : "No task waits for a node"),
    unplaced.map((task, index) => chip(task, index === 0 ? 0 : -1)),
    more_unplaced > 0 && h("span", null, `and ${more_unplaced.toLocaleString("en")} more`),
    h("ul", { class: "legend push" }, legend),
  );
}
