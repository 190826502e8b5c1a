import { actionButton } from "../actions.js";
import { charts } from "../chart.js";
import { h } from "../dom.js";
import { query, setQuery } from "../router.js";
import { ago, clock } from "../time.js";
import {
  badge,
  blank,
  card,
  cell,
  choices,
  command,
  diff,
  heading,
  icon,
  later,
  linkButton,
  notice,
  pager,
  rich,
  table,
  tile,
} from "../ui.js";

/** @import { Child } from "../dom.js" */
/** @import { Icon } from "../../types/frame.ts" */
/** @import { Fit, Help, Hop, Revision, Scaling, Step, Task, Update, View, Why, Whys } from "../../types/service.ts" */

/** Revisions in the list, until the user asks for all. */
const REVISIONS = 4;

/** @type {import("../routes.js").Page<View>} */
export const page = {
  title: (view) => view.name,
  parents: (view) => [view.stack ?? { text: "Services", href: "/services" }],
  draw(view) {
    const made = (view.revisions.value ?? []).slice(0, 3);
    const marks = made.flatMap(({ at, number }) => (at === null ? [] : [{ at, label: `revision ${number}` }]));
    const problems = whys(view.whys);
    return [
      heading(view.name, { badge: view.badge, facts: view.facts, actions: actions(view) }),
      view.update
        ? update(view, view.update, problems)
        : problems && h("section", { class: "card", key: "problems", "aria-label": "Problems" }, problems),
      view.scaling && scaling(view.scaling),
      charts(view.load, [...marks, ...(view.scaling?.marks ?? [])]),
      h("div", { class: "split top" }, revisions(view), card("Path of a request", null, hops(view.path))),
      tasks(view),
      settings(view),
    ];
  },
};

/** @param {View} view */
function actions(view) {
  const object = view.name;
  const isTrying = Boolean(view.update?.figures.length);
  const isUrgent = view.update && !view.update.is_over && !isTrying;
  const back = { action: "service.rollback", object, values: { revision: view.rollback }, label: "Roll back…" };
  return [
    linkButton(view.logs, "Logs", "logs"),
    view.terminal && linkButton(view.terminal, "Terminal", "terminal"),
    view.can_scale && actionButton({ action: "service.scale", object, label: "Scale…", icon: "scale" }),
    view.can_change && actionButton({ action: "service.remove", object, label: "Remove…", icon: "trash" }),
    view.rollback !== null && actionButton({ ...back, icon: "undo", class: isUrgent ? "primary" : "" }),
    view.can_change && isTrying && actionButton({ action: "service.share", object, label: "Share…", icon: "scale" }),
    view.can_change &&
      isTrying &&
      actionButton({ action: "service.promote", object, label: "Promote…", icon: "check", class: "primary" }),
  ];
}

/**
 * @param {View} view
 * @param {Update} update
 * @param {Child} problems
 */
function update(view, update, problems) {
  const { title, pace, message, figures, steps } = update;
  // The margin shows the old tasks before the first step.
  const span = Math.max(update.end - update.start, 1000) * 1.1;
  const start = update.end - span;
  const kinds = new Set(steps.rows.flatMap((step) => step.bars.map((bar) => bar.kind)));
  const names = { old: update.old, starting: "starting", new: update.new, waiting: "waiting", failed: "failed" };
  const legend = Object.entries(names)
    .filter(([kind]) => kinds.has(/** @type {keyof typeof names} */ (kind)))
    .map(([kind, name]) => {
      const swatch = h(
        "svg",
        { class: "swatch", "aria-hidden": true },
        h("rect", { class: kind, width: 14, height: 8 }),
      );
      return h("li", { key: kind }, swatch, name);
    });
  const times = [0, 1, 2, 3].map((third) =>
    h("span", null, third === 3 && !update.is_over ? "now" : clock(start + (span * third) / 3, span < 240_000)),
  );
  const ticks = h(
    "li",
    { class: "step", "aria-hidden": true },
    h("span"),
    h("span", { class: "ticks" }, times),
    h("span"),
  );
  const numbers = figures.map(({ title, value, note }) =>
    h("figure", { class: "chart" }, h("figcaption", null, h("span", null, title), h("b", null, value), ` ${note}`)),
  );
  return h(
    "section",
    { class: "card update", key: "problems", "aria-label": `Update of ${view.name}` },
    h(
      "div",
      { class: "card-head" },
      h("h2", null, title),
      h("span", { class: "faint small" }, pace),
      h("ul", { class: "legend push" }, legend),
    ),
    numbers.length > 0 && h("div", { class: "charts" }, numbers),
    message && notice(numbers.length > 0 || update.is_over ? "neutral" : "warning", message),
    h(
      "ol",
      { class: "steps" },
      ticks,
      steps.rows.map((one) => step(one, start, span)),
    ),
    pager(steps),
    problems,
  );
}

/**
 * @param {Step} step
 * @param {number} start
 * @param {number} span
 */
function step({ id, name, href, cell: { shape, tone }, bars, note }, start, span) {
  const percent = (/** @type {number} */ time) => Math.min(Math.max(((time - start) / span) * 100, 0), 99.4);
  const rects = bars.map(({ kind, from }, index) => {
    const [x, next] = [percent(from), bars[index + 1]];
    const width = (next ? percent(next.from) - 0.3 : 100) - x;
    return next && next.from <= start
      ? null
      : h("rect", { class: kind, x: `${x}%`, width: `${Math.max(width, 0.3)}%` });
  });
  const isProblem = tone === "warning" || tone === "fault";
  return h(
    "li",
    { class: `step ${isProblem ? tone : ""}`, key: id },
    h("a", { href }, cell(shape, tone), name),
    h("svg", { class: "track", "aria-hidden": true }, rects),
    h("span", { class: isProblem ? "toned" : "soft" }, rich(note)),
  );
}

/** @param {Whys} whys */
function whys({ shown, more, error }) {
  const parts = [
    ...shown.map(why),
    more && h("div", { class: "card-foot" }, "Further tasks have other problems:", command(more)),
    error !== null && notice("warning", h("b", null, "Cannot ask why tasks wait or fail: "), error),
  ];
  return parts.some(Boolean) && h("div", { id: "why" }, parts);
}

/** @param {Why} why */
function why({ icon: name, tone, title, also, output, logs, reasons, helps }) {
  const items = reasons.map(({ text, code, fits }) =>
    h("li", null, text, code && [" ", h("code", null, code)], fits.length > 0 && h("ul", null, fits.map(fit))),
  );
  const cause = h(
    "div",
    { class: "column" },
    h("h2", null, icon(name), title),
    output && h("pre", { class: "refusal" }, h("samp", null, output)),
    (items.length > 0 || also) && h("ul", { class: "reasons" }, items, also && h("li", null, also)),
  );
  const read = logs && h("p", null, linkButton(logs, "Logs of the failed task", "logs"));
  const help = h("div", { class: "column" }, h("h3", null, "What would help"), helps.map(advice), read);
  return h("div", { class: `why ${tone}` }, cause, (helps.length > 0 || read) && help);
}

/** @param {Help} help */
function advice({ text, command: line }) {
  return [text && h("p", { class: "soft" }, text), command(line)];
}

/** @param {Fit} fit */
function fit({ node, percent, free, short }) {
  const bar = h(
    "svg",
    { class: "track", "aria-hidden": true },
    h("rect", { class: "free", width: `${Math.max(percent - 0.7, 0)}%` }),
    h("rect", { class: "waiting", x: `${percent}%`, width: `${100 - percent}%` }),
  );
  return h(
    "li",
    { class: "fit" },
    h("b", null, node),
    bar,
    h("span", null, free),
    h("span", { class: "toned" }, short),
  );
}

/** @param {Scaling} scaling */
function scaling({ range, rule, verdict }) {
  const content = later(verdict, ({ summary, details, helps }) => {
    const lines = h(
      "ul",
      { class: "reasons" },
      details.map((line) => h("li", null, line)),
    );
    const cause = h("div", { class: "column" }, h("h3", null, icon("scale"), summary), lines);
    const help = h("div", { class: "column" }, h("h3", null, "What would help"), helps.map(advice));
    return h("div", { class: "why accent verdict-of-scaling" }, cause, helps.length > 0 && help);
  });
  return card(
    "Autoscaling",
    [h("span", { class: "faint small" }, range), h("code", { class: "soft push" }, rule)],
    content,
  );
}

/** @param {View} view */
function revisions(view) {
  const total = view.revisions.value?.length ?? 0;
  const showsAll = query("revisions") === "all";
  const onclick = () => setQuery({ revisions: showsAll ? "" : "all" });
  const more = h("button", { class: "button quiet", onclick }, showsAll ? "Show fewer" : `Show all ${total}`);
  const audit = h("a", { class: "link small push", href: view.audit }, "Audit log");
  const list = later(view.revisions, (all) => {
    const shown = all.slice(0, showsAll ? total : REVISIONS);
    return h(
      "ol",
      { class: "list versions", id: "revisions" },
      shown.map((one, index) => revision(view, one, index === 0)),
    );
  });
  return card("Revisions", [audit, total > REVISIONS && more], list);
}

/**
 * @param {View} view
 * @param {Revision} revision
 * @param {boolean} isCurrent
 */
function revision(view, { number, summary, author, at, was_up, changes }, isCurrent) {
  const origin = [author, author && at !== null && ", ", at !== null && ago(at)];
  const outcome = was_up && `${author || at !== null ? " · " : ""}all tasks ran`;
  const words = h(
    "summary",
    null,
    h("span", null, rich(summary)),
    h("span", { class: "faint small" }, origin, outcome),
  );
  const back = { action: "service.rollback", object: view.name, values: { revision: number }, label: "Roll back…" };
  return h(
    "li",
    { key: number },
    h("span", { class: `tile small ${isCurrent ? "accent" : "neutral"}` }, h("b", null, number)),
    h("div", null, h("details", null, words, diff(changes))),
    isCurrent
      ? badge(view.update && !view.update.is_over ? view.badge : { text: "Current", tone: "accent", icon: null })
      : view.can_change && actionButton({ ...back, icon: "undo", spoken: `Roll back to revision ${number}` }),
  );
}

/** @param {Hop[]} path */
function hops(path) {
  const items = path.map(({ icon: name, title, href, note, badge: mark }) => {
    const head = h("p", null, h("b", null, href ? h("a", { href }, title) : title));
    const words = h("div", null, head, h("p", { class: "faint small" }, rich(note)));
    return h("li", null, tile(name, name === "service" ? "accent" : "neutral"), words, badge(mark));
  });
  return h("ol", { class: "hops" }, items);
}

/** @param {View} view */
function tasks(view) {
  const link = (/** @type {string | null} */ href, /** @type {Icon} */ name, /** @type {string} */ label) =>
    href && h("a", { class: "button quiet", href, "aria-label": label, title: label }, icon(name));
  /** @type {{title: string, class?: string, cell: (task: Task) => Child}[]} */
  const columns = [
    { title: "Task", cell: (task) => h("span", { class: "who" }, cell(task.cell.shape, task.cell.tone), task.name) },
    {
      title: "State",
      cell: ({ state, at, note, cell: { tone } }) => [
        `${state} `,
        h("span", { class: "faint" }, ago(at)),
        note && h("p", { class: `small toned ${tone === "fault" || tone === "warning" ? tone : ""}` }, note),
      ],
    },
    {
      title: "Node",
      class: "wide-only",
      cell: ({ node }) => node && h("a", { class: "inline", href: node.href }, node.text),
    },
    { title: "Revision", class: "wide-only soft", cell: (task) => task.revision || "–" },
    { title: "ID", class: "wide-only faint", cell: (task) => h("code", null, task.id.slice(0, 12)) },
    {
      title: "Actions",
      class: "menu",
      cell: ({ logs, terminal, name }) =>
        h(
          "span",
          { class: "who" },
          link(logs, "logs", `Logs of ${name}`),
          link(terminal, "terminal", `Terminal in ${name}`),
        ),
    },
  ];
  const which = choices("Tasks to show", "tasks", [
    ["", "Current"],
    ["all", "With history"],
  ]);
  const none = blank({ icon: "service", tone: "neutral", title: "No tasks", text: "" });
  const content = h("div", { class: "service-table", id: "tasks" }, table(view.tasks, columns, none));
  const restart = actionButton({ action: "service.restart", object: view.name, label: "Restart…", icon: "refresh" });
  return card("Tasks", h("div", { class: "row push" }, which, view.can_change && restart), content);
}

/**
 * Stays closed at first, because variables can contain passwords.
 * @param {View} view
 */
function settings(view) {
  const rows = view.settings.map(({ field, after }) =>
    h(
      "div",
      { key: field },
      h("dt", null, field),
      h(
        "dd",
        null,
        after.map((line) => h("p", null, h("code", null, line))),
      ),
    ),
  );
  const head = h(
    "summary",
    { class: "card-head" },
    h("h2", null, "Settings"),
    h("span", { class: "faint small" }, "without defaults"),
  );
  return h("details", { class: "card settings", key: "settings" }, head, h("dl", { class: "pairs" }, rows));
}
