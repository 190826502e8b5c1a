import { actionButton } from "../actions.js";
import { h } from "../dom.js";
import { query, setQuery } from "../router.js";
import {
  badge,
  blank,
  card,
  filter,
  heading,
  icon,
  later,
  linkButton,
  notice,
  pager,
  rich,
  table,
  typed,
} from "../ui.js";
import { entries } from "./audit.js";
import { menu } from "./menu.js";

/** @import { Child } from "../dom.js" */
/** @import { Allowances, Holder, Lists, Session, View } from "../../types/access.ts" */
/** @import { Icon, Rows } from "../../types/frame.ts" */

const COLOURS = { admin: "series-3", deployer: "series-1", viewer: "series-2" };
/** A shorter table needs no search field. */
const UNFILTERED_ROWS = 10;

/** @type {import("../routes.js").Page<View>} */
export const page = {
  title: () => "Access",
  draw: (view) => {
    const own = view.has_password && actionButton({ action: "access.change-password", label: "Change my password…" });
    const ofAdmins = view.is_admin && [
      actionButton({ action: "access.create-user", label: "New user…", icon: "person" }),
      actionButton({ action: "access.create-token", label: "New token…", icon: "key" }),
      actionButton({ action: "access.grant", label: "Grant a role…", icon: "plus", class: "primary" }),
    ];
    const lists = later(view.lists, (lists) =>
      h(
        "div",
        { class: "split access" },
        h("div", { class: "column" }, holders(lists.holders, view.is_admin), view.is_admin && sessions(lists.sessions)),
        h("div", { class: "column" }, allowances(lists, view.is_admin)),
      ),
    );
    return [heading("Access", { facts: view.facts, actions: own ? [own, ofAdmins] : ofAdmins }), lists, recent(view)];
  },
};

/**
 * @param {Icon} name
 * @param {Child} title
 * @param {Child} note
 */
function who(name, title, note) {
  const words = h("p", null, h("b", null, title), h("small", null, note));
  return h("div", { class: "who" }, h("span", { class: "tile round neutral" }, icon(name)), words);
}

/**
 * @param {Rows<Holder>} rows
 * @param {boolean} isAdmin
 */
function holders(rows, isAdmin) {
  const roles = (/** @type {Holder} */ row) => [
    row.roles.map(({ role, scope }) =>
      h("p", null, h("span", { class: `badge ${COLOURS[role]}` }, role), " ", h("span", { class: "scope" }, scope)),
    ),
    badge(row.badge),
  ];
  /** @type {Parameters<typeof table<Holder>>[1]} */
  const columns = [
    { title: "Who", cell: (row) => who(row.icon, row.name, rich(row.note)) },
    { title: "Role", class: "roles", cell: roles },
    { title: "Activity", class: "end faint small wide-only", cell: (row) => rich(row.activity) },
    { title: "Actions", class: "menu", cell: (row) => row.kind && actionsOf(row) },
  ];
  const hasFilter =
    rows.total > UNFILTERED_ROWS || query("q") !== "" || document.activeElement?.closest(".holders .field");
  return h(
    "section",
    { class: "card holders", "aria-label": "Who has access" },
    hasFilter && h("div", { class: "card-head" }, filter("Filter by name, role or stack")),
    table(rows, isAdmin ? columns : columns.slice(0, 2), null),
    !isAdmin && h("p", { class: "card-foot small" }, "Only admins see and change who else has access."),
  );
}

/** @param {Holder} holder */
function actionsOf({ id, kind, name, roles }) {
  const isUser = kind === "user";
  return menu(`Change or remove ${name}`, [
    { label: "Grant a role…", icon: "plus", action: "access.grant", object: id },
    roles.length > 0 && { label: "Revoke roles…", icon: "close", action: "access.revoke", object: id },
    isUser && { label: "Set the password…", icon: "lock", action: "access.set-password", object: name },
    kind !== "group" && {
      label: "Show the audit log",
      icon: "history",
      href: `/audit?caller=${encodeURIComponent(name)}`,
    },
    (isUser || kind === "token") && { label: "Remove…", icon: "trash", action: `access.remove-${kind}`, object: name },
  ]);
}

/** @param {Rows<Session>} rows */
function sessions(rows) {
  const items = rows.rows.map(({ id, name, note, is_own }) => {
    const end = { action: "access.remove-token", object: id, label: "End…", spoken: `End this session of ${name}` };
    const own = is_own && badge({ text: "This session", tone: "accent", icon: null });
    return h("li", { key: id }, who("person", name, rich(note)), own, actionButton({ ...end, class: "quiet" }));
  });
  const none = h("p", { class: "card-body soft" }, query("q") ? "No session matches." : "Nobody is signed in.");
  return card("Sessions", null, items.length > 0 ? h("ul", { class: "list" }, items) : none, pager(rows));
}

/**
 * @param {Lists} lists
 * @param {boolean} isAdmin
 */
function allowances({ stacks, allowances: shown }, isAdmin) {
  const allow =
    isAdmin && actionButton({ action: "access.allow", object: shown?.stack, label: "Allow…", class: "quiet" });
  if (!shown) {
    const text = "Deployers can use only their stack's own objects, until an admin allows more.";
    const empty = blank({ icon: "stack", tone: "neutral", title: "No stacks yet", text });
    return card("What deployers may use", h("span", { class: "row push" }, allow), empty);
  }
  const remove = { action: "access.disallow", object: shown.stack, label: "Remove…", spoken: "Remove allowances" };
  const buttons = [allow, isAdmin && shown.has_any && actionButton({ ...remove, class: "quiet" })];
  return card(
    `What deployers of ${shown.stack} may use`,
    h("span", { class: "row push" }, buttons),
    problems(shown),
    h(
      "dl",
      { class: "pairs" },
      stacks.length > 1 &&
        h("div", { key: "stack" }, h("dt", null, "Stack"), h("dd", null, chooser(stacks, shown.stack))),
      shown.rows.map(({ title, text }) => h("div", { key: title }, h("dt", null, title), h("dd", null, rich(text)))),
    ),
    h("p", { class: "card-foot small" }, "Only admins can use anything else, such as the host's network."),
  );
}

/**
 * @param {string[]} stacks
 * @param {string} value
 */
function chooser(stacks, value) {
  const onchange = (/** @type {Event} */ event) => setQuery({ stack: typed(event) });
  const options = stacks.map((stack) => h("option", { key: stack, value: stack }, stack));
  return h("select", { class: "field", "aria-label": "Stack", value, onchange }, options);
}

/** @param {Allowances} allowances */
function problems({ locked, warnings }) {
  const title = h("b", null, "Only admins can change or enter this stack.\n");
  return [
    locked.length > 0 && notice("fault", title, locked.join("\n")),
    warnings.map((text) => notice("warning", text)),
  ];
}

/** @param {View} view */
function recent(view) {
  const none = h("p", { class: "card-body soft" }, "No entries yet.");
  return card(
    "Audit log",
    h("span", { class: "push" }, linkButton("/audit", "Show all", "history", "quiet")),
    later(view.recent, (all) => (all.length > 0 ? entries(all) : none)),
  );
}
