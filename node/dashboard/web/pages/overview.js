import { actionButton } from "../actions.js";
import { sparklines } from "../chart.js";
import { h } from "../dom.js";
import { query, withQuery } from "../router.js";
import { ago } from "../time.js";
import { badge, blank, card, command, heading, later, linkButton, notice, rich, tile } from "../ui.js";
import { noDomains } from "./domains.js";
import { clusterMap } from "./map.js";
import { problemList } from "./problems.js";

/** @import { Change, View } from "../../types/overview.ts" */

/** @type {import("../routes.js").Page<View>} */
export const page = {
  title: () => "Overview",
  draw: (view) => {
    const actions = [
      view.can_examine && actionButton({ action: "doctor.run", label: "Run doctor", icon: "pulse" }),
      view.can_deploy && linkButton("/deploy", "Deploy", "deploy", "primary"),
    ];
    const unchecked = view.unchecked.map((text) => notice("warning", text));
    const audit = h("a", { class: "link small push", href: "/audit" }, "Audit log");
    return [
      heading(view.title, { facts: view.facts, actions }),
      problemList(view.problems),
      view.more_problems > 0 && more(view.more_problems),
      unchecked.length > 0 && h("div", { class: "unchecked card" }, unchecked),
      !view.has_services && noServices(view.can_deploy),
      sparklines(view.load),
      clusterMap(view.map),
      h("div", { class: "split" }, card("Recent changes", audit, later(view.changes, changes)), domains(view)),
    ];
  },
};

/** @param {number} count */
function more(count) {
  const text = `${count.toLocaleString("en")} more ${count === 1 ? "problem" : "problems"}`;
  const link = h("a", { class: "link", href: withQuery({ problems: "all" }) }, `Show ${text}`);
  return h("p", { class: "more soft" }, query("problems") === "all" ? `And ${text}` : link);
}

/** @param {boolean} canDeploy */
function noServices(canDeploy) {
  const text = canDeploy ? "Deploy a compose file here, or run:" : "No service belongs to a stack that you can see.";
  const why = blank(
    { icon: "deploy", tone: "accent", title: "No services yet", text },
    canDeploy && [command("rswarm stack deploy -c FILE STACK"), linkButton("/deploy", "Deploy a compose file")],
  );
  return h("div", { class: "first card" }, why);
}

/** @param {Change[]} all */
function changes(all) {
  const rows = all.map(({ id, icon, text, fields, at, href }) => {
    const words = h(
      "div",
      null,
      h("p", null, h("a", { href }, rich(text))),
      fields && h("p", { class: "faint small" }, fields),
    );
    return h("li", { key: id }, tile(icon), words, ago(at));
  });
  const text = "Deploys and other changes appear here with their author.";
  return rows.length > 0
    ? h("ol", { class: "list round" }, rows)
    : blank({ icon: "history", tone: "neutral", title: "No changes yet", text });
}

/** @param {View} view */
function domains({ domains, domains_total, served_by }) {
  const rows = domains.map(({ id, name, href, service, certificate, state }) => {
    const note = h("p", { class: "faint small" }, rich(service), certificate.length > 0 && " · ", rich(certificate));
    return h(
      "li",
      { key: id },
      tile("domain"),
      h("div", null, h("p", null, h("a", { href }, h("b", null, name))), note),
      badge(state),
    );
  });
  if (rows.length === 0) return card("Domains", null, noDomains());
  const all = h("a", { class: "link small", href: "/domains" }, `All ${domains_total.toLocaleString("en")}`);
  const head = [h("span", { class: "faint small push" }, served_by), domains_total > rows.length && all];
  return card("Domains", head, h("ul", { class: "list round" }, rows));
}
