// The form with which users sign in at the dashboard's domain, and the page that gives `rswarm sign-in` a token.

import { h, render } from "../dom.js";
import { messageOf, post } from "../socket.js";
import { drawWith, redraw as redrawTab, stored } from "../state.js";
import { copyButton, linkButton, loading, notice, toasts } from "../ui.js";

/** @import { Child } from "../dom.js" */
/** @typedef {{has_passwords: boolean, has_session: boolean, provider: string | null, problem: string}} Options */
/** @typedef {{token: string, user: string, expires_at: number}} Issued */

/** @type {Options | null} */
let options = null;
/** @type {Issued | null} */
let issued = null;
let problem = "";
let hasAsked = false;
let isBusy = false;

/**
 * @param {() => void} redraw
 * @returns {Child}
 */
export function signIn(redraw) {
  if (!hasAsked) attempt(redraw, loadOptions);
  const onsubmit = (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    const fields = new FormData(/** @type {HTMLFormElement} */ (event.target));
    attempt(redraw, async () => {
      await post("/auth/password", { user: String(fields.get("user")).trim(), password: fields.get("password") });
      location.reload();
    });
  };
  return h(
    "form",
    { class: "card card-body column sign-in", key: "form", "aria-labelledby": "sign-in-title", onsubmit },
    h("h2", { id: "sign-in-title" }, `Sign in to ${location.hostname}`),
    failure(),
    options ? methods(options) : isBusy ? loading() : button("Try again", () => attempt(redraw, loadOptions)),
  );
}

/** @param {Options} options */
function methods({ provider, has_passwords }) {
  if (!provider && !has_passwords) {
    const advice = [h("code", null, "rswarm user create --role admin NAME"), " on a manager."];
    return notice("neutral", "This cluster has no users yet. Run ", advice);
  }
  const next = new URLSearchParams({ next: location.pathname + location.search });
  const submit = { class: provider ? "button" : "button primary", type: "submit", "aria-disabled": isBusy };
  return [
    provider && linkButton(`/auth/oidc?${next}`, `Continue with ${provider}`, undefined, "primary"),
    has_passwords && [
      field("User", { name: "user", autocomplete: "username", autocapitalize: "none", spellcheck: "false" }),
      field("Password", { name: "password", type: "password", autocomplete: "current-password" }),
      h("button", submit, isBusy ? "Signing in…" : "Sign in"),
    ],
  ];
}

/**
 * @param {string} label
 * @param {Record<string, string>} props
 */
function field(label, props) {
  return h("label", { key: label }, label, h("span", { class: "field" }, h("input", { required: true, ...props })));
}

/**
 * @param {string} label
 * @param {() => void} onclick
 */
function button(label, onclick) {
  return h("button", { class: "button primary", type: "button", "aria-disabled": isBusy, onclick }, label);
}

function failure() {
  const text = problem.charAt(0).toUpperCase() + problem.slice(1);
  return text && h("div", { key: "problem", role: "alert" }, notice("fault", text));
}

/**
 * Runs one request at a time, and shows its error.
 * @param {() => void} redraw
 * @param {() => Promise<void>} work
 */
async function attempt(redraw, work) {
  if (isBusy) return;
  [hasAsked, isBusy, problem] = [true, true, ""];
  redraw();
  try {
    await work();
  } catch (error) {
    problem = messageOf(error);
  }
  isBusy = false;
  redraw();
}

async function loadOptions() {
  const response = await fetch("/auth/options", { signal: AbortSignal.timeout(70_000) });
  if (!response.ok) throw new Error(await response.text());
  options = /** @type {Options} */ (await response.json());
  problem = options.problem;
}

async function createToken() {
  try {
    issued = /** @type {Issued} */ (await post("/auth/token", {}));
  } catch (error) {
    // The session may have ended, so offer the form.
    if (options) options.has_session = false;
    throw error;
  }
}

function forCommandLine() {
  if (!options?.has_session) return signIn(redrawTab);
  const title = h("h2", null, "Sign in on the command line");
  const card = { class: "card card-body column sign-in", key: "token" };
  if (!issued) {
    const text = ["Create a token for ", h("code", null, "rswarm sign-in"), ". It has all your rights."];
    const create = button("Create a token", () => attempt(redrawTab, createToken));
    return h("section", card, title, h("p", { class: "soft" }, text), create);
  }
  const { token, user, expires_at } = issued;
  const end = new Date(expires_at).toLocaleString("en", { dateStyle: "medium", timeStyle: "short" });
  // The button that had the focus is gone.
  const ref = (/** @type {Element} */ element) => element.querySelector("button")?.focus();
  return h(
    "section",
    card,
    title,
    h("p", { class: "soft", role: "status" }, "Paste this token into your own terminal, and give it to nobody else."),
    h("p", { class: "command secret", ref }, h("code", null, token), copyButton(token, "Copy the token")),
    h("p", { class: "soft" }, "It signs you in as ", h("b", null, user), ` until ${end}.`),
  );
}

// On this path, the document loads only this script.
if (location.pathname === "/auth/cli") {
  document.title = "Sign in · rswarm";
  document.documentElement.setAttribute("data-theme", stored("theme"));
  const logo = h("h1", { class: "row" }, h("img", { class: "brand", src: "/web/logo.svg", alt: "" }), "rswarm");
  const root = document.getElementById("app") ?? document.body;
  drawWith(() => render(root, h("main", { class: "gate" }, logo, forCommandLine()), toasts()));
}
