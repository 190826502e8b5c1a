// Times by the cluster's clock, and elements that keep an age current.

import { h } from "./dom.js";

let offset = 0;

/** @param {number} time The cluster's time. */
export function setClock(time) {
  offset = time - Date.now();
}

/** Returns the cluster's time, which may differ from the browser's. */
export function now() {
  return Date.now() + offset;
}

/**
 * Formats a duration as `47s`, `2m`, `3h` or `8d`.
 * @param {number} ms
 */
export function duration(ms) {
  const seconds = Math.max(0, Math.floor(ms / 1000));
  if (seconds < 60) return `${seconds}s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)}m`;
  if (seconds < 2 * 86_400) return `${Math.floor(seconds / 3600)}h`;
  return `${Math.floor(seconds / 86_400)}d`;
}

/**
 * Formats the time of day in the browser's zone, as `14:32` or `14:32:05`.
 * @param {number} time
 */
export function clock(time, hasSeconds = false) {
  return new Date(time).toTimeString().slice(0, hasSeconds ? 8 : 5);
}

/**
 * Shows `2m ago`, or `in 71d` for a time in the future.
 * @param {number} time
 */
export function ago(time) {
  return live("ago", time);
}

/**
 * Shows the distance between a time and now, as `47s`.
 * @param {number} time
 */
export function since(time) {
  return live("since", time);
}

/** Updates the ages on the page without drawing it. */
export function updateAges() {
  for (const element of document.querySelectorAll("time[data-age]")) {
    const text = age(element.getAttribute("data-age"), Date.parse(element.getAttribute("datetime") ?? ""));
    if (element.firstChild && element.firstChild.nodeValue !== text) element.firstChild.nodeValue = text;
  }
}

const DATE = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium" });

/**
 * @param {"ago" | "since"} kind
 * @param {number} time
 */
function live(kind, time) {
  const date = new Date(time);
  if (Number.isNaN(date.getTime())) return "never";
  return h("time", { datetime: date.toISOString(), title: DATE.format(date), "data-age": kind }, age(kind, time));
}

/**
 * @param {string | null} kind
 * @param {number} time
 */
function age(kind, time) {
  const ms = now() - time;
  if (kind === "since") return duration(Math.abs(ms));
  if (Math.abs(ms) < 2000) return "just now";
  return ms < 0 ? `in ${duration(-ms)}` : `${duration(ms)} ago`;
}
