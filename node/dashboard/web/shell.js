// Everything around a page: the menu, the breadcrumbs, and the states in which there is no page.

import { actionDialog } from "./actions.js";
import { h } from "./dom.js";
import { signIn } from "./pages/sign-in.js";
import { openPalette, palette } from "./palette.js";
import { route } from "./routes.js";
import { messageOf } from "./socket.js";
import { redraw, state, store, stored } from "./state.js";
import { clock, since } from "./time.js";
import { blank, command, icon, linkButton, loading, toast, toasts } from "./ui.js";

/** @import { Child } from "./dom.js" */
/** @import { Blank, Frame, Icon, Tone } from "../types/frame.ts" */
/** @typedef {{title: string, parents: {text: string, href: string}[], content: Child, isReady: boolean}} Shown */

const THEMES = ["", "light", "dark"];

/** Returns the content of the tab, its title, and whether the page has its data. */
export function shell() {
  if (state.needs) {
    const [title, content] = state.needs === "link" ? ["Link expired", expired()] : ["Sign in", signIn(redraw)];
    const main = h("main", { class: "gate", key: "gate" }, h("h1", { class: "row" }, logo(), "rswarm"), content);
    return { title: `${title} · rswarm`, isReady: false, tab: [main, toasts()] };
  }
  const frame = state.screen?.frame ?? null;
  const shown = page();
  const main = h("main", { id: "content", key: location.pathname, tabindex: -1 }, banners(), shown.content);
  const tab = [
    h("a", { class: "skip button", href: "#content" }, "Skip to the content"),
    h("div", { class: "app" }, sidebar(frame), h("div", { class: "page" }, topbar(frame, shown), main)),
    palette(),
    actionDialog(),
    toasts(),
  ];
  return { title: [shown.title, frame?.cluster, "rswarm"].filter(Boolean).join(" · "), isReady: shown.isReady, tab };
}

/** @returns {Shown} */
function page() {
  const { screen, offline } = state;
  const { page } = route(location.pathname);
  const isCurrent = screen?.url.split("?", 1)[0] === location.pathname;
  if (isCurrent && screen.blank) return empty(screen.blank, linkButton("/", "Open the overview"));
  if (isCurrent && page && screen.view !== null) {
    const view = /** @type {never} */ (screen.view);
    try {
      return { title: page.title(view), parents: page.parents?.(view) ?? [], content: page.draw(view), isReady: true };
    } catch (error) {
      reportError(error);
      const text = `This is a bug in rswarm: ${messageOf(error)}`;
      return empty({ icon: "fault", tone: "fault", title: "This page cannot be drawn", text });
    }
  }
  const reason = offline ? offline.reason || "the connection was closed" : screen?.lost?.reason;
  if (reason) return empty({ icon: "plug", tone: "fault", title: "Cannot reach the cluster", text: reason });
  return { title: "", parents: [], content: [h("h1", { class: "spoken" }, "Loading"), loading()], isReady: false };
}

/**
 * @param {Blank} why
 * @param {Child} [more]
 * @returns {Shown}
 */
function empty(why, more) {
  const content = [h("h1", { class: "spoken" }, why.title), h("div", { class: "card" }, blank(why, more))];
  return { title: why.title, parents: [], content, isReady: true };
}

function expired() {
  const text = "Each link works once. For a new link, press Enter where the dashboard runs, or start it again:";
  const why = blank({ icon: "key", tone: "neutral", title: "This link has expired", text }, command("rswarm ui"));
  return h("div", { class: "card" }, why);
}

function banners() {
  const { screen, offline } = state;
  if (!screen?.frame) return null;
  /** @type {(tone: Tone, name: Icon, title: string, ...text: Child[]) => Child} */
  const banner = (tone, name, title, ...text) =>
    h("p", { class: `card notice ${tone}`, key: "banner" }, icon(name), h("span", null, h("b", null, title), text));
  const lost = offline ?? screen.lost;
  if (lost) {
    const next = offline ? ["The next attempt is in ", since(offline.retryAt), "."] : ["The reason: ", lost.reason];
    const title = `No connection since ${clock(lost.since, true)}.`;
    return banner("warning", "refresh", title, " You see the cluster as it was then. ", next);
  }
  const effect = " Nothing can be changed, and lost tasks are not replaced. Containers keep running. ";
  const why = h("span", { class: "soft" }, `(${screen.frame.no_leader})`);
  return screen.frame.no_leader && banner("fault", "fault", "The cluster has no leader.", effect, why);
}

function logo() {
  return h("img", { class: "brand", src: "/web/logo.svg", alt: "" });
}

/** @param {Frame | null} frame */
function sidebar(frame) {
  const { menu } = route(location.pathname);
  /** @type {(href: string, name: Icon, label: string, more?: Child) => Child} */
  const entry = (href, name, label, more) => {
    const link = h("a", { href, "aria-current": href === menu ? "page" : null }, icon(name), label, more);
    return h("li", { key: href }, link);
  };
  const count = [frame?.problems, h("span", { class: "spoken" }, frame?.problems === 1 ? " problem" : " problems")];
  const problems = frame?.problems ? h("span", { class: `badge ${frame.problems_tone} push` }, count) : null;
  const groups = [
    [
      entry("/", "overview", "Overview", problems),
      entry("/services", "service", "Services", h("small", null, frame?.services)),
      entry("/nodes", "node", "Nodes", h("small", null, frame?.nodes)),
      entry("/domains", "domain", "Domains"),
      entry("/networks", "network", "Networks"),
      entry("/volumes", "volume", "Volumes"),
      entry("/secrets", "lock", "Secrets and configs"),
      frame?.is_admin && entry("/images", "stack", "Images"),
      frame?.is_admin && entry("/containers", "play", "Containers"),
    ],
    [frame?.can_deploy !== false && entry("/deploy", "deploy", "Deploy"), entry("/logs", "logs", "Logs")],
    [
      frame?.is_admin && entry("/alerts", "bolt", "Alerts"),
      entry("/access", "people", "Access"),
      entry("/audit", "history", "Audit log"),
    ],
  ].map((entries) => h("ul", { class: "nav" }, entries));
  const names = (/** @type {string} */ name, /** @type {string} */ note) =>
    h("p", null, h("b", null, name), h("small", null, note));
  const jump = [icon("search"), "Jump to…", h("kbd", { class: "push" }, "Ctrl K")];
  const leave = h("button", { class: "button quiet push", "aria-label": "Sign out", onclick: signOut }, icon("leave"));
  return h(
    "aside",
    { class: "sidebar", id: "sidebar", popover: true, "aria-label": "Cluster" },
    h("div", { class: "identity" }, logo(), names(frame?.cluster ?? "rswarm", frame ? `rswarm ${frame.version}` : "")),
    h("button", { class: "button jump wide-only", onclick: openPalette }, jump),
    h("nav", { "aria-label": "Pages" }, groups),
    h(
      "div",
      { class: "identity" },
      frame && [h("span", { class: "tile round accent" }, icon("person")), names(frame.caller, frame.role)],
      state.hasSession && leave,
    ),
  );
}

/**
 * @param {Frame | null} frame
 * @param {Shown} shown
 */
function topbar(frame, { title, parents }) {
  const links = [{ text: frame?.cluster ?? "rswarm", href: "/" }, ...parents];
  const crumbs = links.map(({ text, href }) => h("li", null, h("a", { href }, text)));
  const [tone, word] = connection(frame);
  const label = `Theme: ${stored("theme") || "system"}`;
  return h(
    "header",
    { class: "topbar" },
    h("button", { class: "button menu", popovertarget: "sidebar", "aria-label": "Menu" }, icon("menu")),
    h("ol", { class: "crumbs" }, crumbs, h("li", null, title)),
    h("p", { class: `live ${tone}`, role: "status" }, word),
    h("button", { class: "button quiet", "aria-label": label, title: label, onclick: nextTheme }, icon("theme")),
    h("button", { class: "button menu", "aria-label": "Jump to", onclick: openPalette }, icon("search")),
  );
}

/** @param {Frame | null} frame */
function connection(frame) {
  if (state.offline || state.screen?.lost) return ["warning", "Offline"];
  if (!frame) return ["neutral", "Connecting"];
  return frame.no_leader ? ["fault", "No leader"] : ["ok", "Live"];
}

export function applyTheme() {
  document.documentElement.setAttribute("data-theme", stored("theme"));
}

function nextTheme() {
  store("theme", THEMES[THEMES.indexOf(stored("theme")) + 1] ?? "");
  applyTheme();
  redraw();
}

async function signOut() {
  try {
    const response = await fetch("/auth/sign-out", { method: "POST", signal: AbortSignal.timeout(30_000) });
    if (!response.ok) throw new Error(await response.text());
    location.assign("/");
  } catch (error) {
    toast(`Cannot sign out: ${messageOf(error)}`, "fault");
  }
}
