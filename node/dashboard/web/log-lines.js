// The newest lines of a log, and the stream that adds to them.

import { follow } from "./socket.js";
import { redraw } from "./state.js";

/** @import { Entry, Subject } from "../types/logs.ts" */
/** @typedef {Entry & {key: number, plain: string, folded: string}} Kept `folded` is what the search reads. */
/** @typedef {{words: string[], only_errors: boolean}} Search */

export const LINES_MAX = 10_000;
/** The ids of this many lines fit into one message. */
const OUTPUTS_MAX = 3000;
/** Time after the last key until the servers search the whole log. */
const TYPING_MS = 300;
const RETRY_MS = [250, 1000, 2000, 5000];

let lastKey = 0;

export class Lines {
  /** @type {Kept[]} In order of time. Each change makes a new array. */
  all = [];
  /** The number of entries that have ever arrived. */
  count = 0;
  /** Whether the server has answered at least once. */
  isLoaded = false;
  isConnected = false;
  /** Whether `all` still has the lines of an earlier search. */
  isSearching = false;
  error = "";

  #since;
  /** @type {Search} */
  #search = { words: [], only_errors: false };
  /** @type {Subject | null} */
  #subject = null;
  #stop = () => {};
  #failures = 0;
  #isShown;

  /**
   * @param {number} since
   * @param {() => boolean} isShown Retries end when the page no longer shows the log, as for a removed service.
   */
  constructor(since, isShown) {
    this.#since = since;
    this.#isShown = isShown;
  }

  /**
   * Follows a subject. The lines stay if it changes.
   * @param {Subject} subject
   * @param {Search} search
   */
  follow(subject, search) {
    const isTyped = JSON.stringify(search) !== JSON.stringify(this.#search);
    if (!isTyped && JSON.stringify(subject) === JSON.stringify(this.#subject)) return;
    [this.#subject, this.#search] = [subject, search];
    if (isTyped) {
      this.#stop();
      this.isSearching = true;
      const timer = setTimeout(() => this.#open(), TYPING_MS);
      this.#stop = () => clearTimeout(timer);
    } else this.#open();
  }

  stop() {
    this.#stop();
    this.#subject = null;
  }

  #open() {
    this.#stop();
    const openedAt = Date.now();
    this.#stop = follow("logs", {
      request: () => this.#request(),
      ondata: (/** @type {Entry[]} */ entries) => {
        this.isLoaded = this.isConnected = true;
        this.error = "";
        if (this.isSearching) [this.all, this.isSearching] = [[], false];
        this.#add(entries);
        redraw();
      },
      onend: (error) => {
        if (this.isConnected && Date.now() - openedAt > 10_000) this.#failures = 0;
        // The first retry usually succeeds, so it needs no warning.
        if (this.#failures > 0 || !this.isLoaded) this.error = error ?? "the stream has ended";
        this.isConnected = false;
        const retry = () => (this.#isShown() ? this.#open() : this.stop());
        const timer = setTimeout(retry, RETRY_MS[this.#failures++] ?? 10_000);
        this.#stop = () => clearTimeout(timer);
        redraw();
      },
    });
  }

  #request() {
    const request = { subject: this.#subject, search: this.#search, since: this.#since, after: [] };
    if (this.isSearching) return request;
    /** @type {Map<string, string>} */
    const last = new Map();
    for (const entry of this.all) if ("spans" in entry) last.set(entry.id.slice(0, entry.id.indexOf(" ")), entry.id);
    if (last.size > OUTPUTS_MAX) {
      this.all = [];
      last.clear();
    }
    const oldest = this.all.length >= LINES_MAX ? this.all[0]?.at : undefined;
    return { ...request, since: oldest ?? this.#since, after: [...last.values()] };
  }

  /** @param {Entry[]} entries */
  #add(entries) {
    // The server skips known lines, but repeats the events after a reconnect.
    const hasEvents = entries.some((entry) => "text" in entry);
    const events = new Set(hasEvents ? this.all.filter((entry) => "text" in entry).map((entry) => entry.id) : []);
    const added = entries.filter((entry) => "spans" in entry || (!events.has(entry.id) && events.add(entry.id)));
    if (added.length === 0) return;
    this.count += added.length;
    // The sort is stable, so lines with the same time stay in order.
    this.all = this.all
      .concat(added.map(kept))
      .sort((a, b) => a.at - b.at)
      .slice(-LINES_MAX);
  }
}

/**
 * @param {Entry} entry
 * @returns {Kept}
 */
function kept(entry) {
  const isLine = "spans" in entry;
  const parts = isLine ? entry.spans.map((span) => span.text) : entry.text.filter((span) => typeof span === "string");
  const plain = parts.join("");
  const folded = (isLine ? `${entry.origin.name} ${entry.origin.node} ${plain}` : plain).toLowerCase();
  return { ...entry, key: ++lastKey, plain, folded };
}
