// Draws only the visible rows of a long list. Rows may have any height; empty elements stand in for the others.

import { h, render } from "./dom.js";
import { redraw } from "./state.js";

/** @import { Tag } from "./dom.js" */

/** The height of a row that has not been drawn yet, and the lowest possible one. */
const ROW_PX = 21;
/** Rows that are drawn above and below the visible ones, so that fast scrolling shows no gap. */
const SPARE_ROWS = 30;

/** @template {{at: number}} Row Rows are in order of `at`. */
export class Scroller {
  /** Whether the list moves along with new rows. */
  isAtEnd = true;
  /** @type {HTMLElement | null} */
  element = null;

  /** @type {Row[]} */
  #rows = [];
  /** @type {(row: Row) => Tag} */
  #draw = () => h("p");
  /** @type {WeakMap<Row, number>} */
  #heights = new WeakMap();
  /** @type {{row: Row, offset: number} | null} The row at the top, which stays in place when rows come and go. */
  #anchor = null;
  #scrollTop = 0;
  #resizes = new ResizeObserver(() => requestAnimationFrame(() => this.#paint()));

  /** @param {Element} element */
  attach(element) {
    this.element = /** @type {HTMLElement} */ (element);
    this.#scrollTop = 0;
    this.#resizes.disconnect();
    this.#resizes.observe(element);
    element.addEventListener("scroll", () => this.#readScroll() && this.#paint());
  }

  /**
   * Shows rows after the page has been drawn.
   * @param {Row[]} rows
   * @param {(row: Row) => Tag} draw
   */
  show(rows, draw) {
    this.#readScroll();
    this.#rows = rows;
    this.#draw = draw;
    queueMicrotask(() => this.#paint());
  }

  toEnd() {
    this.isAtEnd = true;
    redraw();
  }

  /** Returns whether the user has scrolled since the last drawing. */
  #readScroll() {
    const element = this.element;
    if (!element?.isConnected || element.scrollTop === this.#scrollTop) return false;
    // A touchpad starts with small steps, which must not snap back.
    const tolerance = element.scrollTop < this.#scrollTop ? 1 : ROW_PX / 2;
    this.#scrollTop = element.scrollTop;
    const isAtEnd = element.scrollHeight - element.scrollTop - element.clientHeight <= tolerance;
    if (isAtEnd !== this.isAtEnd) redraw();
    this.isAtEnd = isAtEnd;
    let offset = element.scrollTop;
    for (const row of this.#rows) {
      this.#anchor = { row, offset };
      offset -= this.#heights.get(row) ?? ROW_PX;
      if (offset < 0) break;
    }
    return true;
  }

  #paint() {
    const [element, rows, anchor] = [this.element, this.#rows, this.#anchor];
    if (!element?.isConnected) return;
    const visible = Math.ceil(element.clientHeight / ROW_PX);
    let top = Math.max(0, rows.length - visible);
    if (!this.isAtEnd && anchor) {
      const index = rows.indexOf(anchor.row);
      const near = index < 0 ? rows.findIndex((row) => row.at >= anchor.row.at) : index;
      if (near >= 0) top = near;
    }
    const [first, end] = [Math.max(0, top - SPARE_ROWS), top + visible + SPARE_ROWS];
    const drawn = rows.slice(first, end);
    const space = (/** @type {string} */ key, /** @type {Row[]} */ hidden) =>
      h("div", { key, style: { height: `${this.#height(hidden)}px` } });
    render(element, space("above", rows.slice(0, first)), drawn.map(this.#draw), space("below", rows.slice(end)));
    for (const [index, row] of drawn.entries()) {
      this.#heights.set(row, element.children[index + 1]?.getBoundingClientRect().height ?? ROW_PX);
    }
    const wanted = this.isAtEnd ? element.scrollHeight : this.#height(rows.slice(0, top)) + (anchor?.offset ?? 0);
    // Setting the position would interrupt smooth scrolling.
    if (Math.abs(wanted - element.scrollTop) >= 1) element.scrollTop = wanted;
    this.#scrollTop = element.scrollTop;
  }

  /** @param {Row[]} rows */
  #height(rows) {
    return rows.reduce((sum, row) => sum + (this.#heights.get(row) ?? ROW_PX), 0);
  }
}
