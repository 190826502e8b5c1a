import { actionButton } from "../actions.js";
import { h } from "../dom.js";
import { logCard, stopLogs } from "../log.js";
import { badge, blank, card, command, filter, heading, linkButton, notice, rich, table, tile } from "../ui.js";

/** @import { Row, View } from "../../types/domains.ts" */

/** @type {import("../routes.js").Page<View>} */
export const page = {
  title: () => "Domains",
  leave: stopLogs,
  draw: (view) => {
    if (!view.log) stopLogs();
    const problems = view.problems.map((text) => notice("fault", text));
    const list = table(
      view.domains,
      [
        { title: "Domain", cell: name },
        { title: "State", class: "wide-only", cell: state },
        {
          title: "Certificate",
          class: "wide-only",
          cell: (row) => h("span", { class: "soft" }, rich(row.certificate)),
        },
        { title: "Actions", class: "menu", cell: buttons },
      ],
      noDomains(),
    );
    return [
      heading("Domains", { facts: view.facts }),
      problems.length > 0 && h("div", { class: "edge card" }, problems),
      card("Routes and certificates", h("div", { class: "row push" }, filter("Search domains")), list),
      view.log &&
        h("section", { key: "log" }, h("div", { class: "heading" }, h("h2", null, view.log_title)), logCard(view.log)),
    ];
  },
};

export function noDomains() {
  const text = "Give a service a domain, and the cluster gets its certificate:";
  const line = command("rswarm service update --domain-add NAME SERVICE");
  return blank({ icon: "domain", tone: "neutral", title: "No domains", text }, line);
}

/** @param {Row} row */
function name(row) {
  const words = [h("a", { href: row.href }, h("b", null, row.name)), h("small", null, rich(row.service))];
  const narrow = h("div", { class: "narrow-only" }, state(row), h("p", { class: "soft small" }, rich(row.certificate)));
  return h("div", { class: "who" }, tile("domain"), h("div", null, words, narrow));
}

/** @param {Row} row */
function state(row) {
  return [badge(row.state), row.notes.map((note) => h("p", { class: "domain-note soft small" }, rich(note)))];
}

/** @param {Row} row */
function buttons({ host, can_retry }) {
  const retry = { action: "domain.retry", object: host, label: "Retry…", spoken: `Retry ${host}`, class: "quiet" };
  const log = host && linkButton(`/logs?${new URLSearchParams({ domain: host })}`, "Access log", "logs", "quiet");
  return h("div", { class: "row-buttons" }, can_retry && actionButton({ ...retry, icon: "refresh" }), log);
}
