// Steps that read pages.

import assert from "node:assert/strict";
import { HOSTILE, SLEEP } from "../cluster.js";
import { lab, on, prints, rswarm, serve, until } from "../lab.js";

/** @import { Tab } from "../tab.js" */

/** @param {Tab} tab */
export async function empty(tab) {
  const pages = {
    "/": "No services yet",
    "/services": "No services yet",
    "/domains": "No domains",
    "/volumes": "No volumes yet",
    "/secrets": "No secrets or configs yet",
    "/deploy": "No compose file yet",
    "/logs": "There are no services yet",
    "/terminal": "No task is running",
    "/access": "No stacks yet",
  };
  for (const [path, text] of Object.entries(pages)) {
    await tab.go(path, text);
    await tab.look(`empty-${path.slice(1) || "overview"}`);
  }
}

/** @param {Tab} tab */
async function pages(tab) {
  await on("m1", "for n in 1 2 3; do curl -fsk --resolve shop.test:443:10.99.0.1 https://shop.test/; done");
  /** @type {[name: string, path: string, ...texts: (string | RegExp)[]][]} */
  const all = [
    ["overview", "/", /problems need attention/, "shop.test", "Updated the volume", "w2"],
    ["services", "/services", "shop_web", "3/3"],
    ["service", "/services/shop_web", "shop_web.3", "shop.test", "Revisions"],
    ["stack", "/stacks/shop", "shop_db", "History", "shop_password"],
    ["nodes", "/nodes", "Leader", "10.99.0.2"],
    ["node", "/nodes/w1", "odd_talker.1", "zone"],
    ["domains", "/domains", "shop.test", "Serving"],
    ["networks", "/networks?q=shop_default", "Members of shop_default", "shop_web.1"],
    ["volumes", "/volumes", "shop_data"],
    ["volume", "/volumes/shop_data", "Copies", "m1"],
    ["secrets", "/secrets?q=shop_settings", "shop_web", "password ="],
    ["logs-list", "/logs", "odd_talker"],
    ["access-log", "/logs?domain=shop.test", /GET.*200|200.*GET/],
    ["access", "/access?stack=shop", "*.shop.test"],
    ["audit", "/audit", "Deployed the stack"],
    ["missing", "/services/nothing", /no .*service|not found/i],
  ];
  for (const [name, path, ...texts] of all) {
    await tab.go(path, ...texts).catch((error) => tab.faults.push(`${error} (${error.cause})`));
    await tab.look(name);
  }
  await tab.go("/nothing", "There is no such page");
}

/**
 * The overview names each problem, and one click leads to its cause.
 * @param {Tab} tab
 */
async function causes(tab) {
  const follow = (/** @type {string} */ name) => tab.page.locator(".problem", { hasText: name }).locator("a.button");
  await follow("shop_search").first().click();
  await tab.shows(/memory[\s\S]*w1[\s\S]*What would help/, "#why");
  await tab.look("service-waiting");

  await tab.go("/", /mail_relay[\s\S]*Connection refused/);
  await tab.go("/services/mail_relay");
  await tab.shows("Connection refused", "#why");
  await tab.look("service-failing");

  await tab.go("/");
  await tab.act("doctor", "Run doctor");
  await tab.shows(/Examined/);
}

/** @param {Tab} tab */
async function charts(tab) {
  await tab.go("/nodes/m1", /Memory\s+[\d.]+[MG]iB/);
  const plot = tab.page.getByRole("slider", { name: "Memory" });
  const steps = Number(await plot.getAttribute("aria-valuemax"));
  assert(steps < 300, "the chart of a new cluster must not span the whole hour");
  await plot.press("Home");
  await tab.shows(/Memory\s+\S+ at \d\d:\d\d:\d\d/, "figcaption");
  await tab.page.getByText("24 hours").click();
  await plot.hover();
  await tab.shows(/Memory\s+\S+ at \d\d:\d\d$/m, "figcaption");
}

/** @param {Tab} tab */
async function filters(tab) {
  const { page } = tab;
  const rows = (/** @type {string[]} */ ...names) =>
    until(`the table has only ${names}`, async () => {
      assert.deepEqual(await page.locator("tbody th b").allInnerTexts(), names);
      return true;
    });
  await tab.go("/services");
  await page.getByRole("searchbox").fill("shop_");
  await rows("shop_db", "shop_search", "shop_web");
  await page.getByText("With problems").click();
  await rows("shop_search");
  await page.reload();
  await rows("shop_search");
  await page.getByRole("searchbox").fill("nothing");
  await tab.shows("No matches");

  await tab.click("Nodes 3");
  await tab.shows("Leader");
  await page.goBack();
  await tab.shows("No matches");
}

/** @param {Tab} tab */
async function themes(tab) {
  const { page } = tab;
  const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
  const light = await background();
  await page.emulateMedia({ colorScheme: "dark" });
  const dark = await background();
  assert.notEqual(dark, light);
  await tab.click("Theme: system");
  await until("the user's choice overrides the system's", async () => (await background()) === light);
  await page.emulateMedia({ colorScheme: "light" });
  await tab.click("Theme: light");
  await page.reload();
  await until("the choice outlives a reload", async () => (await background()) === dark);

  await page.setViewportSize({ width: 320, height: 640 });
  await tab.click("Menu");
  await tab.click("Volumes");
  await tab.shows("shop_data");
  await page.locator("#sidebar").waitFor({ state: "hidden" });
}

/** @param {Tab} tab */
async function keyboard(tab) {
  const { page } = tab;
  const { keyboard } = page;
  const focus = () =>
    page.evaluate(() => {
      const element = /** @type {HTMLElement} */ (document.activeElement);
      return element.ariaLabel ?? (element.matches("main, body") ? element.localName : element.textContent.trim());
    });
  const focuses = (/** @type {string} */ name) => until(`${name} has the focus`, async () => (await focus()) === name);
  const tabTo = async (/** @type {string} */ name) => {
    for (let count = 0; (await focus()) !== name; count++) {
      assert(count < 100, `the Tab key does not reach ${name}`);
      await keyboard.press("Tab");
    }
    const ring = await page.evaluate(() => getComputedStyle(document.activeElement ?? document.body).outlineStyle);
    assert.notEqual(ring, "none", `the focus on ${name} is invisible`);
  };
  await rswarm(`service create --name keys --constraint node.hostname==m1 ${SLEEP}`);
  await tab.shows("keys.1");
  await keyboard.press("Tab");
  await focuses("Skip to the content");
  await keyboard.press("Enter");

  await tabTo("m1");
  await keyboard.press("ArrowRight");
  await focuses("Drain m1");
  await rswarm("service scale keys=2");
  await tab.shows("keys.2");
  await focuses("Drain m1");
  await keyboard.press("Enter");
  await tab.shows("keys.2", "dialog[open]");
  await keyboard.press("Escape");
  await focuses("Drain m1");
  await keyboard.press("Tab");
  assert(["w2", "w1"].includes(await focus()), "a node must be one tab stop");

  await keyboard.press("Control+k");
  await tab.dialog.waitFor();
  await keyboard.type("keys");
  await tab.shows(/^keys/, "[role=option][aria-selected=true]");
  await tab.look("palette");
  await keyboard.press("Enter");
  await tab.shows("keys", "h1");
  await focuses("main");
  await tabTo("Scale…");
  await keyboard.press("Enter");
  await tab.dialog.locator("input:focus").waitFor();
  await keyboard.press("ArrowUp");
  await tab.runs(() => keyboard.press("Enter"));
  await focuses("Scale…");
  await prints("service ls --filter name=keys", /3\/3/);
  // This dialog has no field.
  await tab.ask("Restart…");
  await tab.runs(() => keyboard.press("Enter"));
  await rswarm("service rm keys");
}

/**
 * Hosts and most objects cannot have HTML in their names, but groups and labels can. Every tab also watches for elements that came from text.
 * @param {Tab} tab
 */
async function hostile(tab) {
  await tab.go("/services/odd_sick", HOSTILE);
  await tab.go("/services/odd_talker");
  await tab.page.locator(".settings summary").click();
  await tab.shows(HOSTILE, ".settings");
  await tab.look("hostile-service");
  await tab.go("/nodes/w1", HOSTILE);
  await tab.click("Edit labels…");
  assert((await tab.dialog.getByLabel("Labels", { exact: true }).inputValue()).includes(HOSTILE));
  await tab.click("Cancel");
  await tab.go("/secrets?q=odd_page", HOSTILE);
  await tab.go("/access", HOSTILE);
  await tab.go("/audit", HOSTILE);
  for (const start of ["/services?q=", "/services/", "/audit?object=", "/logs?service=", "/terminal?container="])
    await tab.go(start + encodeURIComponent(HOSTILE), HOSTILE.slice(0, 20));
}

/** @param {Tab} tab */
async function restart(tab) {
  await tab.go("/services", "shop_web");
  await lab(["kill", "m1"]);
  try {
    await tab.shows("No connection since");
    await tab.shows("shop_web");
    await tab.look("offline");
  } finally {
    await lab(["start", "m1"]);
  }
  await tab.shows("Live", ".live");
  await until("the manager leads again", () => rswarm(`service create --detach --name after --replicas 0 ${SLEEP}`));
  await tab.shows("after", "tbody");
  await rswarm("service rm after");
  await prints("node ls --format '{{.Status}}'", /^(Ready\s*){3}$/);
}

/** @param {Tab} tab */
async function links(tab) {
  const server = await serve();
  try {
    const link = await server.link();
    await tab.page.goto(link);
    await tab.shows("shop.test");
    assert.equal(tab.page.url(), `${server.origin}/`);
    await tab.page.evaluate(() => localStorage.clear());
    await tab.page.goto("about:blank");
    await tab.page.goto(link);
    await tab.shows("This link has expired");
    await tab.look("expired");
    await tab.enter(server);
    tab.expected = /ERR_CONNECTION_|WebSocket connection/;
  } finally {
    await server.stop();
  }
  await tab.shows("The next attempt is in");
}

/** @param {Tab} tab */
async function loading(tab) {
  // The socket opens, but stays silent.
  await tab.page.routeWebSocket("**/api/socket", () => {});
  await tab.page.reload();
  await tab.shows("Loading…");
  await tab.look("loading");
}

export const steps = { pages, loading, causes, charts, filters, themes, keyboard, hostile, links, restart };
