import { announce, preview, run } from "../actions.js";
import { h } from "../dom.js";
import { askBeforeLeaving, query, setQuery } from "../router.js";
import { messageOf } from "../socket.js";
import { redraw } from "../state.js";
import { badge, blank, command, icon, loading, notice, toast, typed } from "../ui.js";
import { change, FATES } from "./plan.js";
import { choose, editor, forget, isEmpty, onChange, open, opener, stopEditing, values } from "./project.js";

/** @import { Child } from "../dom.js" */
/** @import { Dialog, Outcome } from "../../types/frame.ts" */
/** @import { Details, Remark, View } from "../../types/deploy.ts" */

const TYPING_MS = 400;

let state = fresh();

/**
 * `edits` counts the user's inputs. `answered` is the count that `dialog` and `error` belong to, and `deployed` is the
 * count of the last successful deploy. `request` asks for the kept files, and `opened` is their basis.
 */
function fresh() {
  return {
    stack: "",
    isCompose: false,
    accepted: "",
    prunes: false,
    request: "",
    opened: "",
    rollsBack: false,
    edits: 0,
    answered: 0,
    deployed: -1,
    isDraft: false,
    isAsking: false,
    isRunning: false,
    dialog: /** @type {Dialog<Details> | null} */ (null),
    error: "",
  };
}

onChange((isDraft) => {
  // A consent holds only for the files that were refused.
  state.accepted = "";
  changed(isDraft);
});
// The files may contain passwords, so the browser must not store them.
askBeforeLeaving(() =>
  isEmpty() || state.deployed === state.edits ? "" : "Leave this page and discard the compose file?",
);

/** @type {import("../routes.js").Page<View>} */
export const page = {
  title: () => "Deploy",
  parents: () =>
    query("stack") ? [{ text: query("stack"), href: `/stacks/${encodeURIComponent(query("stack"))}` }] : [],
  draw(view) {
    // The name can also change through a link or the browser's history.
    if (state.stack !== query("stack")) {
      if (state.opened && state.deployed === state.edits) forget();
      [state.stack, state.request, state.opened, state.accepted] = [query("stack"), "", "", ""];
      changed(true);
    }
    openKept(view);
    const details = state.answered === state.edits ? (state.dialog?.details ?? null) : null;
    return [
      head(view),
      view.source?.error && notice("warning", view.source.error),
      h("div", { class: "split even deploy" }, editor(details), plan()),
    ];
  },
  leave() {
    state = fresh();
    forget();
  },
};

/**
 * Fills the empty editor with the files of the stack's last deploy.
 * @param {View} view
 */
function openKept({ exists, source }) {
  if (!exists || !isEmpty() || state.opened) return;
  if (!state.request) {
    state.request = Math.random().toString(36).slice(2);
    setQuery({ open: state.request });
  } else if (source?.value?.request === state.request) {
    open(source.value);
    state.opened = source.value.basis;
    changed(true);
    state.deployed = state.edits;
  }
}

/** @param {boolean} isDraft Whether the user is still typing. The server then only checks the files. */
function changed(isDraft) {
  const [own, edits] = [state, ++state.edits];
  own.isDraft = isDraft;
  setTimeout(() => own === state && edits === own.edits && ask(), isDraft ? TYPING_MS : 0);
  redraw();
}

function request() {
  const accepted = state.accepted.split(",").flatMap((path) => path.trim() || []);
  const flags = { prunes: state.prunes, rolls_back: state.rollsBack, is_draft: state.isDraft, opened: state.opened };
  return {
    action: "stack.deploy",
    object: state.stack,
    values: {
      ...values(),
      ...flags,
      is_compose: state.isCompose,
      accept_data: accepted,
    },
  };
}

/** Asks for the plan. Only one question is on its way at a time. */
async function ask() {
  const [own, edits] = [state, state.edits];
  if (own.isAsking) return;
  own.isAsking = true;
  try {
    const outcome = isEmpty() ? null : /** @type {Outcome<Details>} */ (await preview(request()));
    [own.dialog, own.error] = [outcome?.dialog ?? null, ""];
  } catch (error) {
    [own.dialog, own.error] = [null, messageOf(error)];
  }
  [own.isAsking, own.answered] = [false, edits];
  if (own === state && edits !== own.edits) ask();
  redraw();
}

function isReady() {
  return state.answered === state.edits && !state.isRunning;
}

/**
 * The plan's button shows the plan first, and then deploys it.
 * @param {MouseEvent} event
 */
async function proceed(event) {
  const [own, dialog, edits] = [state, state.dialog, state.edits];
  // A double click must not deploy a plan that the user has not seen.
  if (own.isRunning || event.detail > 1) return;
  if (own.isDraft || dialog?.refusal !== null) {
    stopEditing();
    return changed(false);
  }
  if (!isReady()) return;
  [own.isRunning, own.error] = [true, ""];
  redraw();
  try {
    const outcome = /** @type {Outcome<Details>} */ (await run(request(), dialog.basis));
    [own.dialog, own.error] = [outcome.dialog, outcome.error ?? ""];
    if (outcome.done) [own.deployed, own.accepted] = [edits, ""];
    if (outcome.done) announce(own === state ? outcome.done : { ...outcome.done, href: null });
    else if (outcome.dialog.basis !== dialog.basis) own.error = `Not deployed: ${own.error || outcome.dialog.refusal}`;
  } catch (error) {
    own.error = `${messageOf(error)}; check whether the stack was deployed`;
  }
  own.isRunning = false;
  if (own.error && own !== state) toast(own.error, "fault");
  redraw();
}

/** @param {View} view */
function head(view) {
  const name = h("input", {
    id: "stack-name",
    list: "stack-names",
    "aria-label": "Name of the stack",
    placeholder: "Name of the stack",
    maxlength: 200,
    spellcheck: "false",
    autocomplete: "off",
    autocapitalize: "off",
    value: state.stack,
    oninput: (event) => setQuery({ stack: typed(event).trim() }),
    onkeydown: (event) => {
      if (event.key !== "Enter") return;
      state.stack = query("stack");
      changed(false);
    },
  });
  const known = h(
    "datalist",
    { id: "stack-names" },
    view.stacks.map((stack) => h("option", { key: stack }, stack)),
  );
  const promise = "Nothing changes until you confirm the plan. Then all changes apply together, or none does.";
  return h(
    "div",
    { class: "heading" },
    h(
      "div",
      null,
      h(
        "div",
        { class: "row" },
        h("h1", null, "Deploy the stack"),
        h("span", { class: "field" }, icon("stack"), name),
        known,
      ),
      h("ul", { class: "facts" }, h("li", null, promise)),
    ),
    h(
      "div",
      { class: "deploy-flags" },
      // A stack remembers its meaning.
      (!view.exists || state.isCompose) && check("isCompose", "Compose project, as with rswarm up"),
      check("prunes", "Remove services that are not in the file"),
      check("rollsBack", "Roll back if a service fails"),
    ),
  );
}

/**
 * @param {"isCompose" | "prunes" | "rollsBack"} flag
 * @param {string} label
 */
function check(flag, label) {
  const onchange = () => {
    state[flag] = !state[flag];
    changed(false);
  };
  return h("label", { class: "check" }, h("input", { type: "checkbox", checked: state[flag], onchange }), label);
}

function plan() {
  const { dialog, error } = state;
  const entries = dialog?.details?.entries ?? null;
  const counts = Object.entries(FATES).map(([fate, { tone }]) => {
    const count = entries?.filter((entry) => entry.fate === fate).length;
    return count ? badge({ text: `${count} ${fate}`, tone, icon: null }) : null;
  });
  const isWaiting = state.answered !== state.edits;
  const canDeploy = dialog?.refusal === null && !state.isDraft;
  const label = state.isRunning ? "Deploying…" : canDeploy ? dialog.button : "Show the plan";
  const props = {
    class: "button primary push",
    "aria-disabled": !isReady() && !state.isDraft,
    onclick: proceed,
    onkeydown: (/** @type {KeyboardEvent} */ event) => event.repeat && event.key === "Enter" && event.preventDefault(),
  };
  return h(
    "section",
    { class: "card plan", "aria-label": "Plan" },
    h("div", { class: "card-head" }, h("h2", null, "Plan"), h("p", { class: "row push", role: "status" }, counts)),
    h("div", { role: "alert" }, error && notice("fault", error)),
    h(
      "div",
      { class: `plan-body ${isWaiting ? "outdated" : ""}`, "aria-busy": isWaiting },
      isEmpty() ? invitation() : isWaiting && !state.isDraft ? loading() : dialog && content(dialog),
    ),
    !isEmpty() &&
      h(
        "div",
        { class: "card-foot" },
        command(dialog?.command ?? ""),
        h("button", props, canDeploy && icon("deploy"), label),
      ),
  );
}

function invitation() {
  const text = "Paste or upload a compose file. You see what would change before anything does.";
  const button = h("button", { class: "button primary", onclick: choose }, icon("deploy"), "Upload files…");
  return blank({ icon: "deploy", tone: "accent", title: "No compose file yet", text }, button);
}

/**
 * @param {Dialog<Details>} dialog
 * @returns {Child}
 */
function content({ details, refusal, is_incomplete }) {
  const remarks = details?.remarks.map(remark);
  if (refusal !== null) {
    const said = is_incomplete
      ? h("p", { class: "soft" }, refusal)
      : h("pre", { class: "refusal fault" }, h("samp", null, refusal));
    const onclick = () => {
      state.opened = details?.newer ?? "";
      changed(false);
    };
    const compare =
      details?.newer && h("p", null, h("button", { class: "button", onclick }, "Compare my text with the stack"));
    const field = details?.is_refused && consent();
    return [remarks, h("div", { class: "card-body column", role: "status" }, said, compare, field)];
  }
  const same = blank({
    icon: "check",
    tone: "ok",
    title: "Nothing would change",
    text: "The stack matches these files.",
  });
  return [remarks, details?.entries?.length ? details.entries.map(change) : same];
}

/** The field for the values of `--accept-data`. */
function consent() {
  const input = h("input", {
    placeholder: "Paths in the container, separated by commas",
    spellcheck: "false",
    autocomplete: "off",
    value: state.accepted,
    oninput: (event) => {
      state.accepted = typed(event);
    },
    onkeydown: (event) => event.key === "Enter" && changed(false),
  });
  const label = "If the refusal names --accept-data: start with other data at";
  return h("label", { class: "column" }, label, h("span", { class: "field" }, input));
}

/** @param {Remark} remark */
function remark({ tone, place, text }) {
  if (!place) return notice(tone, text);
  const [where, onclick] = [`${place.file}, line ${place.line}, column ${place.column}`, opener(place)];
  return notice(tone, onclick ? h("button", { class: "link", onclick }, where) : h("b", null, where), ": ", text);
}
