import { actionButton } from "../actions.js";
import { charts } from "../chart.js";
import { h } from "../dom.js";
import { ago } from "../time.js";
import { badge, blank, card, heading, later, linkButton, notice } from "../ui.js";
import { change } from "./plan.js";
import { serviceTable } from "./services.js";

/** @import { Deployed, View } from "../../types/stack.ts" */

/** @type {import("../routes.js").Page<View>} */
export const page = {
  title: (view) => view.name,
  parents: () => [{ text: "Services", href: "/services" }],
  draw(view) {
    const actions = [
      linkButton(view.logs, "Logs", "logs"),
      view.can_stop && actionButton({ action: "stack.stop", object: view.name, label: "Stop…", icon: "pause" }),
      view.can_start && actionButton({ action: "stack.start", object: view.name, label: "Start…", icon: "play" }),
      view.can_back_up && [
        actionButton({ action: "stack.backup", object: view.name, label: "Back up…", icon: "download" }),
        actionButton({ action: "stack.restore", object: view.name, label: "Restore…", icon: "undo" }),
      ],
      view.deploy && actionButton({ action: "stack.remove", object: view.name, label: "Remove…", icon: "trash" }),
      view.deploy &&
        view.follow === null && [
          actionButton({ action: "stack.image", object: view.name, label: "Image…", icon: "edit" }),
          actionButton({ action: "stack.variable", object: view.name, label: "Variable…", icon: "edit" }),
          actionButton({ action: "stack.pull", object: view.name, label: "Pull…", icon: "refresh" }),
          actionButton({ action: "stack.follow", object: view.name, label: "Git…", icon: "deploy" }),
        ],
      view.follow !== null && [
        actionButton({ action: "stack.unfollow", object: view.name, label: "Unfollow…", icon: "pause" }),
        actionButton({ action: "stack.sync", object: view.name, label: "Sync…", icon: "refresh" }),
      ],
      view.deploy && linkButton(view.deploy, "Edit…", "deploy", "primary"),
    ];
    const text = "Only its networks, secrets or configs are left.";
    const none = blank({ icon: "service", tone: "neutral", title: "This stack has no services", text });
    const marks = view.history.value?.slice(0, 3).map(({ at, number }) => ({ at, label: `deploy ${number}` }));
    return [
      heading(view.name, { badge: view.badge, facts: view.facts, actions }),
      view.problems.length > 0 &&
        h(
          "div",
          { class: "card" },
          view.problems.map((problem) => notice("warning", problem)),
        ),
      view.follow && card("Messages of the last commit", null, h("pre", { class: "refusal card-body" }, view.follow)),
      card("Services", null, serviceTable(view.services, none)),
      charts(view.load, marks),
      h("div", { class: "split top" }, history(view), objects(view)),
    ];
  },
};

/** @param {View} view */
function history(view) {
  const text = "The history begins with the stack's next deploy.";
  const content = later(view.history, (all) =>
    all.length === 0
      ? blank({ icon: "history", tone: "neutral", title: "No deploys yet", text })
      : h(
          "ol",
          { class: "list versions" },
          all.map((one, index) => deployed(view, one, index === 0)),
        ),
  );
  return card("History", null, content);
}

/**
 * @param {View} view
 * @param {Deployed} deployed
 * @param {boolean} isLatest
 */
function deployed(view, { number, action, summary, author, at, badge: result, reason, services }, isLatest) {
  const words = [
    h("span", { class: "row" }, h("b", null, action), badge(result)),
    h("span", { class: "soft" }, summary || "No service changed"),
    reason && h("span", { class: "toned fault small" }, reason),
    h("span", { class: "faint small" }, author && `${author}, `, ago(at)),
  ];
  const back = { action: "stack.rollback", object: view.name, values: { to: number }, label: "Roll back…" };
  return h(
    "li",
    { key: number },
    h("span", { class: `tile small ${isLatest ? "accent" : "neutral"}` }, h("b", null, number)),
    h("div", null, h("details", null, h("summary", null, words), services.map(change))),
    !isLatest && view.deploy && actionButton({ ...back, icon: "undo", spoken: `Roll back to deploy ${number}` }),
  );
}

/** @param {View} view */
function objects(view) {
  const rows = view.objects.map(({ id, links }) => {
    const all = links.map(({ text, href }) => h("a", { class: "inline", href }, text));
    return h("div", { key: id }, h("dt", null, id), h("dd", { class: "names" }, all));
  });
  const none = h("p", { class: "card-body soft" }, "This stack has no domains, networks, volumes, secrets or configs.");
  return card("Other objects", null, rows.length > 0 ? h("dl", { class: "pairs" }, rows) : none);
}
