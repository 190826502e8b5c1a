// Draws the problems of src/pages/problems.rs.

import { h } from "../dom.js";
import { command, icon, rich } from "../ui.js";

/** @import { Problem } from "../../types/overview.ts" */

/**
 * @param {Problem[]} problems
 * @param {string} here The page's own path, to which no problem links.
 */
export function problemList(problems, here = "") {
  const rows = problems.map(({ id, tone, icon: name, title, cause, advice, command: line, link, href }) =>
    h(
      "li",
      { class: `problem ${tone}`, key: id },
      h("span", { class: "tile", role: "img", "aria-label": tone }, icon(name)),
      h(
        "div",
        null,
        h("h2", null, title),
        cause.length > 0 && h("p", { class: "soft" }, rich(cause)),
        (advice || line) &&
          h(
            "details",
            { class: "faint small" },
            h("summary", null, "At the command line"),
            advice && h("p", null, advice),
            command(line),
          ),
      ),
      href !== here && h("a", { class: "button", href }, link, icon("arrow")),
    ),
  );
  return rows.length > 0 && h("ul", { class: "problems card", "aria-label": "Problems" }, rows);
}
