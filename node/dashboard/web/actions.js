// Buttons for the actions of src/actions/, and their dialog. The server describes the dialog's content.

import { h } from "./dom.js";
import { go } from "./router.js";
import { messageOf, post } from "./socket.js";
import { redraw } from "./state.js";
import { badge, closeModal, command, copyButton, diff, icon, loading, notice, rich, showModal, toast } from "./ui.js";

/** @import { Dialog, Done, Effect, Field, Icon, Outcome } from "../types/frame.ts" */
/**
 * `action` is `GROUP.VERB`. `values` are the fields' values, and anything else that the action reads.
 * @typedef {{action: string, object?: string, values?: Record<string, unknown>}} Request
 */
/**
 * `edits` counts the user's inputs, `previewed` is the count that `dialog` belongs to, and `submitted` is the count at
 * which the user has confirmed.
 * @typedef {{request: Request, label: string, dialog: Dialog | null, done: Done | null, error: string | null,
 *   edits: number, previewed: number, submitted: number, isRunning: boolean, key: number}} Open
 */

const TYPING_MS = 200;

/** @type {Open | null} */
let current = null;
let opened = 0;

/**
 * A button that opens the dialog of an action. `spoken` replaces the label for screen readers, as in "Drain w2".
 * @param {Request & {label: string, icon?: Icon, class?: string, spoken?: string}} button
 */
export function actionButton({ label, icon: name, class: classes = "", spoken, ...request }) {
  const onclick = () => openAction(request, spoken ?? label);
  const props = { class: `button ${classes}`, type: "button", key: request.action, "aria-label": spoken, onclick };
  return h("button", props, name && icon(name), label);
}

/**
 * @param {Request} request
 * @param {string} label The dialog's title until the server answers.
 */
export function openAction(request, label) {
  const progress = { edits: 0, previewed: -1, submitted: -1, isRunning: false, key: ++opened };
  current = { request, label, dialog: null, done: null, error: null, ...progress };
  refresh(current);
  redraw();
}

/**
 * Asks what an action would do. Only pages that show a preview themselves need this.
 * @template [Details=unknown]
 * @param {Request} request
 */
export async function preview(request) {
  return /** @type {Outcome<Details>} */ (await post("/api/preview", request));
}

/**
 * Runs an action, unless its preview no longer has this basis.
 * @template [Details=unknown]
 * @param {Request} request
 * @param {string} basis
 */
export async function run(request, basis) {
  return /** @type {Outcome<Details>} */ (await post("/api/run", { ...request, basis }));
}

/**
 * Tells the user that an action has succeeded, and opens the page that it names.
 * @param {Done} done
 */
export function announce(done) {
  toast(done.message);
  for (const warning of done.warnings) toast(warning, "warning");
  if (done.href) go(done.href);
}

/** @param {Open} open */
async function refresh(open) {
  const edits = open.edits;
  const answer = await preview(open.request).catch(messageOf);
  if (edits !== open.edits) return;
  const wasDangerous = open.dialog?.is_dangerous;
  open.error = typeof answer === "string" ? answer : null;
  if (typeof answer !== "string") [open.dialog, open.previewed] = [answer.dialog, edits];
  redraw();
  // The user has not confirmed a danger that only this answer shows.
  const isConfirmed = open.submitted === edits && (wasDangerous || !open.dialog?.is_dangerous);
  if (isConfirmed && current === open) await submit(open);
}

/**
 * @param {Open} open
 * @param {string} name
 * @param {string[]} value
 */
function edit(open, name, value) {
  open.request = { ...open.request, values: { ...open.request.values, [name]: value } };
  const edits = ++open.edits;
  setTimeout(() => edits === open.edits && refresh(open), TYPING_MS);
  redraw();
}

/** @param {Open} open */
function canRun(open) {
  return open.dialog?.refusal === null && open.previewed === open.edits && !open.isRunning;
}

/** @param {Open} open */
async function submit(open) {
  if (!open.dialog) return;
  // A user who types a value and presses Enter is faster than the preview.
  open.submitted = open.edits;
  if (!canRun(open)) return;
  // The server's defaults may have changed since the preview. The action must use the values that the user saw.
  const seen = Object.fromEntries(open.dialog.fields.map((field) => [field.name, field.value]));
  [open.isRunning, open.error] = [true, null];
  redraw();
  try {
    const outcome = await run({ ...open.request, values: { ...seen, ...open.request.values } }, open.dialog.basis);
    [open.dialog, open.done, open.error] = [outcome.dialog, outcome.done, outcome.error];
  } catch (error) {
    open.error = `${messageOf(error)}; check whether the change was made`;
  }
  open.isRunning = false;
  if (open.done?.secret) {
    // A secret is shown only once, so its dialog returns even if the user has closed it.
    current = { ...open, key: ++opened };
  } else if (open.done) {
    if (current === open) closeModal();
    announce(open.done);
  } else if (current !== open) {
    toast(`${open.dialog.title} ${open.error ?? open.dialog.refusal}`, "fault");
  }
  redraw();
}

/** Returns the dialog of the open action. */
export function actionDialog() {
  const open = current;
  if (!open) return null;
  const onclose = () => {
    if (current === open) current = null;
    redraw();
  };
  const props = { key: open.key, "aria-labelledby": "action-title", ref: showModal, onclose };
  if (open.done?.secret) return h("dialog", props, secret(open.done, open.done.secret));
  const onsubmit = (/** @type {Event} */ event) => {
    event.preventDefault();
    submit(open);
  };
  const onkeydown = (/** @type {KeyboardEvent} */ event) => {
    if (event.key !== "Enter" || event.isComposing || !(event.target instanceof Element)) return;
    const isLineBreak = event.target.matches("textarea") && !event.ctrlKey && !event.metaKey;
    if (isLineBreak) return;
    // The key that has opened the dialog may still be down.
    if (event.repeat) event.preventDefault();
    else if (!event.target.matches("button, a")) onsubmit(event);
  };
  const { dialog } = open;
  const ref = (/** @type {Element} */ button) => dialog?.fields.length || /** @type {HTMLElement} */ (button).focus();
  const look = dialog?.is_dangerous ? "danger" : "primary";
  const runs = { class: `button ${look}`, key: "run", ref, "aria-disabled": !canRun(open) };
  const form = h(
    "form",
    { onsubmit, onkeydown, novalidate: true },
    h(
      "div",
      { class: "card-head" },
      h("h2", { id: "action-title" }, dialog?.title || open.label),
      dialog && h("p", { class: "soft" }, rich(dialog.summary)),
    ),
    dialog ? content(open, dialog) : !open.error && loading(),
    h("div", { class: "answers", "aria-live": "polite" }, problems(open)),
    h(
      "div",
      { class: "card-foot" },
      dialog && command(dialog.command),
      h(
        "div",
        { class: "row push", key: "buttons" },
        h("button", { class: "button", type: "button", key: "cancel", onclick: closeModal }, "Cancel"),
        dialog?.button && h("button", runs, open.isRunning ? "Working…" : dialog.button),
      ),
    ),
  );
  return h("dialog", props, form);
}

/**
 * @param {Open} open
 * @param {Dialog} dialog
 */
function content(open, { fields, effects, changes, notes, warnings }) {
  const ref = (/** @type {Element} */ form) =>
    /** @type {HTMLElement | null} */ (form.querySelector("input, textarea"))?.focus();
  const inputs = fields.map((one) => field(open, one));
  return [
    inputs.length > 0 && h("div", { class: "pairs form", ref }, inputs),
    effects.length > 0 && h("ul", { class: "list", tabindex: 0, "aria-label": "Effects" }, effects.map(effect)),
    changes.length > 0 && h("div", { class: "card-body" }, diff(changes)),
    notes.map((text) => notice("accent", text)),
    warnings.map((text) => notice("warning", text)),
  ];
}

/** @param {Open} open */
function problems({ dialog, error }) {
  const text = error ?? dialog?.refusal;
  if (!text) return null;
  const isHint = !error && dialog?.is_incomplete;
  const shown = isHint ? h("p", { class: "soft" }, text) : h("pre", { class: "refusal fault" }, h("samp", null, text));
  return h("div", { class: "card-body" }, shown);
}

/**
 * @param {Open} open
 * @param {Field} field
 */
function field(open, { name, label, kind, value, options }) {
  const given = open.request.values?.[name];
  const values = given === undefined ? value : [given].flat().map(String);
  const id = `field-${name}`;
  const target = (/** @type {Event} */ event) => /** @type {HTMLInputElement} */ (event.target);
  if (kind === "choice" || kind === "choices") {
    const type = kind === "choice" ? "radio" : "checkbox";
    const onchange = (/** @type {Event} */ event) => {
      const checked = target(event).closest("fieldset")?.querySelectorAll("input") ?? [];
      const chosen = [...checked].filter((input) => input.checked).map((input) => input.value);
      edit(open, name, chosen);
    };
    const boxes = options.map(({ value, label }) =>
      h("label", { key: value }, h("input", { type, name: id, value, checked: values.includes(value) }), label),
    );
    const group = h("fieldset", { class: "choices", "aria-label": label, onchange }, boxes);
    return h("div", { key: name }, h("span", null, label), group);
  }
  if (kind === "check") {
    const onchange = (/** @type {Event} */ event) => edit(open, name, [String(target(event).checked)]);
    const box = h("input", { type: "checkbox", checked: values[0] === "true", onchange });
    return h("div", { key: name }, h("span"), h("label", { class: "check" }, box, label));
  }
  const oninput = (/** @type {Event} */ event) => edit(open, name, [target(event).value]);
  const autocomplete = kind === "password" ? "new-password" : "off";
  const props = { id, value: values[0] ?? "", spellcheck: "false", autocomplete, oninput };
  const input =
    kind === "area"
      ? h("textarea", { class: "area", rows: 6, ...props })
      : h("span", { class: "field" }, h("input", { type: kind, min: kind === "number" && 0, ...props }));
  return h("div", { key: name }, h("label", { for: id }, label), input);
}

/** @param {Effect} effect */
function effect({ icon: name, title, note, badge: mark, from, to }) {
  const move = [from, icon("arrow"), h("span", { class: "spoken" }, "to"), h("b", null, to)];
  return h(
    "li",
    null,
    h("span", { class: "faint row" }, icon(name)),
    h("div", null, h("p", null, h("b", null, title)), note && h("p", { class: "soft small" }, note)),
    badge(mark),
    to && h("span", { class: "row soft" }, move),
  );
}

/**
 * @param {Done} done
 * @param {string} text
 */
function secret(done, text) {
  const close = h("button", { class: "button primary push", onclick: closeModal }, "Done");
  const shown = h("p", { class: "command secret" }, h("code", null, text), copyButton(text, "Copy"));
  return [
    h("div", { class: "card-head" }, h("h2", { id: "action-title" }, done.message)),
    h(
      "div",
      { class: "card-body column" },
      h("p", { class: "soft" }, "Copy it now. This page does not keep it."),
      shown,
    ),
    done.warnings.map((warning) => notice("warning", warning)),
    h("div", { class: "card-foot" }, close),
  ];
}
