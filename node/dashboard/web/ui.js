// The components that pages share. Each is a function from data to a description of elements.

import { h } from "./dom.js";
import { query, setQuery, withQuery } from "./router.js";
import { redraw } from "./state.js";
import { ago, since } from "./time.js";

/** @import { Child, Tag } from "./dom.js" */
/** @import { Badge, Blank, Change, Fact, Icon, Later, Rows, Series, Text, Tone } from "../types/frame.ts" */

/** @param {Icon} name */
export function icon(name) {
  return h("svg", { class: "icon", "aria-hidden": true }, h("use", { href: `#i-${name}` }));
}

/**
 * The hexagon of a task.
 * @param {"running" | "starting" | "waiting" | "failed"} shape
 * @param {Tone | Series | ""} colour
 */
export function cell(shape, colour = "") {
  return h("svg", { class: `cell ${colour}`, "aria-hidden": true }, h("use", { href: `#c-${shape}` }));
}

/**
 * @param {Icon} name
 * @param {Tone | Series} tone
 */
export function tile(name, tone = "neutral") {
  return h("span", { class: `tile ${tone}` }, icon(name));
}

/** @param {Badge | null} badge */
export function badge(badge) {
  return badge && h("span", { class: `badge ${badge.tone}` }, badge.icon && icon(badge.icon), badge.text);
}

/**
 * @param {Text} text
 * @returns {Child}
 */
export function rich(text) {
  return text.map((span) => {
    if (typeof span === "string") return span;
    if ("bold" in span) return h("b", null, span.bold);
    if ("code" in span) return h("code", null, span.code);
    if ("link" in span) return h("a", { class: "inline", href: span.href }, span.link);
    return "ago" in span ? ago(span.ago) : since(span.since);
  });
}

/**
 * A command with a button that copies it.
 * @param {string} text
 */
export function command(text) {
  return text && h("p", { class: "command" }, h("code", null, text), copyButton(text, "Copy the command"));
}

/**
 * Must follow the element that shows `text`, which it selects if the browser refuses to copy.
 * @param {string} text
 * @param {string} label
 */
export function copyButton(text, label) {
  const onclick = async (/** @type {Event} */ event) => {
    const shown = event.currentTarget instanceof Element ? event.currentTarget.previousElementSibling : null;
    if (shown) getSelection()?.selectAllChildren(shown);
    try {
      await navigator.clipboard.writeText(text);
      toast("Copied");
    } catch {
      toast("The browser refused to copy. The text is selected; press Ctrl C.", "warning");
    }
  };
  return h("button", { class: "button quiet", type: "button", "aria-label": label, onclick }, icon("copy"));
}

/**
 * A link that looks like a button.
 * @param {string} href
 * @param {string} label
 * @param {Icon} [name]
 * @param {"" | "primary" | "quiet"} kind
 */
export function linkButton(href, label, name, kind = "") {
  return h("a", { class: `button ${kind}`, href }, name && icon(name), label);
}

/**
 * The top of a page.
 * @param {string} title
 * @param {{badge?: Badge | null, facts?: Fact[], actions?: Child}} parts
 */
export function heading(title, parts = {}) {
  const facts = parts.facts?.map((fact) => h("li", null, icon(fact.icon), h("span", null, rich(fact.text)))) ?? [];
  return h(
    "div",
    { class: "heading" },
    h(
      "div",
      null,
      h("div", { class: "row" }, h("h1", null, title), badge(parts.badge ?? null)),
      facts.length > 0 && h("ul", { class: "facts" }, facts),
    ),
    parts.actions && h("div", { class: "row actions" }, parts.actions),
  );
}

/**
 * A card with a title. `head` follows the title; the class `push` moves an element to the right.
 * @param {string} title
 * @param {Child} head
 * @param {Child[]} content
 */
export function card(title, head, ...content) {
  const top = h("div", { class: "card-head" }, h("h2", null, title), head);
  return h("section", { class: "card", "aria-label": title }, top, content);
}

/**
 * Says why there is nothing to show. Put it in a card.
 * @param {Blank} blank
 * @param {Child[]} more
 */
export function blank({ icon, tone, title, text }, ...more) {
  const words = [h("h2", null, title), text && h("p", { class: "soft" }, text)];
  return h("div", { class: "blank" }, tile(icon, tone), words, more);
}

/**
 * @param {Tone} tone
 * @param {Child[]} content
 */
export function notice(tone, ...content) {
  /** @type {Record<Tone, Icon>} */
  const icons = { neutral: "file", accent: "lock", ok: "check", warning: "warning", fault: "fault" };
  return h("p", { class: `notice ${tone}` }, icon(icons[tone]), h("span", null, content));
}

export function loading() {
  return h("p", { class: "loading", role: "status" }, icon("refresh"), "Loading…");
}

/**
 * Shows data that arrives later than the page, with its loading and error states.
 * @template T
 * @param {Later<T>} data
 * @param {(value: T) => Child} draw
 * @returns {Child}
 */
export function later({ value, error }, draw) {
  const title = value === null ? "Cannot load this: " : "This may be outdated: ";
  const problem = error !== null && notice(value === null ? "fault" : "warning", h("b", null, title), error);
  return [problem, value === null ? !problem && loading() : draw(value)];
}

/**
 * The fields that a change alters.
 * @param {Change[]} changes
 */
export function diff(changes) {
  const rows = changes.map(({ field, before, after }) => {
    const isPair = before.length === after.length;
    const side = (/** @type {"del" | "ins"} */ tag, /** @type {string[]} */ lines, /** @type {string[]} */ others) =>
      lines.map((line, index) => h(tag, null, isPair ? differing(line, others[index] ?? "") : line));
    const values = [side("del", before, after), side("ins", after, before)];
    return h("div", null, h("dt", null, field), h("dd", null, values));
  });
  return rows.length > 0 && h("dl", { class: "diff" }, rows);
}

/**
 * Marks a value from the first word on that the other value does not have.
 * @param {string} line
 * @param {string} other
 */
function differing(line, other) {
  let start = 0;
  for (let at = 0; at < line.length && line[at] === other[at]; at++)
    if (/[ ,/:=@]/.test(line.charAt(at))) start = at + 1;
  return [line.slice(0, start), h("b", null, line.slice(start))];
}

/**
 * A search field for a parameter of the URL.
 * @param {string} label
 */
export function filter(label, parameter = "q") {
  const input = h("input", {
    type: "search",
    "aria-label": label,
    placeholder: label,
    maxlength: 200,
    value: query(parameter),
    oninput: (event) => setQuery({ [parameter]: typed(event) }),
  });
  return h("label", { class: "field", key: parameter }, icon("search"), input);
}

/**
 * Radio buttons for a parameter of the URL. The value of the default option is empty.
 * @param {string} label
 * @param {string} parameter
 * @param {[value: string, label: Child][]} options
 */
export function choices(label, parameter, options) {
  const buttons = options.map(([value, text]) => {
    const onchange = () => setQuery({ [parameter]: value });
    const input = h("input", { type: "radio", name: parameter, checked: query(parameter) === value, onchange });
    return h("label", { key: value }, input, text);
  });
  return h("fieldset", { class: "choices", key: parameter, "aria-label": label }, buttons);
}

/**
 * Returns the value of the field that caused an event.
 * @param {Event} event
 */
export function typed(event) {
  return /** @type {HTMLInputElement} */ (event.target).value;
}

/**
 * A table with its pager. The first column names the row. Classes for columns: `wide-only` hides one on phones, `end`
 * aligns it to the right, and `menu` is for buttons and hides the title.
 * @template {{id: string}} Row
 * @param {Rows<Row>} rows
 * @param {{title: string, class?: string, cell: (row: Row) => Child}[]} columns
 * @param {Child} empty What to show if there are no rows and no search.
 * @returns {Child}
 */
export function table(rows, columns, empty) {
  if (rows.total === 0) {
    const text = `Nothing here contains "${query("q")}".`;
    return query("q") ? blank({ icon: "search", tone: "neutral", title: "No matches", text }) : empty;
  }
  const head = columns.map(({ title, class: classes }) =>
    h(
      "th",
      { scope: "col", class: classes },
      classes?.includes("menu") ? h("span", { class: "spoken" }, title) : title,
    ),
  );
  const body = rows.rows.map((row) => {
    const cells = columns.map(({ cell, class: classes }, index) =>
      index === 0 ? h("th", { scope: "row", class: classes }, cell(row)) : h("td", { class: classes }, cell(row)),
    );
    return h("tr", { key: row.id }, cells);
  });
  return [h("table", { class: "table" }, h("thead", null, h("tr", null, head)), h("tbody", null, body)), pager(rows)];
}

/** @param {Rows<unknown>} rows */
export function pager({ rows, total, first, page, pages, parameter }) {
  const link = (/** @type {number} */ to, /** @type {string} */ label) => {
    const number = Math.min(Math.max(to, 1), pages);
    const href = withQuery({ [parameter]: number > 1 ? String(number) : "" });
    return h("a", { class: "button", href, "aria-disabled": number === page }, label);
  };
  const range = h("span", { class: "grow" }, `${first}–${first + rows.length - 1} of ${total.toLocaleString("en")}`);
  return pages > 1 && h("div", { class: "card-foot" }, range, link(page - 1, "Previous"), link(page + 1, "Next"));
}

/**
 * Remembers the description of each row, so that drawing skips the rows that the server has not changed.
 * @template {object} Row
 * @param {(row: Row) => Tag} draw Must depend on nothing but the row.
 * @returns {(row: Row) => Tag}
 */
export function memo(draw) {
  /** @type {WeakMap<Row, Tag>} */
  const drawn = new WeakMap();
  return (row) => {
    const tag = drawn.get(row) ?? draw(row);
    drawn.set(row, tag);
    return tag;
  };
}

/** @type {Set<Tag>} */
const shownToasts = new Set();
let toastCount = 0;

/**
 * Shows a message for a few seconds. Warnings and faults stay until the user closes them.
 * @param {string} text
 * @param {Tone} tone
 */
export function toast(text, tone = "ok") {
  const close = () => {
    shownToasts.delete(tag);
    redraw();
  };
  const button = h("button", { class: "button quiet", "aria-label": "Close", onclick: close }, icon("close"));
  const tag = h("div", { class: "toast card", key: ++toastCount }, notice(tone, text), button);
  shownToasts.add(tag);
  if (tone !== "warning" && tone !== "fault") setTimeout(close, 5000);
  redraw();
}

/** The page gives up the height of the messages, so that they cover nothing. */
const toastsSize = new ResizeObserver(() => {
  const height = document.querySelector(".toasts")?.clientHeight ?? 0;
  // A change of the layout within this callback would be reported as a loop.
  requestAnimationFrame(() => document.documentElement.style.setProperty("--toasts", `${height}px`));
});

export function toasts() {
  const ref = (/** @type {Element} */ bar) => toastsSize.observe(bar);
  return h("div", { class: "toasts", role: "status", ref }, [...shownToasts]);
}

/** @param {Element} dialog */
export function showModal(dialog) {
  if (dialog instanceof HTMLDialogElement) dialog.showModal();
}

/** Closes the open dialog, which returns the focus to the element that opened it. */
export function closeModal() {
  for (const dialog of document.querySelectorAll("dialog")) dialog.close();
}
