// The card with a terminal. src/terminal/ emulates it and sends the changed rows. A page can have one.

import { h, render } from "./dom.js";
import { latin, sequence } from "./keys.js";
import { openSocket } from "./socket.js";
import { redraw } from "./state.js";
import { styled } from "./styled.js";
import { command, icon, notice, toast } from "./ui.js";

/** @import { Frame, Line, Message, Target } from "../types/terminal.ts" */

const SCROLLBACK_ROWS = 2000;
/** The server closes the socket after a larger message. */
const MESSAGE_BYTES_MAX = 256 * 1024;
/** Each size makes the program draw again, and a narrow one pushes rows off the screen, so only the last one counts. */
const RESIZE_MS = 150;

/** @type {Session | null} */
let current = null;

/**
 * Opens a terminal, which stays in its container until `key` changes or `closeTerminal` is called.
 * @param {string} key
 * @param {Target | null} target The container for a new shell.
 * @param {() => void} onclose
 */
export function terminalCard(key, target, onclose) {
  if (current?.key !== key) closeTerminal();
  current ??= target && new Session(key, target);
  const session = current;
  if (!session) return null;
  const { name, node, is_audited } = session.target;
  const place = node ? `on ${node}` : "";
  const audit = is_audited && h("span", { class: "wide-only" }, " · the audit log shows that you opened it");
  const again = () => {
    closeTerminal();
    redraw();
  };
  const head = [
    h("h2", { class: "row" }, icon("terminal"), name),
    h("span", { class: "faint small" }, session.shell || session.end ? place : "Connecting…", audit),
    h(
      "span",
      { class: "row push" },
      h("span", { class: "faint small", id: "leave-terminal" }, h("kbd", null, "Ctrl ]"), " moves the focus out"),
      h(
        "button",
        { class: "button quiet", id: "close-terminal", "aria-label": "Close the terminal", onclick: onclose },
        icon("close"),
      ),
    ),
  ];
  const end = session.end && [
    notice(session.end.isError ? "fault" : "neutral", session.end.text),
    target && h("button", { class: "button", onclick: again }, icon("refresh"), "Open a new shell"),
  ];
  return h(
    "section",
    { class: "card terminal", key: "terminal", "aria-label": "Terminal" },
    h("div", { class: "card-head" }, head),
    h("div", { key: session.number, ref: (element) => session.attach(element) }),
    h("div", { class: "terminal-end", role: "status" }, end),
    h(
      "div",
      { class: "card-foot small" },
      h(
        "span",
        { class: "wide-only" },
        h("kbd", null, "Ctrl Shift C"),
        " copies, ",
        h("kbd", null, "Ctrl Shift V"),
        " pastes",
      ),
      h("div", { class: "push" }, command(`${session.target.command} ${session.shell || "sh"}`)),
    ),
  );
}

/** Ends the shell. */
export function closeTerminal() {
  current?.close();
  current = null;
}

// Ctrl W deletes a word in a shell, but closes the tab in a browser, which lets no page prevent that.
addEventListener("beforeunload", (event) => current?.isControlDown && !current.end && event.preventDefault());

/**
 * @template {keyof HTMLElementTagNameMap} Name
 * @param {Name} name
 * @param {Record<string, string>} attributes
 * @param {Element[]} children
 */
function element(name, attributes, ...children) {
  const made = document.createElement(name);
  for (const [attribute, value] of Object.entries(attributes)) made.setAttribute(attribute, value);
  made.append(...children);
  return made;
}

/**
 * @param {Element} row
 * @param {Line} line
 */
function fill(row, line) {
  row.className = line.wraps ? "cells-row wraps" : "cells-row";
  render(
    row,
    line.spans.map((span) => styled(span)),
  );
  return row;
}

let lastNumber = 0;

/** One shell. It owns its elements, because a key must show at once, without drawing the page. */
class Session {
  number = ++lastNumber;
  shell = "";
  /** @type {{text: string, isError: boolean} | null} */
  end = null;
  isControlDown = false;

  /** @type {WebSocket | null} */
  #socket = null;
  /** @type {string[]} Messages from before the socket was open. */
  #early = [];
  /** @type {Frame | null} */
  #frame = null;
  #size = { columns: 80, rows: 24 };
  #scrollback = element("div", {});
  #rows = element("div", {});
  #cursor = element("span", { class: "cursor" });
  /** Takes the text of keyboards and input methods, and lies at the cursor, where their lists then appear. */
  #input = element("textarea", {
    "aria-label": "Terminal input",
    "aria-describedby": "leave-terminal",
    autocapitalize: "off",
    autocomplete: "off",
    autocorrect: "off",
    spellcheck: "false",
    wrap: "off",
  });
  #live = element("div", { class: "cells-live" }, this.#rows, this.#cursor, this.#input);
  #screen = element("div", { class: "screen", tabindex: "-1" }, this.#scrollback, this.#live);
  #resizing = 0;
  #resizes = new ResizeObserver(() => {
    clearTimeout(this.#resizing);
    this.#resizing = window.setTimeout(() => this.#measure(), RESIZE_MS);
  });

  /**
   * @param {string} key
   * @param {Target} target
   */
  constructor(key, target) {
    this.key = key;
    this.target = target;
    const [screen, input] = [this.#screen, this.#input];
    screen.addEventListener("keydown", (event) => this.#press(event));
    screen.addEventListener("keyup", (event) => (this.isControlDown = event.ctrlKey));
    screen.addEventListener("focusout", () => (this.isControlDown = false));
    screen.addEventListener("click", () => this.#selection() || input.focus({ preventScroll: true }));
    screen.addEventListener("copy", (event) => {
      event.clipboardData?.setData("text/plain", this.#selection());
      if (this.#selection()) event.preventDefault();
    });
    screen.addEventListener("paste", (event) => {
      event.preventDefault();
      this.#type(event.clipboardData?.getData("text/plain") ?? "", "paste");
    });
    input.addEventListener("input", (event) => event.isComposing || this.#takeText());
    input.addEventListener("compositionstart", () => input.classList.add("composing"));
    input.addEventListener("compositionend", () => this.#takeText());
  }

  /** @param {Element} parent */
  attach(parent) {
    parent.append(this.#screen);
    if (this.#socket) return;
    this.#measure();
    this.#resizes.observe(this.#screen);
    const socket = openSocket("/api/terminal");
    this.#socket = socket;
    socket.onopen = () => {
      socket.send(JSON.stringify({ container: this.target.id, ...this.#size }));
      for (const text of this.#early.splice(0)) socket.send(text);
    };
    socket.onmessage = (event) => this.#receive(JSON.parse(event.data));
    socket.onclose = () => {
      const early = "Cannot open the terminal. The server does not answer, or too many tabs and terminals are open.";
      this.#finish(this.shell ? "The connection was closed, and the shell has ended." : early, true);
    };
    this.#input.focus({ preventScroll: true });
    parent.parentElement?.scrollIntoView({ block: "nearest" });
  }

  close() {
    this.#resizes.disconnect();
    if (this.#socket) this.#socket.onopen = this.#socket.onmessage = this.#socket.onclose = null;
    this.#socket?.close();
  }

  /** @param {Message} message */
  #receive(message) {
    if (message.type === "frame") return this.#draw(message.frame);
    if (message.type === "refused")
      return toast("The program does not read its input, so some was not sent.", "accent");
    if (message.type === "started") this.shell = message.shell;
    else if (message.error === null) this.#finish(`The shell has exited with code ${message.code}.`, false);
    else this.#finish(`${this.shell ? "The terminal has closed" : "Cannot open the terminal"}: ${message.error}`, true);
    redraw();
  }

  /**
   * @param {string} text
   * @param {boolean} isError
   */
  #finish(text, isError) {
    this.close();
    this.end = { text, isError };
    this.#input.readOnly = this.#cursor.hidden = true;
    redraw();
  }

  /** @param {Frame} frame */
  #draw(frame) {
    const [screen, scrollback, rows] = [this.#screen, this.#scrollback, this.#rows];
    const isAtEnd = screen.scrollHeight - screen.scrollTop - screen.clientHeight < 4;
    if (frame.clears) scrollback.replaceChildren();
    scrollback.append(...frame.scrolled.map((line) => fill(element("div", {}), line)));
    for (let more = scrollback.childElementCount - SCROLLBACK_ROWS; more > 0; more--) scrollback.firstChild?.remove();
    scrollback.hidden = frame.is_alternate;
    while (rows.childElementCount > frame.rows) rows.lastChild?.remove();
    for (const [index, line] of frame.changed) fill(rows.children[index] ?? rows.appendChild(element("div", {})), line);
    this.#live.style.setProperty("--column", String(frame.cursor[0]));
    this.#live.style.setProperty("--row", String(frame.cursor[1]));
    this.#cursor.classList.toggle("off", !frame.has_cursor);
    if (isAtEnd) screen.scrollTop = screen.scrollHeight;
    this.#frame = frame;
  }

  #measure() {
    // The cursor is as large as a cell.
    const { width, height } = this.#cursor.getBoundingClientRect();
    if (width === 0 || height === 0) return;
    const size = {
      columns: Math.max(2, Math.floor(this.#rows.clientWidth / width)),
      rows: Math.max(1, Math.floor(this.#screen.clientHeight / height)),
    };
    if (size.columns === this.#size.columns && size.rows === this.#size.rows) return;
    this.#size = size;
    this.#screen.scrollTop = this.#screen.scrollHeight;
    if (this.#socket?.readyState === WebSocket.OPEN) this.#socket.send(JSON.stringify({ type: "resize", ...size }));
  }

  /** @param {KeyboardEvent} event */
  #press(event) {
    const { key, ctrlKey, shiftKey, altKey } = event;
    this.isControlDown = ctrlKey;
    // Safari ends a composition before it reports the key that ended it.
    if (event.isComposing || event.keyCode === 229 || ["Control", "Shift", "Alt", "Meta"].includes(key)) return;
    const letter = ctrlKey && !altKey ? latin(event) : "";
    if (letter === "]" || (letter && event.code === "BracketRight")) {
      event.preventDefault();
      document.getElementById("close-terminal")?.focus();
    } else if (letter === "c" && (shiftKey || this.#selection())) {
      event.preventDefault();
      // Unlike the clipboard's API, this command also works without HTTPS.
      document.execCommand("copy");
      this.#input.focus({ preventScroll: true });
    } else if (shiftKey && (key === "PageUp" || key === "PageDown")) {
      event.preventDefault();
      this.#screen.scrollBy(0, this.#screen.clientHeight * (key === "PageUp" ? -0.9 : 0.9));
    } else if (!this.end && !(event.metaKey && key === "c")) {
      // After a selection, the text of this key must reach the input too.
      this.#input.focus({ preventScroll: true });
      // Editors need Ctrl V, but at a prompt most people expect it to paste.
      const pastes = (letter === "v" && (shiftKey || !this.#frame?.is_alternate)) || (shiftKey && key === "Insert");
      const text = pastes ? null : sequence(event, this.#frame?.has_application_keys ?? false);
      if (text === null) return;
      event.preventDefault();
      this.#type(text);
    }
  }

  #takeText() {
    const text = this.#input.value;
    this.#input.value = "";
    this.#input.classList.remove("composing");
    this.#type(text.replaceAll("\n", "\r"));
  }

  /**
   * @param {string} text
   * @param {"input" | "paste"} type
   */
  #type(text, type = "input") {
    if (!text || this.end) return;
    const message = JSON.stringify({ type, text: text.toWellFormed() });
    if (new Blob([message]).size > MESSAGE_BYTES_MAX) {
      toast(`A terminal takes at most ${MESSAGE_BYTES_MAX / 1024} KiB at once. Use rswarm cp for files.`, "warning");
    } else if (this.#socket?.readyState === WebSocket.OPEN) this.#socket.send(message);
    else this.#early.push(message);
    this.#screen.scrollTop = this.#screen.scrollHeight;
  }

  /** Returns the selected text. Unlike the browser, it joins the rows of a long line. */
  #selection() {
    const selection = getSelection();
    const range = selection?.rangeCount ? selection.getRangeAt(0) : null;
    if (!range || range.collapsed || !this.#screen.contains(range.commonAncestorContainer)) return "";
    const rows = [...range.cloneContents().querySelectorAll(".cells-row")].filter((row) => !row.closest("[hidden]"));
    const ending = (/** @type {Element} */ row) => (row === rows.at(-1) || row.matches(".wraps") ? "" : "\n");
    return rows.length > 0 ? rows.map((row) => row.textContent + ending(row)).join("") : range.toString();
  }
}
