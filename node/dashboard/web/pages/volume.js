import { actionButton } from "../actions.js";
import { h } from "../dom.js";
import { query, setQuery } from "../router.js";
import { ago } from "../time.js";
import { badge, blank, card, command, heading, later, linkButton, notice, rich, table, tile, typed } from "../ui.js";
import { menu } from "./menu.js";
import { progressBar } from "./volumes.js";

/** @import { Icon } from "../../types/frame.ts" */
/** @import { Backup, Place, Verb, View, Volume } from "../../types/volume.ts" */

/** @type {Record<Verb, {label: string, icon: Icon}>} */
const BUTTONS = {
  move: { label: "Move…", icon: "arrow" },
  cancel: { label: "Cancel…", icon: "close" },
  backup: { label: "Back up now…", icon: "download" },
  restore: { label: "Restore…", icon: "undo" },
  remove: { label: "Remove…", icon: "trash" },
};
const DATE = new Intl.DateTimeFormat("en", { dateStyle: "medium", timeStyle: "short", hourCycle: "h23" });

/** @type {import("../routes.js").Page<View>} */
export const page = {
  title: (view) => view.name,
  parents: () => [{ text: "Volumes", href: "/volumes" }],
  draw: ({ name, volume }) => {
    const actions = [
      linkButton(`/audit?object=${encodeURIComponent(name)}`, "Audit log", "history"),
      volume.value?.actions.map((verb) => actionButton({ action: `volume.${verb}`, object: name, ...BUTTONS[verb] })),
    ];
    return [
      heading(name, { badge: volume.value?.state, facts: volume.value?.facts, actions }),
      later(volume, (volume) => content(name, volume)),
    ];
  },
};

/**
 * @param {string} name
 * @param {Volume} volume
 */
function content(name, volume) {
  const { notices, progress, copies, settings } = volume;
  const work = progress && [h("p", null, progress.text), progressBar(progress.percent)];
  const places = copies.map((one) => place(name, one));
  const pairs = settings.map(([key, value]) =>
    h("div", { key }, h("dt", null, key), h("dd", null, h("code", null, value))),
  );
  const none = (/** @type {string} */ text) => h("p", { class: "card-body soft" }, text);
  return [
    work && card("In progress", null, h("div", { class: "card-body column volume-work" }, work)),
    notices.length > 0 &&
      h(
        "div",
        { class: "card", key: "notices" },
        notices.map(({ tone, text }) => notice(tone, text)),
      ),
    h(
      "div",
      { class: "split" },
      h(
        "div",
        { class: "column" },
        card("Copies", null, places.length > 0 ? h("ul", { class: "list" }, places) : none("No node has data.")),
        backups(name, volume),
      ),
      h(
        "div",
        { class: "column" },
        card(
          "Settings",
          null,
          pairs.length > 0 ? h("dl", { class: "pairs volume-settings" }, pairs) : none("The defaults apply."),
        ),
      ),
    ),
  ];
}

/**
 * @param {string} name
 * @param {Place} place
 */
function place(name, { node, badge: role, note, kept }) {
  const request = { object: name, values: { kept } };
  return h(
    "li",
    { key: kept ?? undefined },
    tile("volume", role.tone),
    h(
      "div",
      null,
      h("p", { class: "row" }, h("b", null, rich(node)), badge(role)),
      h("p", { class: "soft small" }, rich(note)),
    ),
    kept &&
      menu("Restore or remove this kept copy", [
        { label: "Restore…", icon: "undo", action: "volume.restore", ...request },
        { label: "Remove…", icon: "trash", action: "volume.remove-copy", ...request },
      ]),
  );
}

/**
 * @param {string} name
 * @param {Volume} volume
 */
function backups(name, volume) {
  if (volume.backup_command) {
    const text = "An admin can turn them on, with one of the cluster's backup targets:";
    const off = blank(
      { icon: "history", tone: "neutral", title: "Backups are off", text },
      command(volume.backup_command),
    );
    return card("Backups", null, off);
  }
  const restore = (/** @type {Backup} */ { id, at, short_id }) => {
    const request = { action: "volume.restore", object: name, values: { at, snapshot: id } };
    const button = { ...request, label: "Restore…", spoken: `Restore the backup ${short_id}`, class: "quiet" };
    return volume.actions.includes("restore") && actionButton(button);
  };
  /** @type {Parameters<typeof table<Backup>>[1]} */
  const columns = [
    {
      title: "Time",
      cell: (row) => [DATE.format(row.at), " ", h("span", { class: "faint small wide-only" }, ago(row.at))],
    },
    { title: "ID", class: "wide-only", cell: (row) => h("code", null, row.short_id) },
    { title: "Size", class: "end", cell: (row) => row.size },
    { title: "Actions", class: "menu", cell: restore },
  ];
  const soft = (/** @type {string} */ text) => h("p", { class: "card-body soft" }, text);
  const until = query("until");
  const day = h("input", {
    type: "date",
    "aria-label": "Backups up to this day",
    value: query("day"),
    onchange: (event) =>
      setQuery({ day: typed(event), until: typed(event) && String(Date.parse(`${typed(event)}T23:59:59.999`)) }),
  });
  return card(
    "Backups",
    [
      h("span", { class: `toned small push ${volume.backup_tone}` }, `Last backup: ${volume.last_backup}`),
      volume.backups && h("label", { class: "field" }, day),
    ],
    volume.backups
      ? later(volume.backups, (rows) =>
          table(rows, columns, soft(until ? "No backup is that old." : "The target has no backup of this volume yet.")),
        )
      : soft("Only admins can list and restore backups."),
  );
}
