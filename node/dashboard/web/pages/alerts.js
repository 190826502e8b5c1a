import { actionButton } from "../actions.js";
import { h } from "../dom.js";
import { badge, card, heading, later, notice, rich, tile } from "../ui.js";

/** @import { Child } from "../dom.js" */
/** @import { Alerts } from "../../types/access.ts" */

/** @type {import("../routes.js").Page<Alerts>} */
export const page = { title: () => "Alerts", draw: (view) => [heading("Alerts"), alerts(view)] };

/** @param {Alerts} alerts */
function alerts({ state, target, error, record }) {
  const buttons = [
    record && actionButton({ action: "alert.test", label: "Send a test…", class: "quiet" }),
    actionButton({ action: "alert.set", label: "Set the secret…", class: "quiet" }),
  ];
  const pair = (/** @type {string} */ title, /** @type {Child} */ text) =>
    h("div", null, h("dt", null, title), h("dd", null, text));
  const open =
    record &&
    later(record, ({ open, more }) => {
      const items = open.map(({ id, tone, problem, note }) => {
        const words = h("div", null, h("p", null, problem), h("p", { class: "soft small" }, rich(note)));
        return h("li", { key: id }, tile(tone === "fault" ? "fault" : "warning", tone), words);
      });
      const rest = items.length === 0 ? "No alert is open." : more > 0 && `And ${more} more.`;
      return [
        items.length > 0 && h("ul", { class: "list open-alerts", "aria-label": "Open alerts" }, items),
        rest && h("p", { class: "card-foot small" }, rest),
      ];
    });
  return card(
    "Messages",
    [badge(state), h("span", { class: "row push" }, buttons)],
    error && notice("warning", error),
    h(
      "dl",
      { class: "pairs" },
      pair("Sent to", rich(target)),
      record?.value && pair("Last message", rich(record.value.delivered)),
    ),
    open,
  );
}
