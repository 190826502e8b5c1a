// The bytes that an xterm sends for a key.

/** @type {Record<string, string>} Keys whose sequence ends with a letter. */
const LETTERS = {
  ArrowUp: "A",
  ArrowDown: "B",
  ArrowRight: "C",
  ArrowLeft: "D",
  End: "F",
  Home: "H",
  F1: "P",
  F2: "Q",
  F3: "R",
  F4: "S",
};
/** @type {Record<string, number>} Keys whose sequence ends with a tilde. */
const NUMBERS = {
  Insert: 2,
  Delete: 3,
  PageUp: 5,
  PageDown: 6,
  F5: 15,
  F6: 17,
  F7: 18,
  F8: 19,
  F9: 20,
  F10: 21,
  F11: 23,
  F12: 24,
};
/** @type {Record<string, string>} */
const PLAIN = { Enter: "\r", Tab: "\t", Escape: "\x1b", Backspace: "\x7f" };
/** @type {Record<string, string>} */
const WITH_CONTROL = { " ": "\0", 2: "\0", 6: "\x1e", "/": "\x1f", "-": "\x1f", "?": "\x7f", Backspace: "\b" };

/**
 * Returns `null` for keys that type text or belong to the browser.
 * @param {KeyboardEvent} event
 * @param {boolean} hasApplicationKeys
 */
export function sequence(event, hasApplicationKeys) {
  const { key, shiftKey, altKey, ctrlKey } = event;
  if (event.metaKey) return null;
  const modifiers = 1 + Number(shiftKey) + 2 * Number(altKey) + 4 * Number(ctrlKey);
  const [letter, number] = [LETTERS[key], NUMBERS[key]];
  if (letter && modifiers > 1) return `\x1b[1;${modifiers}${letter}`;
  if (letter) return `\x1b${hasApplicationKeys || key.startsWith("F") ? "O" : "["}${letter}`;
  if (number) return `\x1b[${number}${modifiers > 1 ? `;${modifiers}` : ""}~`;
  if (key === "Tab" && shiftKey) return "\x1b[Z";
  // AltGr, which Windows reports as Ctrl and Alt, and a Mac's Option key type characters.
  const types = event.getModifierState("AltGraph") || (altKey && navigator.userAgent.includes("Mac"));
  if (key.length === 1 && types) return null;
  const control = /^[@-_a-z]$/.test(latin(event)) ? String.fromCharCode(latin(event).charCodeAt(0) & 31) : undefined;
  const text = (ctrlKey ? (WITH_CONTROL[key] ?? control) : undefined) ?? PLAIN[key];
  if (text !== undefined) return altKey ? `\x1b${text}` : text;
  return altKey && !ctrlKey && key.length === 1 ? `\x1b${key}` : null;
}

/**
 * Returns the key in lower case. On a keyboard with another script, returns the Latin letter in its place.
 * @param {KeyboardEvent} event
 */
export function latin({ key, code }) {
  return (/^[^ -~]$/.test(key) && code.startsWith("Key") ? code.slice(3) : key).toLowerCase();
}
