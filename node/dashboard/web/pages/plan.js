// The objects that a deploy changes, for its plan and for a stack's history.

import { h } from "../dom.js";
import { diff, icon } from "../ui.js";

/** @import { Planned } from "../../types/stack.ts" */

export const FATES = /** @type {const} */ ({
  new: { sign: "+", tone: "ok" },
  changed: { sign: "~", tone: "accent" },
  removed: { sign: "−", tone: "fault" },
});

/** @param {Planned} planned */
export function change({ fate, kind, name, effect, changes, warnings, note }) {
  const head = [
    h("span", { class: `sign ${FATES[fate].tone}`, role: "img", "aria-label": fate }, FATES[fate].sign),
    h("span", { class: "object" }, h("span", { class: "faint" }, kind), " ", h("b", null, name)),
    h("span", { class: "effect" }, effect),
  ];
  const key = `${kind} ${name}`;
  if (changes.length + warnings.length === 0 && !note) return h("div", { class: "change closed", key }, head);
  return h(
    "details",
    { class: "change", key, open: kind === "service" || changes.length > 0 },
    h("summary", null, head),
    diff(changes),
    note && h("p", { class: "soft" }, note),
    warnings.map((warning) => h("p", { class: "verdict warning" }, icon("warning"), warning)),
  );
}
