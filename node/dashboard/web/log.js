// The card with a log: its filters, its lines, and their number over time. A page can have one.

import { h } from "./dom.js";
import { LINES_MAX, Lines } from "./log-lines.js";
import { query, setQuery, withQuery } from "./router.js";
import { Scroller } from "./scroller.js";
import { redraw, state } from "./state.js";
import { styled } from "./styled.js";
import { clock, now } from "./time.js";
import { blank, cell, choices, command, icon, linkButton, loading, memo, notice, rich, typed } from "./ui.js";

/** @import { Child, Tag } from "./dom.js" */
/** @import { Kept, Search } from "./log-lines.js" */
/** @import { Group, Line, Source } from "../types/logs.ts" */
/**
 * @typedef {object} Log
 * @property {string} key
 * @property {string} name
 * @property {number} since
 * @property {Lines} lines
 * @property {Scroller<Kept>} scroller
 * @property {{all: Kept[], count: number} | null} paused The lines at the moment of the pause.
 * @property {{all: Kept[], filter: string, rows: Kept[], width: number, draw: (row: Kept) => Tag} | null} found
 */

const BARS = 120;
/** Matches and keys that are marked in one line. */
const MARKS_MAX = 100;

/** @type {Log | null} */
let current = null;

/**
 * Follows a log until `stopLogs`. Uses the parameters `find`, `hide`, `only` and `since`.
 * @param {Source} source
 * @param {boolean} hasButtons Whether the card shows `logButtons` itself.
 */
export function logCard(source, hasButtons = true) {
  const log = open(source);
  const { lines, scroller } = log;
  const { all, rows, width, draw } = find(log);
  scroller.show(rows, draw);
  const input = h("input", {
    id: "find",
    type: "search",
    "aria-label": "Filter lines",
    placeholder: "Filter lines",
    maxlength: 200,
    value: query("find"),
    // A search begins with the whole log, and the user can narrow it afterwards.
    oninput: (event) => setQuery({ find: typed(event), since: query("since") || (query("find") ? "" : "all") }),
  });
  const head = [
    h("label", { class: "field grow" }, icon("search"), input, h("kbd", { class: "wide-only" }, "/")),
    groupChoices(source.groups),
    choices("Lines", "only", [
      ["", "All lines"],
      ["errors", "Errors"],
    ]),
    !("task" in source.subject) &&
      choices("Time range", "since", [
        ["", "15 minutes"],
        ["1h", "1 hour"],
        ["all", "Everything"],
      ]),
    hasButtons && logButtons(),
  ];
  const list = h("div", {
    class: "log",
    role: "log",
    "aria-live": "off",
    "aria-label": "Lines",
    tabindex: 0,
    style: { "--origin": `${width}ch` },
    ref: (element) => scroller.attach(element),
  });
  const toEnd = () => {
    scroller.element?.focus();
    scroller.toEnd();
  };
  const end = !scroller.isAtEnd && h("button", { class: "button to-end", onclick: toEnd }, "Jump to the end");
  return h(
    "section",
    { class: "card logs", key: "logs", "aria-label": "Logs" },
    h("div", { class: "card-head" }, head),
    lines.error && notice(lines.isLoaded ? "warning" : "fault", h("b", null, "Cannot read the logs: "), lines.error),
    volume(rows, log),
    h("div", { class: "log-frame", key: log.key }, list, rows.length > 0 ? end : empty(log, all)),
    h(
      "div",
      { class: "card-foot small" },
      h("span", null, status(log, source, rows.length, all.length)),
      h("div", { class: "push" }, command(source.command)),
    ),
  );
}

/** Returns the buttons for the log that `logCard` has drawn. */
export function logButtons() {
  const log = current;
  if (!log) return null;
  const pause = () => {
    log.paused = log.paused ? null : { all: log.lines.all, count: log.lines.count };
    if (!log.paused) log.scroller.toEnd();
    redraw();
  };
  return [
    h("button", { class: "button", key: "download", onclick: () => download(log) }, icon("download"), "Download"),
    h(
      "button",
      { class: "button", key: "pause", onclick: pause },
      log.paused ? [icon("play"), "Follow"] : [icon("pause"), "Pause"],
    ),
  ];
}

export function stopLogs() {
  current?.lines.stop();
  current = null;
}

addEventListener("keydown", (event) => {
  const isTyping = event.target instanceof Element && event.target.closest("input[type=search], textarea, dialog");
  if (!current || event.key !== "/" || event.ctrlKey || event.metaKey || event.defaultPrevented || isTyping) return;
  event.preventDefault();
  document.getElementById("find")?.focus();
});

/** @param {Source} source */
function open(source) {
  const range = "task" in source.subject ? "all" : query("since");
  const key = `${Object.keys(source.subject)} ${source.name} ${range}`;
  if (current?.key !== key) {
    stopLogs();
    const since = range === "all" ? 0 : Math.floor(now()) - (range === "1h" ? 60 : 15) * 60_000;
    /** @type {Scroller<Kept>} */
    const scroller = new Scroller();
    const lines = new Lines(since, () => scroller.element?.isConnected === true);
    current = { key, name: source.name, since, lines, scroller, paused: null, found: null };
  }
  current.lines.follow(source.subject, search());
  if (current.lines.isSearching) current.paused = null;
  return current;
}

/** @returns {Search} */
function search() {
  return { words: query("find").toLowerCase().split(/\s+/).filter(Boolean), only_errors: query("only") === "errors" };
}

function hidden() {
  return query("hide").split(",").filter(Boolean);
}

/**
 * Returns the lines that pass the filters.
 * @param {Log} log
 */
function find(log) {
  const { all } = log.paused ?? log.lines;
  const filter = JSON.stringify(["find", "hide", "only"].map(query));
  const last = log.found;
  if (last?.all === all && last.filter === filter) return last;
  const [groups, { words, only_errors: isErrors }] = [hidden(), search()];
  const rows = all.filter((row) => {
    if (isErrors && row.tone !== "fault" && row.tone !== "warning") return false;
    if ("spans" in row && groups.includes(row.origin.group.id)) return false;
    return words.every((word) => row.folded.includes(word));
  });
  let width = 2;
  for (const row of all)
    if ("spans" in row) width = Math.max(width, row.origin.name.length + row.origin.node.length + 1);
  const draw = last?.filter === filter ? last.draw : memo((/** @type {Kept} */ row) => entry(row, words));
  log.found = { all, filter, rows, width: Math.min(width, 32), draw };
  return log.found;
}

/** @param {Group[]} groups */
function groupChoices(groups) {
  const off = hidden();
  const boxes = groups.map(({ id, series }) => {
    const checked = !off.includes(id);
    const onchange = () => setQuery({ hide: (checked ? [...off, id] : off.filter((other) => other !== id)).join(",") });
    const slot = /^\d+$/.test(id) && h("span", { class: "spoken" }, "Slot ");
    const shape = cell(checked ? "running" : "waiting", series);
    return h("label", { key: id }, h("input", { type: "checkbox", checked, onchange }), shape, slot, id);
  });
  return groups.length > 0 && h("fieldset", { class: "choices", "aria-label": "Sources" }, boxes);
}

/**
 * @param {Kept} row
 * @param {string[]} words
 */
function entry(row, words) {
  const date = new Date(row.at);
  const time = h(
    "time",
    { title: date.toString() },
    `${clock(row.at, true)}.${String(row.at % 1000).padStart(3, "0")}`,
  );
  if (!("spans" in row)) {
    const text = h("span", null, cell(row.shape, row.tone), h("span", null, rich(row.text)));
    return h("p", { class: "event", key: row.key }, time, text);
  }
  const { name, node, group } = row.origin;
  const origin = h("span", { class: `slot ${group.series}`, title: `${name} ${node}` }, name, " ", h("i", null, node));
  const cut = row.is_cut && h("i", null, " … (the rest of this line is cut off)");
  return h("p", { class: row.tone, key: row.key }, time, origin, h("samp", null, marked(row, words), cut));
}

/**
 * Returns a line's text with the words of the search. Lines without colours also get a bold level and faint keys.
 * @param {Line & Kept} line
 * @param {string[]} words
 * @returns {Child}
 */
function marked(line, words) {
  const escaped = words.map((word) => word.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&"));
  const search = new RegExp(escaped.join("|") || "(?!)", "gi");
  /** @type {(text: string, pattern: RegExp, tag: (match: string) => Child, rest?: (text: string) => Child) => Child} */
  const split = (text, pattern, tag, rest = (plain) => plain) => {
    const parts = [];
    let end = 0;
    for (const match of text.matchAll(pattern)) {
      if (parts.length >= 2 * MARKS_MAX) break;
      parts.push(rest(text.slice(end, match.index)), tag(match[0]));
      end = match.index + match[0].length;
    }
    return [parts, rest(text.slice(end))];
  };
  const hasColours = line.spans.some((span) => span.class || span.fg || span.bg);
  const level = (/** @type {string} */ word) =>
    h(line.tone !== "neutral" && !word.endsWith("=") ? "b" : "i", null, word);
  const plain = (/** @type {string} */ text) =>
    hasColours ? text : split(text, /(?<=^| )[\w.]{1,40}=|\b(?:DEBUG|INFO|WARN(?:ING)?|ERROR|FATAL)\b/g, level);
  return line.spans.map((span) =>
    styled(
      span,
      split(span.text, search, (match) => h("mark", null, match), plain),
    ),
  );
}

/**
 * Draws the number of lines over time, and the errors among them.
 * @param {Kept[]} rows
 * @param {Log} log
 */
function volume(rows, log) {
  const { all } = log.paused ?? log.lines;
  const start = (log.since === 0 || all.length >= LINES_MAX ? all[0]?.at : log.since) ?? 0;
  const end = Math.max(all.at(-1)?.at ?? 0, log.paused ? 0 : now(), start + 1);
  const bars = Array.from({ length: BARS }, () => ({ lines: 0, faults: 0 }));
  for (const row of rows) {
    const bar = "spans" in row && bars[Math.min(BARS - 1, Math.floor(((row.at - start) / (end - start)) * BARS))];
    if (!bar) continue;
    bar.lines++;
    if (row.tone === "fault") bar.faults++;
  }
  const most = Math.max(1, ...bars.map((bar) => bar.lines));
  const path = (/** @type {"lines" | "faults"} */ name) =>
    bars.map((bar, x) =>
      bar[name] ? `M${4 * x} 40h3V${40 - Math.max(3, Math.round((39 * bar[name]) / most))}h-3z` : "",
    );
  return h(
    "svg",
    {
      class: "volume",
      viewBox: "0 0 479 40",
      preserveAspectRatio: "none",
      role: "img",
      "aria-label": "Lines over time",
    },
    h("path", { d: path("lines").join("") }),
    h("path", { class: "fault", d: path("faults").join("") }),
  );
}

/**
 * @param {Log} log
 * @param {Kept[]} all
 */
function empty(log, all) {
  if (!log.lines.isLoaded || log.lines.isSearching) return !log.lines.error && loading();
  if (all.length > 0 || query("find") || query("only")) {
    const clear = linkButton(withQuery({ find: "", hide: "", only: "" }), "Clear the filters");
    return blank({ icon: "search", tone: "neutral", title: "No matches", text: "No line passes the filters." }, clear);
  }
  const title = log.since ? `No lines since ${clock(log.since)}` : "No lines yet";
  const earlier = log.since > 0 && linkButton(withQuery({ since: "all" }), "Show earlier lines");
  return blank({ icon: "logs", tone: "neutral", title, text: "New lines appear here as they are written." }, earlier);
}

/**
 * @param {Log} log
 * @param {Source} source
 * @param {number} shown
 * @param {number} kept
 */
function status({ lines, paused }, source, shown, kept) {
  const number = (/** @type {number} */ count) => count.toLocaleString("en");
  const total = `${kept >= LINES_MAX ? "the last " : ""}${number(kept)} ${kept === 1 ? "line" : "lines"}`;
  const counts = shown < kept ? `${number(shown)} of ${total}` : total;
  if (paused) return `Paused · ${counts} · ${number(lines.count - paused.count)} new`;
  if (lines.isSearching) return `Searching · ${counts}`;
  const waiting = lines.isLoaded ? "Reconnecting" : "Connecting";
  return `${lines.isConnected && !state.offline ? source.status : waiting} · ${counts}`;
}

/**
 * Saves the lines that pass the filters.
 * @param {Log} log
 */
function download(log) {
  const lines = find(log).rows.map((row) => {
    const origin = "spans" in row ? [row.origin.name, row.origin.node].filter(Boolean).join("@") : "rswarm";
    return `${new Date(row.at).toISOString()} ${origin} | ${row.plain}${"spans" in row && row.is_cut ? " …" : ""}\n`;
  });
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob(lines, { type: "text/plain" }));
  link.download = `${log.name}.log`;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
}
