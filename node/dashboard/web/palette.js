// Ctrl K: jumps to any page, object or action. The server searches, because the tab knows only its own page.

import { openAction } from "./actions.js";
import { h } from "./dom.js";
import { go } from "./router.js";
import { messageOf, post } from "./socket.js";
import { redraw } from "./state.js";
import { closeModal, icon, notice, showModal, typed } from "./ui.js";

/** @import { Hit } from "../types/frame.ts" */
/** @typedef {{text: string, hits: Hit[] | null, index: number, error: string, found: Promise<void>}} Search */

/** @type {Search | null} */
let current = null;

export function openPalette() {
  if (document.querySelector("dialog[open]")) return;
  current = { text: "", hits: null, index: 0, error: "", found: Promise.resolve() };
  current.found = find(current, "");
  redraw();
}

/**
 * @param {Search} search
 * @param {string} text
 */
async function find(search, text) {
  search.text = text;
  const answer = await post("/api/search", { text }).catch(messageOf);
  if (search.text !== text) return;
  search.error = typeof answer === "string" ? answer : "";
  search.hits = search.error ? null : /** @type {Hit[]} */ (answer);
  search.index = 0;
  redraw();
}

/** @param {Hit | undefined} hit */
function choose(hit) {
  if (!hit) return;
  closeModal();
  if (hit.action) openAction({ action: hit.action, object: hit.object }, hit.text);
  else go(hit.href);
}

/**
 * @param {Search} search
 * @param {KeyboardEvent} event
 */
async function press(search, event) {
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (!step && event.key !== "Enter") return;
  event.preventDefault();
  // A fast typist presses Enter before the last answer arrives.
  await search.found;
  const hits = search.hits ?? [];
  if (!step) return current === search ? choose(hits[search.index]) : undefined;
  search.index = (search.index + step + hits.length) % hits.length || 0;
  document.getElementById(`hit-${search.index}`)?.scrollIntoView({ block: "nearest" });
  redraw();
}

export function palette() {
  const search = current;
  if (!search) return null;
  const hits = search.hits ?? [];
  const input = h("input", {
    role: "combobox",
    "aria-label": "Name or action",
    "aria-controls": "hits",
    "aria-expanded": hits.length > 0,
    "aria-activedescendant": hits.length > 0 ? `hit-${search.index}` : null,
    placeholder: "Name or action",
    maxlength: 200,
    spellcheck: "false",
    oninput: (event) => {
      search.found = find(search, typed(event));
    },
    onkeydown: (event) => press(search, event),
  });
  const options = hits.map((hit, index) => {
    const props = { id: `hit-${index}`, role: "option", "aria-selected": index === search.index };
    const text = h("span", null, marked(hit.text, search.text));
    return h("li", { ...props, onclick: () => choose(hit) }, icon(hit.icon), text, h("small", null, hit.note));
  });
  const onclose = () => {
    if (current === search) current = null;
    redraw();
  };
  return h(
    "dialog",
    { class: "palette", "aria-label": "Jump to", closedby: "any", ref: showModal, onclose },
    h("label", { class: "field" }, icon("search"), input, h("kbd", null, "Esc")),
    h("ul", { class: "nav", id: "hits", role: "listbox", "aria-label": "Results", hidden: hits.length === 0 }, options),
    search.hits?.length === 0 && h("p", { class: "card-body soft", role: "status" }, "Nothing has this name."),
    search.error && notice("fault", search.error),
  );
}

/**
 * @param {string} text
 * @param {string} wanted
 */
function marked(text, wanted) {
  const word = wanted.trim().toLowerCase().split(" ").pop() ?? "";
  const at = word ? text.toLowerCase().indexOf(word) : -1;
  const end = at + word.length;
  return at < 0 ? text : [text.slice(0, at), h("mark", null, text.slice(at, end)), text.slice(end)];
}
