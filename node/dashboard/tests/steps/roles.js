// What viewers and deployers see and may do. cluster-tests/lab/tests/netns/teams does the same for the two other clients.

import assert from "node:assert/strict";
import { PLANTED } from "../cluster.js";
import { BUSYBOX, on, rswarm, running, serve, until } from "../lab.js";
import { allActions, allPages } from "../source.js";
import { repository } from "./daily.js";
import { type } from "./streams.js";

/** @import { Outcome } from "../../types/frame.ts" */
/** @import { Tab } from "../tab.js" */
/** @typedef {[object: string | (() => Promise<string>), values?: Record<string, unknown>]} Target */

/** A refusal for another reason would pass even if the role were not checked. */
const DENIED =
  /only admins|needs? (the|a) role|not a deployer|not found|nothing found|no longer exists|is no secret|invalid stack/;

/**
 * Runs `work` in a dashboard that has a new token with this role.
 * @param {Tab} tab
 * @param {string} name
 * @param {string} role
 * @param {() => Promise<void>} work
 */
async function as(tab, name, role, work) {
  const server = await serve(await rswarm(`token create --role ${role} ${name}`));
  try {
    await tab.page.goto("about:blank");
    tab.received = "";
    await tab.enter(server);
    await tab.shows(name, "#sidebar");
    await work();
  } finally {
    await tab.page.goto("about:blank");
    await server.stop();
  }
}

/**
 * Opens every page, and returns the labels of the buttons that open a dialog.
 * @param {Tab} tab
 */
async function tour(tab) {
  const objects = ["/services/shop_web", "/services/shop_db", "/stacks/shop", "/nodes/m1", "/volumes/shop_data"];
  const filters = ["/secrets?q=shop_settings", "/secrets?q=shop_password", "/logs?stack=shop", "/access?stack=shop"];
  const buttons = new Set();
  for (const path of [...allPages().filter((page) => !page.endsWith("*")), ...objects, ...filters]) {
    await tab.go(path);
    for (const label of await tab.page.locator("main button").allTextContents()) buttons.add(label);
  }
  return [...buttons].filter((label) => label.endsWith("…"));
}

/** @param {Tab} tab */
async function viewer(tab) {
  await tour(tab);
  assert(tab.received.includes(PLANTED[0] ?? ""), "the tour must pass the password, which an admin gets");
  await as(tab, "watcher", "viewer", async () => {
    assert.deepEqual(await tour(tab), []);
    await tab.go("/deploy");
    await tab.look("viewer-deploy");
    await tab.go("/terminal?service=shop_web", /deployer/);
    assert.equal(await tab.page.locator(".screen").count(), 0);
    assert(tab.received.includes("DATABASE_PASSWORD"));
    for (const value of PLANTED) assert(!tab.received.includes(value), "a viewer got the password");
  });
}

/** @param {Tab} tab */
async function deployer(tab) {
  await rswarm("stack allow --image busybox odd");
  await as(tab, "author", "deployer:odd", async () => {
    await tour(tab);
    for (const value of [...PLANTED, "mail_relay", "shop_search"])
      assert(!tab.received.includes(value), `the deployer of another stack got ${value}`);
    await tab.go("/", "odd_sick");
    await tab.look("deployer-overview");
    await tab.go("/terminal?service=odd_talker", "/ #");
    await type(tab, "echo $((6 * 7))", "42");
    tab.expected = /status of 401|WebSocket connection/;
    await rswarm("token rm author");
    await tab.page.locator(".screen textarea:not([readonly])").waitFor({ state: "detached" });
    await tab.look("token-removed");
    const [task] = await running("odd_talker", 1);
    const processes = () => on("w1", `rswarm top odd_talker.1.${task?.id}`);
    await until("the shell has ended", async () => !/\bsh$/m.test(await processes()));
  });
}

/**
 * Returns a valid request for each action, in an order in which a deployer of the stack can perform them.
 * @param {string} stack
 * @returns {Record<string, Target>}
 */
function requests(stack) {
  const id = (/** @type {string} */ kind, /** @type {string} */ name) => () =>
    rswarm(`${kind} inspect --format '{{.ID}}' ${stack}_${name}`);
  const user = { name: "eve", password: "correct horse", repeated: "correct horse", role: "admin" };
  const app = `${stack}_app`;
  /** @type {(group: string, verbs: string, target: Target) => Record<string, Target>} */
  const alike = (group, verbs, target) => Object.fromEntries(verbs.split(" ").map((v) => [`${group}.${v}`, target]));
  return {
    "doctor.run": [""],
    "domain.retry": ["shop.test"],
    ...alike("access", "create-user set-password remove-user create-token", ["eve", user]),
    ...alike("access", "grant revoke", ["token:ops", { role: "admin" }]),
    ...alike("access", "allow disallow", [stack, { kind: "managers" }]),
    "access.remove-token": ["ops"],
    ...alike("alert", "set test", ["", { secret: "shop_password" }]),
    ...alike("node", "drain pause activate promote demote labels remove", ["w1", { labels: "a=b" }]),
    ...alike("volume", "move cancel backup restore remove remove-copy", ["shop_data", { name: "shop_data" }]),
    ...alike("host", "join login prune start stop remove", ["w1", { container: "box" }]),
    "network.create": ["", { name: "new", stack }],
    "network.remove": [id("network", "old")],
    "payload.create": ["config", { name: "new", stack, content: "text" }],
    "payload.update": [id("config", "old"), { content: "other text" }],
    "payload.remove": [id("config", "old")],
    "service.share": [app, { percent: 20 }],
    "service.promote": [app],
    "service.rollback": [app],
    "service.scale": [app, { replicas: 2 }],
    "service.restart": [app],
    "service.remove": [app],
    "stack.deploy": [stack, { compose: ["a.yml"], files: [["a.yml", btoa(compose("other"))]] }],
    "stack.image": [stack, { service: "other", image: BUSYBOX }],
    "stack.variable": [stack, { name: "PASSWORD", value: "new" }],
    "stack.pull": [stack, { image: BUSYBOX }],
    "stack.rollback": [stack, { to: 1 }],
    ...alike("stack", "backup restore", [stack]),
    "stack.stop": [stack],
    "stack.start": [stack],
    "stack.sync": [stack],
    "stack.unfollow": [stack],
    "stack.follow": [stack, { url: "git://127.0.0.1/none.git" }],
    "stack.remove": [stack],
  };
}

/** @param {string} service */
function compose(service) {
  const environment = { PASSWORD: PLANTED[0] };
  const deploy = { placement: { constraints: ["node.role==worker"] } };
  return JSON.stringify({ services: { [service]: { image: BUSYBOX, command: "sleep 1000000", environment, deploy } } });
}

/**
 * Sends a request with the tab's secret, as a page could whose user has removed its checks.
 * @param {Tab} tab
 * @param {string} path
 * @param {object} data
 * @returns {Promise<Outcome>}
 */
function post(tab, path, data) {
  const send = async (/** @type {{ path: string, body: string }} */ { path, body }) => {
    const headers = { "content-type": "application/json", "rswarm-secret": localStorage.secret };
    const response = await fetch(path, { method: "POST", headers, body });
    if (!response.ok) throw new Error(`${path} answers with status ${response.status}`);
    return response.json();
  };
  return tab.page.evaluate(send, { path, body: JSON.stringify(data) });
}

/**
 * Tries every action with every role but admin, whose token performs them in the other steps.
 * @param {Tab} tab
 */
async function matrix(tab) {
  const [label, all] = ["--label com.docker.stack.namespace=team", requests("team")];
  assert.deepEqual(Object.keys(all).sort(), allActions().sort());
  await rswarm("stack allow --image busybox --domain team.test team");
  await rswarm(`stack deploy --git ${await repository(9419, compose("app"))} team`);
  await rswarm(`network create --driver overlay ${label} team_old`);
  await rswarm(`config create ${label} team_old -`, "text");
  await running("team_app", 1);
  await rswarm(
    "service update --detach --update-canary tasks=1 --env-add COLOUR=green --domain-add team.test:80,tls=off team_app",
  );
  await running("team_app", 2);
  const resolve = async (/** @type {[string, Target]} */ [action, [object, values]]) => ({
    action,
    object: typeof object === "string" ? object : await object(),
    values,
  });
  const resolved = await Promise.all(Object.entries(all).map(resolve));

  // Only the last role changes anything.
  /** @type {[role: string, allowed: RegExp][]} */
  const roles = [
    ["viewer", /^doctor\./],
    ["viewer:team", /^$/],
    ["deployer:other", /^$/],
    ["deployer:team", /^(network|payload|service|stack)\.(?!sync|backup|restore)/],
  ];
  for (const [role, allowed] of roles) {
    await as(tab, role.replace(":", "-"), role, async () => {
      for (const request of resolved) {
        // The server may learn of the previous action's change between the two requests, or only after them.
        const { preview, outcome } = await until(`the preview of ${request.action} is current`, async () => {
          const preview = await post(tab, "/api/preview", request);
          const outcome = await post(tab, "/api/run", { ...request, basis: preview.dialog.basis });
          const isBehind = /since the preview|invalid service "other"|no service to start/.test(
            outcome.error ?? outcome.dialog.refusal ?? "",
          );
          return isBehind ? null : { preview, outcome };
        });
        const refusal = outcome.error ?? outcome.dialog.refusal ?? "";
        const isRight = allowed.test(request.action) ? outcome.done : !outcome.done && DENIED.test(refusal);
        if (!isRight) tab.faults.push(`${role}, ${request.action}: ${refusal || "done"}`);
        const answers = JSON.stringify([preview, outcome]);
        if (role !== "deployer:team" && PLANTED.some((value) => answers.includes(value)))
          tab.faults.push(`${role}, ${request.action}: the answer has the password`);
      }
    });
  }
  assert.doesNotMatch(await rswarm("stack ls"), /team/);
}

export const steps = { viewer, deployer, matrix };
