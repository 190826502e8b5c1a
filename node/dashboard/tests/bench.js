// Measures the dashboard for `cargo xtask bench dashboard`, in the format of cluster-tests/src/bin/bench.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { form, SLEEP } from "./cluster.js";
import { BUSYBOX, lab, rswarm, serve } from "./lab.js";
import { launch, Tab } from "./tab.js";

/** @import { Screen } from "../types/frame.ts" */
/** @import { Comb, View } from "../types/overview.ts" */

const ROUNDS = 10;
const WATCH_S = 30;

/** @type {(key: string, unit: string, values: number[]) => void} */
const result = (key, unit, values) => console.log(`result\tdashboard-${key}\trswarm\t${unit}\t${values.join(" ")}`);

/** Returns the kilobytes of all answers that the first overview needs, with its uncompressed view. */
async function firstLoad() {
  await tab.enter(server);
  await tab.shows("Cluster map");
  const files = await tab.page.evaluate(() =>
    performance.getEntries().map((entry) => (entry instanceof PerformanceResourceTiming ? entry.transferSize : 0)),
  );
  return files.reduce((sum, bytes) => sum + bytes, Buffer.byteLength(tab.received)) / 1000;
}

/** Returns the times from the arrival of a view to the end of its frame. The view is a real one with another map. */
async function drawing() {
  const screen = /** @type {Screen} */ (
    await tab.page.evaluate("import('/web/state.js').then((it) => it.state.screen)")
  );
  const { map } = /** @type {View} */ (screen.view);
  /** @type {(_: unknown, index: number) => Comb} */
  const comb = (_, index) => {
    const [name, cells] = [`w${index}`, "r".repeat(46) + (index % 10 ? "rrrr" : "swfh")];
    return { id: name, name, href: `/nodes/${name}`, note: "50", tone: "neutral", cells };
  };
  Object.assign(map, { is_large: true, cards: [], combs: Array.from({ length: 100 }, comb) });
  const large = await Tab.open(browser);
  const message = JSON.stringify({ type: "screen", now: Date.now(), patch: { set: screen } });
  await large.page.routeWebSocket("**/api/socket", (socket) => socket.onMessage(() => socket.send(message)));
  await large.page.addInitScript(() => {
    const { parse } = JSON;
    JSON.parse = (text, reviver) => {
      if (text.startsWith('{"type":"screen"')) performance.mark("data");
      return parse(text, reviver);
    };
    new MutationObserver((_, observer) => {
      if (!document.querySelector(".comb")) return;
      observer.disconnect();
      // The page draws in an animation frame, so a timer runs after its layout and paint.
      setTimeout(() => document.body.setAttribute("data-took", String(performance.measure("draw", "data").duration)));
    }).observe(document, { childList: true, subtree: true });
  });
  const times = [];
  for (let round = 0; round < ROUNDS; round++) {
    await large.page.goto(round === 0 ? await server.link() : server.origin);
    times.push(Number(await large.page.locator("[data-took]").getAttribute("data-took")));
  }
  await large.page.context().close();
  return times;
}

/** Returns the times from the start of a command to its effect on the page. */
async function changes() {
  await rswarm(`service create --detach --name probe --constraint node.labels.none==1 ${SLEEP}`);
  await tab.go("/services?q=probe", "0/1");
  const times = [];
  for (let replicas = 2; replicas < 2 + ROUNDS; replicas++) {
    await sleep(700);
    const start = performance.now();
    await rswarm(`service scale --detach probe=${replicas}`);
    await tab.page.evaluate(async (wanted) => {
      while (!document.querySelector(".task-cells")?.textContent.includes(wanted))
        await new Promise(requestAnimationFrame);
    }, `0/${replicas}`);
    times.push(performance.now() - start);
  }
  return times;
}

/**
 * Returns the percentage of a core that processes use together, while a service changes every three seconds.
 * @param {number[]} pids
 */
async function share(pids) {
  // The kernel counts in hundredths of a second.
  const ticks = () =>
    pids
      .flatMap((pid) => readFileSync(`/proc/${pid}/stat`, "utf8").split(") ")[1]?.split(" ").slice(11, 13) ?? [])
      .reduce((sum, count) => sum + Number(count), 0);
  const [before, start] = [ticks(), performance.now()];
  for (let round = 0; round < WATCH_S / 3; round++)
    await Promise.all([rswarm(`service scale --detach probe=${1 + (round % 2)}`), sleep(3000)]);
  return (1000 * (ticks() - before)) / (performance.now() - start);
}

/** Returns the percentage of a core that ten tabs add. */
async function tabs() {
  const daemon = Number(/^m1 .* pid (\d+)/m.exec(await lab(["status"]))?.[1]);
  assert(daemon && server.pid, "cannot find the processes");
  const paths = ["", "", "", "", "services", "services", "nodes", "stacks/big", "services/big_app1", "audit"];
  await tab.page.goto("about:blank");
  for (const path of paths) {
    const other = new Tab(await tab.page.context().newPage());
    await other.page.goto(`${server.origin}/${path}`);
    await other.shows("Live", ".live");
  }
  const withTabs = await share([daemon, server.pid]);
  await tab.page.context().close();
  await server.stop();
  return withTabs - (await share([daemon]));
}

const [browser] = await Promise.all([launch(), form()]);
const waiting = { image: BUSYBOX, deploy: { replicas: 100, placement: { constraints: ["node.labels.none==1"] } } };
const services = Array.from({ length: 50 }, (_, index) => [`app${index}`, { ...waiting, networks: ["host"] }]);
const stack = { services: Object.fromEntries(services), networks: { host: { external: true } } };
await rswarm("stack deploy --detach -c - big", JSON.stringify(stack));
const [server, tab] = await Promise.all([serve(), Tab.open(browser)]);

result("load", "KB", [await firstLoad()]);
await tab.shows(/of 5,?000 tasks/);
result("draw", "ms", await drawing());
result("change", "ms", await changes());
result("tabs", "%", [await tabs()]);
console.log("note\tdashboard: the cluster has 3 nodes and 5,000 waiting tasks; the map of 100 nodes is generated");
await browser.close();
