// What the tab knows, and when it draws.

/** @import { Screen } from "../types/frame.ts" */

export const state = {
  /** @type {Screen | null} */
  screen: null,
  /** @type {"link" | "sign-in" | null} What the user needs before the server shows anything. */
  needs: null,
  /** Whether the user has signed in, and can therefore sign out. */
  hasSession: false,
  /** @type {{since: number, retryAt: number, reason: string} | null} Set while the server does not answer. */
  offline: null,
};

let draw = () => {};
let isScheduled = false;

/** @param {() => void} drawTab */
export function drawWith(drawTab) {
  draw = drawTab;
  redraw();
}

/** Draws the tab again before the next frame. Call it after changing a variable that a page shows. */
export function redraw() {
  if (isScheduled) return;
  isScheduled = true;
  requestAnimationFrame(() => {
    isScheduled = false;
    draw();
  });
}

/**
 * Reads a setting of this browser. Some browsers refuse all storage.
 * @param {string} name
 */
export function stored(name) {
  try {
    return localStorage.getItem(name) ?? unstored.get(name) ?? "";
  } catch {
    return unstored.get(name) ?? "";
  }
}

/**
 * @param {string} name
 * @param {string} value
 */
export function store(name, value) {
  try {
    localStorage.setItem(name, value);
  } catch {
    unstored.set(name, value);
  }
}

/** @type {Map<string, string>} */
const unstored = new Map();
