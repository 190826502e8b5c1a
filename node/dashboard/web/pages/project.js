// The files and variables of the deploy page, and the card that shows them. They exist only in this tab.

import { h } from "../dom.js";
import { redraw } from "../state.js";
import { icon, toast, typed } from "../ui.js";

/** @import { Details, Place, Source } from "../../types/deploy.ts" */
/** @typedef {{id: number, path: string, bytes: Uint8Array, text: string, isCompose: boolean}} Upload */

/** In base64, the files still fit into an action's request. */
const BYTES_MAX = 5 * 1024 * 1024;
/** Longer files are shown only in the text field, because each line costs several elements. */
const LINES_MAX = 3000;

let lastId = 0;
let project = fresh();
/** @type {(isDraft: boolean) => void} */
let changed = () => {};

function fresh() {
  const shown = upload("compose.yml", new Uint8Array(), true);
  return { files: [shown], shown, variables: "", isEditing: true, panel: "" };
}

/** @param {(isDraft: boolean) => void} listener `isDraft`: the user is still typing. */
export function onChange(listener) {
  changed = listener;
}

export function forget() {
  project = fresh();
}

/** @param {Source} source The files that the cluster keeps. */
export function open({ compose, files, variables }) {
  const rank = (/** @type {Upload} */ file) => (file.isCompose ? compose.indexOf(file.path) : compose.length);
  const all = files
    .map(([path, text]) => upload(path, new TextEncoder().encode(text), compose.includes(path)))
    .sort((a, b) => rank(a) - rank(b));
  project = { ...fresh(), files: all, shown: all[0] ?? project.shown, variables };
}

export function isEmpty() {
  return project.files.every((file) => file.bytes.length === 0);
}

/** Returns the values for the action `stack.deploy`. */
export function values() {
  const { files, variables } = project;
  if (size(files) > BYTES_MAX) throw new Error("the files have more than 5MiB; use rswarm stack deploy");
  const compose = files.filter((file) => file.isCompose).map((file) => file.path);
  return { compose, files: files.map((file) => [file.path, base64(file.bytes)]), variables };
}

export function stopEditing() {
  project.isEditing = isEmpty();
}

/**
 * Returns a function that puts the cursor at a position, or nothing if the file is not among the uploads.
 * @param {Place} place
 */
export function opener({ file: path, line, column }) {
  const file = project.files.find((one) => normal(one.path) === normal(path));
  if (!file) return undefined;
  return () => {
    [project.shown, project.isEditing] = [file, true];
    withField((field) => {
      const lines = field.value.split("\n");
      const before = lines.slice(0, line - 1).reduce((sum, text) => sum + text.length + 1, 0);
      const at = before + [...(lines[line - 1] ?? "")].slice(0, column - 1).join("").length;
      field.setSelectionRange(at, at);
      field.scrollTop = ((line - 5) * field.scrollHeight) / lines.length;
    });
  };
}

/** @param {(field: HTMLTextAreaElement) => void} [then] Runs when the text field is drawn and has the focus. */
function withField(then) {
  redraw();
  requestAnimationFrame(() => {
    const field = document.getElementById("file-text");
    field?.focus();
    if (field instanceof HTMLTextAreaElement) then?.(field);
  });
}

/** @param {string} path */
function normal(path) {
  return path.replace(/^(\.\/)+/, "");
}

/** @param {Upload[]} files */
function size(files) {
  return files.reduce((sum, file) => sum + file.bytes.length, 0);
}

/** @param {Uint8Array} bytes */
function base64(bytes) {
  let text = "";
  for (let at = 0; at < bytes.length; at += 8192) text += String.fromCharCode(...bytes.subarray(at, at + 8192));
  return btoa(text);
}

/**
 * @param {string} path
 * @param {Uint8Array} bytes
 * @param {boolean} isCompose
 * @returns {Upload}
 */
function upload(path, bytes, isCompose) {
  // PowerShell writes UTF-16.
  const encoding = { 255: "utf-16le", 254: "utf-16be" }[bytes[0] ?? 0] ?? "utf-8";
  return { id: ++lastId, path, bytes, text: new TextDecoder(encoding).decode(bytes), isCompose };
}

/** @param {File[]} chosen */
async function add(chosen) {
  const target = project;
  // Without `.override`, a name sorts before the file that overrides it.
  const rank = (/** @type {File} */ file) => (/compose|stack/i.test(file.name) ? 0 : 1e6) + file.name.length;
  for (const file of chosen.sort((a, b) => rank(a) - rank(b))) {
    const known = target.files.find((one) => one.path.split("/").pop() === file.name);
    if (size(target.files) - (known?.bytes.length ?? 0) + file.size > BYTES_MAX) {
      toast(`Cannot add ${file.name}: the files may have 5MiB together`, "fault");
      continue;
    }
    const content = await file.arrayBuffer().catch(() => toast(`Cannot read ${file.name}`, "fault"));
    if (!content || target !== project) continue;
    const isFirst = target.files.every((one) => !one.isCompose || one.bytes.length === 0);
    const isCompose = /\.ya?ml$/i.test(file.name) && (isFirst || /compose|stack/i.test(file.name));
    const added = upload(known?.path ?? file.name, new Uint8Array(content), known?.isCompose ?? isCompose);
    const replaced = known ?? target.files.find((one) => isCompose && one.isCompose && one.bytes.length === 0);
    target.files = replaced ? target.files.map((one) => (one === replaced ? added : one)) : [...target.files, added];
    if (target.shown === replaced) [target.shown, target.isEditing] = [added, false];
    else if (!known) target.panel = "files";
  }
  changed(false);
}

/**
 * The card with the shown file.
 * @param {Details | null} details
 */
export function editor(details) {
  const { files, shown, isEditing, panel } = project;
  const lines = shown.text.replace(/\r?\n$/, "").split(/\r?\n/);
  const others = files.filter((file) => file !== shown);
  const further = others.length > 2 ? `${others.length} more files` : others.map((file) => file.path).join(", ");
  const toggle = (/** @type {string} */ name, /** @type {string} */ label) => {
    const onclick = () => {
      project.panel = panel === name ? "" : name;
      redraw();
    };
    return h("button", { class: "button quiet", key: name, "aria-expanded": panel === name, onclick }, label);
  };
  const edit = () => {
    project.isEditing = !isEditing;
    if (isEditing) changed(false);
    else withField();
  };
  const onchange = (/** @type {Event} */ event) => {
    const input = /** @type {HTMLInputElement} */ (event.target);
    add([...(input.files ?? [])]);
    input.value = "";
  };
  const head = h(
    "div",
    { class: "card-head" },
    h("h2", { class: "row" }, icon("file"), shown.path || "File"),
    further && h("span", { class: "faint small wide-only" }, `and ${further}`),
    h(
      "div",
      { class: "row push" },
      !isEmpty() && h("button", { class: "button quiet", key: "edit", onclick: edit }, isEditing ? "Done" : "Edit"),
      toggle("variables", "Variables…"),
      toggle("files", "Files…"),
      h("button", { class: "button quiet", key: "upload", onclick: choose }, icon("deploy"), "Upload…"),
    ),
    h("input", { id: "uploads", type: "file", multiple: true, hidden: true, onchange }),
  );
  const hasFiles = (/** @type {DragEvent} */ event) => event.dataTransfer?.types.includes("Files");
  return h(
    "section",
    {
      class: "card editor",
      "aria-label": "Files",
      ondragover: (event) => hasFiles(event) && event.preventDefault(),
      ondrop: (event) => {
        if (!hasFiles(event)) return;
        event.preventDefault();
        add([...(event.dataTransfer?.files ?? [])]);
      },
    },
    h("div", null, head, panel === "variables" && variables(), panel === "files" && list()),
    isEditing || lines.length > LINES_MAX ? field(shown) : source(shown, lines, details),
  );
}

export function choose() {
  document.getElementById("uploads")?.click();
}

/** @param {Upload} file */
function field(file) {
  return h("textarea", {
    class: "file-text",
    id: "file-text",
    key: file.id,
    "aria-label": `Text of ${file.path}`,
    placeholder: "Paste a compose file here, or drop it with the files that it refers to.",
    spellcheck: "false",
    autocapitalize: "off",
    value: file.text,
    oninput: (event) => {
      const isPasted = file.text === "" && event instanceof InputEvent && event.inputType === "insertFromPaste";
      file.text = typed(event);
      file.bytes = new TextEncoder().encode(file.text);
      changed(!isPasted);
    },
  });
}

/**
 * @param {Upload} file
 * @param {string[]} lines
 * @param {Details | null} details
 */
function source(file, lines, details) {
  const remarks = details?.remarks.flatMap(({ place, tone }) => (place ? [{ ...place, tone }] : [])) ?? [];
  const own = [...(details?.marks ?? []), ...remarks].filter((mark) => normal(mark.file) === normal(file.path));
  const tones = new Map(own.map((mark) => [mark.line, mark.tone]));
  const rows = lines.map((line, index) => h("span", { class: tones.get(index + 1), key: index }, coloured(line)));
  const props = { class: "source", tabindex: 0, role: "region", "aria-label": `Text of ${file.path}` };
  return h("pre", props, h("code", null, rows));
}

/** @param {string} line */
function coloured(line) {
  if (/^\s*#/.test(line)) return h("i", null, line);
  if (line.length > 500) return line;
  return line
    .split(/(?<=^[ -]*|[{,] ?)(\w[\w.-]*)(?=:(?: |$))/)
    .map((part, index) => (index % 2 ? h("b", null, part) : part));
}

function variables() {
  const area = h("textarea", {
    class: "area",
    id: "variables",
    rows: 4,
    placeholder: "TAG=2.9.0",
    spellcheck: "false",
    value: project.variables,
    oninput: (event) => {
      project.variables = typed(event);
      changed(true);
    },
  });
  const hint = "One NAME=VALUE on each line. These values take precedence over an uploaded .env file.";
  return h("div", { class: "panel", key: "variables" }, h("label", { class: "soft", for: "variables" }, hint), area);
}

function list() {
  const rows = project.files.map((file) => {
    const rename = (/** @type {Event} */ event) => {
      file.path = typed(event).trim();
      changed(true);
    };
    const mark = () => {
      file.isCompose = !file.isCompose;
      changed(false);
    };
    const show = () => {
      [project.shown, project.isEditing] = [file, false];
      redraw();
    };
    const remove = () => {
      project.files = project.files.filter((other) => other !== file);
      if (project.shown === file) {
        const next = project.files.find((other) => other.isCompose) ?? fresh().shown;
        if (!project.files.includes(next)) project.files.unshift(next);
        [project.shown, project.isEditing] = [next, next.text === ""];
      }
      document.getElementById("add-files")?.focus();
      changed(false);
    };
    const path = h("input", { "aria-label": "Path", spellcheck: "false", value: file.path, onchange: rename });
    return h(
      "li",
      { class: "row", key: file.id },
      h("span", { class: "field grow" }, path),
      h(
        "label",
        { class: "check" },
        h("input", { type: "checkbox", checked: file.isCompose, onchange: mark }),
        "Compose file",
      ),
      h("button", { class: "button quiet", "aria-label": `Show ${file.path}`, onclick: show }, "Show"),
      h("button", { class: "button quiet", "aria-label": `Remove ${file.path}`, onclick: remove }, icon("trash")),
    );
  });
  const hint = "Give each file the path that the compose file uses. Later compose files override earlier ones.";
  const more = h("button", { class: "button", id: "add-files", onclick: choose }, icon("plus"), "Add files…");
  return h(
    "div",
    { class: "panel", key: "files" },
    h("p", { class: "soft" }, hint),
    h("ul", null, rows),
    h("p", null, more),
  );
}
