import { actionButton } from "../actions.js";
import { h } from "../dom.js";
import { query, withQuery } from "../router.js";
import { ago } from "../time.js";
import { blank, choices, command, filter, heading, icon, later, notice, rich, table } from "../ui.js";

/** @import { Details, Row, View } from "../../types/secrets.ts" */

/** @type {import("../routes.js").Page<View>} */
export const page = {
  title: () => "Secrets and configs",
  draw: (view) => {
    const actions = view.can_create && [
      actionButton({ action: "payload.create", object: "config", label: "New config…", icon: "file" }),
      actionButton({
        action: "payload.create",
        object: "secret",
        label: "New secret…",
        icon: "plus",
        class: "primary",
      }),
    ];
    const kinds = choices("Kind", "kind", [
      ["", "All"],
      ["secret", "Secrets"],
      ["config", "Configs"],
    ]);
    const list = h(
      "section",
      { class: "card", key: "list", "aria-label": "All secrets and configs" },
      h("div", { class: "card-head" }, filter("Filter by name or service"), kinds),
      table(view.rows, columns(view.shown), nothing()),
    );
    const text = ["Services get them as files. The API never returns the value of a secret."];
    return [
      heading("Secrets and configs", { facts: [{ icon: "lock", text }], actions }),
      h("div", { class: `payloads ${view.shown ? "split" : ""}` }, list, view.shown && details(view.shown)),
    ];
  },
};

/**
 * @param {Details | null} shown
 * @returns {Parameters<typeof table<Row>>[1]}
 */
function columns(shown) {
  const name = (/** @type {Row} */ row) => {
    const href = withQuery({ show: row.id, page: query("page") });
    const link = h("a", { href, "aria-current": row.id === shown?.id ? "true" : null }, h("b", null, row.name));
    const note = h("small", null, `${row.kind === "secret" ? "Secret" : "Config"}, version ${row.version}`);
    const tile = h("span", { class: "tile neutral" }, icon(row.kind === "secret" ? "lock" : "file"));
    return h("div", { class: "who" }, tile, h("p", null, link, note));
  };
  return [
    { title: "Name", cell: name },
    { title: "Used by", class: "soft", cell: (row) => rich(row.users) },
    { title: "Changed", class: "end faint small wide-only", cell: (row) => ago(row.changed_at) },
  ];
}

function nothing() {
  const title = `No ${query("kind") === "secret" ? "secrets" : query("kind") === "config" ? "configs" : "secrets or configs"} yet`;
  return blank({ icon: "lock", tone: "neutral", title, text: "Create one here, or in the compose file of a stack." });
}

/** @param {Details} shown */
function details({ id, name, kind, version, can_change, pairs, content, command: line }) {
  const buttons = can_change && [
    actionButton({ action: "payload.update", object: id, values: { version }, label: "Update…", icon: "edit" }),
    actionButton({ action: "payload.remove", object: id, label: "Remove…", icon: "trash" }),
  ];
  // The card follows a long table, so a link to it also moves the focus. Typing a name in the filter must not.
  const ref = (/** @type {Element} */ card) => query("show") === id && card instanceof HTMLElement && card.focus();
  const rows = pairs.map(([title, text]) => h("div", null, h("dt", null, title), h("dd", null, rich(text))));
  return h(
    "section",
    { class: "card payload", key: id, tabindex: -1, "aria-label": `The ${kind} ${name}`, ref },
    h("div", { class: "card-head" }, h("h2", null, name), h("span", { class: "row push" }, buttons)),
    h("dl", { class: "pairs" }, rows),
    later(content, ({ text, note }) => [
      text && h("pre", { tabindex: 0, role: "group", "aria-label": "Content" }, text),
      note && notice(kind === "secret" ? "accent" : "neutral", note),
    ]),
    h("div", { class: "card-foot" }, command(line)),
  );
}
