// Charts in SVG. The pointer and the arrow keys select a step, whose value then replaces the caption.

import { h } from "./dom.js";
import { redraw } from "./state.js";
import { clock } from "./time.js";
import { choices, later } from "./ui.js";

/** @import { Chart, Charts, Later, Unit } from "../types/frame.ts" */

/** @type {number | null} The selected time. All charts of a page show it, so that users can compare them. */
let selected = null;
/** Steps that a chart shows even if they have no samples. */
const STEPS_MIN = 12;

/**
 * A row of small charts without axes.
 * @param {Later<Charts>} load
 */
export function sparklines(load) {
  return row(load, false, []);
}

/**
 * A section with charts and the choice of their span.
 * @param {Later<Charts>} load
 * @param {{at: number, label: string}[]} marks Times to mark with a dashed line, such as `revision 14`.
 */
export function charts(load, marks = []) {
  const start = load.value ? trimmed(load.value).start : Number.POSITIVE_INFINITY;
  const shown = marks.filter(({ at }) => at >= start);
  const labels = shown.map(({ label }) => label).join(", ");
  const legend = labels && `The dashed ${shown.length > 1 ? "lines mark" : "line marks"} ${labels}`;
  const title = h("div", { class: "row" }, h("h2", null, "Load"), h("span", { class: "faint small" }, legend));
  const spans = choices("Time range", "span", [
    ["15m", "15 minutes"],
    ["", "1 hour"],
    ["24h", "24 hours"],
  ]);
  const times = shown.map(({ at }) => at);
  return h("section", { "aria-label": "Load" }, h("div", { class: "heading" }, title, spans), row(load, true, times));
}

/**
 * @param {Later<Charts>} load
 * @param {boolean} hasAxes
 * @param {number[]} marks
 */
function row(load, hasAxes, marks) {
  const content = later(load, (whole) => {
    const all = trimmed(whole);
    const figures = all.charts.map((chart) => figure(all, chart, hasAxes, marks));
    return [h("div", { class: "charts" }, figures), all.note && h("p", { class: "card-foot small" }, all.note)];
  });
  return h("div", { class: `card ${hasAxes ? "with-axes" : "sparklines"}` }, content);
}

/**
 * Drops the time before the first sample. Otherwise the lines of a new cluster would be dots at the right edge.
 * @param {Charts} all
 * @returns {Charts}
 */
function trimmed(all) {
  const steps = all.charts[0]?.values ?? [];
  const first = steps.findIndex((_, step) => all.charts.some(({ values }) => values[step] !== null));
  const cut = Math.max(Math.min(first, steps.length - STEPS_MIN), 0);
  const charts = all.charts.map((chart) => ({ ...chart, values: chart.values.slice(cut) }));
  return { ...all, start: all.start + cut * all.step_ms, charts };
}

/**
 * @param {Charts} all
 * @param {Chart} chart
 * @param {boolean} hasAxes
 * @param {number[]} marks
 */
function figure({ start, step_ms }, { id, title, value, note, series, unit, values }, hasAxes, marks) {
  const last = Math.max(values.length - 1, 1);
  const top = ceiling(Math.max(...values.map((value) => value ?? 0)), unit);
  const step = (/** @type {number} */ time) => Math.min(Math.max(Math.round((time - start) / step_ms), 0), last);
  const index = selected === null ? last : step(selected);
  const time = `at ${clock(start + index * step_ms, step_ms < 60_000)}`;
  const chosen = values[index] ?? null;
  const exact = chosen === null ? "–" : format(chosen, unit);
  const select = (/** @type {number | null} */ to) => {
    selected = to === null ? null : start + Math.min(Math.max(to, 0), last) * step_ms;
    redraw();
  };
  const [line, area] = paths(values, top);
  const plot = h(
    "svg",
    {
      class: "plot",
      viewBox: `0 0 ${last} 100`,
      preserveAspectRatio: "none",
      tabindex: 0,
      role: "slider",
      "aria-label": title,
      "aria-valuemin": 0,
      "aria-valuemax": last,
      "aria-valuenow": index,
      "aria-valuetext": `${chosen === null ? "no sample" : exact} ${time}`,
      onpointermove: (event) => {
        const box = /** @type {Element} */ (event.currentTarget).getBoundingClientRect();
        select(Math.round(((event.clientX - box.left) / box.width) * last));
      },
      onpointerleave: () => select(null),
      onfocus: () => select(index),
      onblur: () => select(null),
      onkeydown: (event) => {
        const from = selected === null ? last : step(selected);
        const to = { ArrowLeft: from - 1, ArrowRight: from + 1, Home: 0, End: last }[event.key];
        if (to === undefined) return;
        event.preventDefault();
        select(to);
      },
    },
    hasAxes && h("path", { class: "grid", d: `M0 0H${last}M0 50H${last}M0 100H${last}` }),
    h("path", { class: "area", d: area }),
    h("path", { class: "line", d: line }),
    marks.map((at) => h("path", { class: "marker", d: `M${step(at)} 0V100` })),
    selected !== null && h("path", { class: "cursor", d: `M${index} 0V100` }),
    selected !== null && chosen !== null && h("path", { class: "dot", d: `M${index} ${height(chosen, top)}h0` }),
  );
  const labels = (/** @type {string} */ axis, /** @type {string[]} */ texts) => {
    const spans = texts.map((text) => h("span", null, text));
    return h("div", { class: axis, "aria-hidden": true }, spans);
  };
  const y = labels("y", [format(top, unit), format(top / 2, unit), "0"]);
  const x = labels("x", [clock(start), clock(start + last * step_ms)]);
  const [number, words] = selected === null ? [value, note] : [exact, unit === "rate" ? `per second ${time}` : time];
  return h(
    "figure",
    { class: `chart ${series}`, key: id },
    h("figcaption", null, h("span", null, title), h("b", null, number), ` ${words}`),
    hasAxes ? h("div", { class: "axes" }, y, plot, x) : plot,
  );
}

/**
 * Returns the line and the area below it. Steps without a sample leave a gap.
 * @param {(number | null)[]} values
 * @param {number} top
 */
function paths(values, top) {
  let [line, area] = ["", ""];
  values.forEach((value, x) => {
    if (value === null) return;
    const point = `${x} ${height(value, top)}`;
    const isFirst = typeof values[x - 1] !== "number";
    line += isFirst ? `M${point}h0` : `L${point}`;
    area += isFirst ? `M${x} 100L${point}` : `L${point}`;
    if (typeof values[x + 1] !== "number") area += "V100z";
  });
  return [line, area];
}

/**
 * @param {number} value
 * @param {number} top
 */
function height(value, top) {
  return (100 - (value / top) * 100).toFixed(1);
}

/**
 * Returns a round number for the top of an axis.
 * @param {number} largest
 * @param {Unit} unit
 */
function ceiling(largest, unit) {
  if (unit === "bytes") return 2 ** Math.ceil(Math.log2(Math.max(largest, 2 ** 20)));
  if (largest <= 0) return 1;
  const power = 10 ** Math.floor(Math.log10(largest));
  return power * ([1, 1.2, 1.6, 2, 3, 4, 6, 8].find((factor) => factor * power >= largest) ?? 10);
}

/**
 * @param {number} value
 * @param {Unit} unit
 */
function format(value, unit) {
  const short = (/** @type {number} */ number) => String(Number(number.toPrecision(3)));
  if (unit === "bytes") {
    const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), 4);
    return short(value / 1024 ** power) + ["B", "KiB", "MiB", "GiB", "TiB"][power];
  }
  if (unit === "ms") return value < 1000 ? `${short(value)}ms` : `${short(value / 1000)}s`;
  if (unit === "percent") return `${short(value)}%`;
  return value < 1000 ? short(value) : `${short(value / 1000)}k`;
}
