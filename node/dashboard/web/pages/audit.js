import { h } from "../dom.js";
import { query, setQuery, withQuery } from "../router.js";
import { clock, now } from "../time.js";
import { badge, blank, choices, command, diff, filter, heading, icon, later, linkButton, rich, typed } from "../ui.js";

/** @import { Entry, Log, View } from "../../types/audit.ts" */

/** The parameters that links set, and that the page shows as buttons which remove them. */
const EXACT = ["caller", "stack", "object"];
const DAY = new Intl.DateTimeFormat("en", { dateStyle: "full" });

/** @type {import("../routes.js").Page<View>} */
export const page = {
  title: () => "Audit log",
  draw: (view) => {
    const scope = view.is_admin ? "Changes, sign-ins, terminals and refusals" : "The changes of what you can see";
    const log = later(view.log, (log) => [
      log.entries.length > 0 ? entries(log.entries) : nothing(),
      foot(view.command, log),
    ]);
    return [
      heading("Audit log", { facts: [{ icon: "history", text: [`${scope}, the newest first`] }] }),
      h("section", { class: "card audit", "aria-label": "Entries" }, filters(view.is_admin), log),
    ];
  },
};

/**
 * Shows entries, with a line for each day before today.
 * @param {Entry[]} all The newest first.
 */
export function entries(all) {
  let last = DAY.format(now());
  const rows = all.map((one) => {
    const day = DAY.format(one.at);
    const line = day !== last && h("p", { class: "day", key: `day ${one.id}` }, day);
    last = day;
    return [line, entry(one)];
  });
  return h("div", { class: "entries" }, rows);
}

/** @param {Entry} entry */
function entry({ id, at, icon: name, caller, what, badge: mark, via, refusal, changes, details }) {
  const summary = h(
    "summary",
    null,
    h("time", { datetime: new Date(at).toISOString() }, clock(at, true)),
    h("span", { class: "actor" }, icon(name), h("span", null, caller)),
    h("span", { class: "what" }, rich(what), " ", badge(mark)),
    h("span", { class: "via faint small" }, via),
  );
  return h(
    "details",
    { class: "entry", key: id },
    summary,
    refusal && h("pre", { class: "refusal fault" }, h("samp", null, refusal)),
    diff(changes),
    h("p", { class: "soft small" }, rich(details)),
  );
}

/** @param {boolean} isAdmin */
function filters(isAdmin) {
  const kinds = choices("Kind", "kind", [
    ["", "All"],
    ["changes", "Changes"],
    ["terminals", "Terminals"],
    ["refused", "Refused"],
  ]);
  const exact = EXACT.filter(query).map((name) => {
    const label = `${name}: ${query(name)}`;
    const props = { class: "button chip", key: name, href: withQuery({ [name]: "" }) };
    return h("a", { ...props, "aria-label": `Remove the filter ${label}` }, h("span", null, label), icon("close"));
  });
  return h("div", { class: "card-head" }, filter("Filter by user, stack or service"), exact, isAdmin && kinds, until());
}

/** A field for the last day to show. The URL has the end of that day in the browser's zone. */
function until() {
  const end = new Date(Number(query("until")) || Number.NaN);
  const digits = (/** @type {number} */ number, length = 2) => String(number).padStart(length, "0");
  const day = `${digits(end.getFullYear(), 4)}-${digits(end.getMonth() + 1)}-${digits(end.getDate())}`;
  const onchange = (/** @type {Event} */ event) => {
    const time = Date.parse(`${typed(event)}T23:59:59.999`);
    // A year that is still being typed lies before 1970.
    if (Number.isNaN(time) || time > 0) setQuery({ until: time ? String(time) : "" });
  };
  const input = h("input", { type: "date", value: Number.isNaN(end.getTime()) ? "" : day, onchange });
  return h("label", { class: "field until", key: "until" }, h("span", { class: "faint" }, "Until"), input);
}

function nothing() {
  if (![...EXACT, "q", "kind", "until", "page"].some(query)) {
    return blank({ icon: "history", tone: "neutral", title: "No entries yet", text: "Each change appears here." });
  }
  const text = "No entry passes these filters.";
  return blank({ icon: "search", tone: "neutral", title: "No matches", text }, linkButton("/audit", "Show all"));
}

/**
 * @param {string} line
 * @param {Log} log
 */
function foot(line, { older }) {
  /** @type {(page: string, label: string, isOff: boolean) => import("../dom.js").Child} */
  const link = (page, label, isOff) => {
    const href = withQuery({ page: isOff ? query("page") : page });
    return h("a", { class: "button", href, "aria-disabled": isOff }, label);
  };
  const pager = [link("", "Newest", !query("page")), link(older, "Older", !older)];
  return h(
    "div",
    { class: "card-foot" },
    command(line),
    (older || query("page")) && h("span", { class: "row push" }, pager),
  );
}
