// A tab of the browser, with the checks that apply to every page.

import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import axe from "axe-core";
import { chromium } from "playwright-core";
import { DEADLINE_MS, until } from "./lab.js";

/** @import { Browser, Locator, Page } from "playwright-core" */
/** @import { Outcome } from "../types/frame.ts" */
/** @import { Server } from "./lab.js" */
/** @typedef {Record<string, string | boolean>} Inputs Texts for fields and states for boxes, by their labels. */

const WIDE = { width: 1440, height: 900 };
const NARROW = { width: 320, height: 640 };

/** The paths that passed `Tab.look`, and the actions that a click has performed. */
export const used = { paths: new Set(), actions: new Set() };

export function launch() {
  const executablePath = fileURLToPath(new URL("chromium.sh", import.meta.url));
  // The browser can resolve no name but the dashboard's domain.
  const names = "--host-resolver-rules=MAP ui.test 10.99.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1";
  return chromium.launch({ executablePath, args: [names, "--no-proxy-server", "--disable-gpu"] });
}

export class Tab {
  /** @type {string[]} Faults that fail the step at its end, so that one does not hide the next. */
  faults = [];
  /** @type {RegExp | null} Messages on the console that the step expects. */
  expected = null;
  /** Everything that the server has sent, except files. */
  received = "";

  /** @param {Browser} browser */
  static async open(browser) {
    const context = await browser.newContext({ viewport: WIDE, ignoreHTTPSErrors: true, reducedMotion: "reduce" });
    context.setDefaultTimeout(DEADLINE_MS);
    const tab = new Tab(await context.newPage());
    await context.addInitScript(() => {
      addEventListener("securitypolicyviolation", (event) => console.error(`CSP: ${event.violatedDirective}`));
      const check = () => document.getElementById("hostile") && console.error("text has become an element");
      new MutationObserver(check).observe(document, { childList: true, subtree: true });
    });
    return tab;
  }

  /** @param {Page} page */
  constructor(page) {
    this.page = page;
    this.dialog = page.locator("dialog[open]");
    page.on("console", (message) => {
      // Chromium's hints for developers are hidden by default.
      if (String(message.type()) === "verbose") return;
      if (!this.expected?.test(message.text())) this.faults.push(`console at ${page.url()}: ${message.text()}`);
    });
    page.on("pageerror", (error) => this.faults.push(`exception at ${page.url()}: ${error.stack}`));
    page.on("websocket", (socket) =>
      socket.on("framereceived", ({ payload }) => {
        this.received += payload;
      }),
    );
  }

  /**
   * Opens a new link of `rswarm ui`.
   * @param {Server} server
   */
  async enter(server) {
    await this.page.goto(await server.link());
    await this.shows("Live", ".live");
  }

  /**
   * Goes to a page like the browser's history does, and waits for its data.
   * @param {string} path
   * @param {(string | RegExp)[]} texts What the page must show.
   */
  async go(path, ...texts) {
    await this.page.evaluate(async (path) => {
      history.pushState(null, "", path);
      dispatchEvent(new PopStateEvent("popstate"));
      await new Promise(requestAnimationFrame);
    }, path);
    await until(`${path} has loaded`, async () => (await this.page.locator("main .loading").count()) === 0);
    for (const text of texts) await this.shows(text);
  }

  /**
   * Waits until a part of the page has this visible text.
   * @param {string | RegExp} wanted
   */
  shows(wanted, selector = "main") {
    return until(`${selector} shows ${wanted}`, async () => {
      const text = (await this.page.locator(selector).allInnerTexts()).join("\n");
      if (typeof wanted === "string" ? text.includes(wanted) : wanted.test(text)) return text;
      throw new Error(`${this.page.url()} shows: ${text.replaceAll(/\s+/g, " ").slice(0, 1500)}`);
    });
  }

  /**
   * Clicks a button or link.
   * @param {string} name
   * @param {Locator} within
   */
  click(name, within = this.page.locator("body")) {
    const options = { name, exact: true };
    return within.getByRole("button", options).or(within.getByRole("link", options)).first().click();
  }

  /**
   * Opens a dialog and fills it in. Returns its text once it can be confirmed.
   * @param {string} button
   * @param {Inputs} inputs
   * @param {Locator} [within] Where the button is.
   */
  async ask(button, inputs = {}, within) {
    await this.click(button, within);
    for (const [label, value] of Object.entries(inputs)) {
      const field = this.dialog.getByLabel(label, { exact: true });
      await (typeof value === "string" ? field.fill(value) : field.setChecked(value));
    }
    await this.page.evaluate(() => new Promise(requestAnimationFrame));
    await this.shows(/./, "dialog[open]:has([aria-disabled=false])").catch(async (cause) => {
      throw new Error(`the dialog cannot be confirmed: ${await this.dialog.allInnerTexts()}`, { cause });
    });
    await this.shows(/rswarm \w/, "dialog[open] .command");
    return this.dialog.innerText();
  }

  /**
   * Does something that runs an action, which must succeed.
   * @param {() => Promise<unknown>} confirm
   */
  async runs(confirm) {
    const [response] = await Promise.all([this.page.waitForResponse("**/api/run"), confirm()]);
    const { done, error, dialog } = /** @type {Outcome} */ (await response.json());
    assert(done, `${dialog.title} ${error ?? dialog.refusal}`);
    used.actions.add(response.request().postDataJSON().action);
    return done;
  }

  /**
   * Checks the open dialog, and confirms it.
   * @param {string} name For the screenshot.
   */
  async confirm(name) {
    await this.#audit(name, "dialog[open]");
    await this.#save(`dialog-${name}`);
    await this.#narrow(`dialog-${name}`);
    const done = await this.runs(() => this.dialog.locator("[aria-disabled=false]").click());
    if (done.secret) return done;
    await this.dialog.waitFor({ state: "detached" });
    await this.shows(done.message, ".toasts");
    await until("the messages cover nothing that stays in view", () =>
      this.page.evaluate(() => {
        const top = document.querySelector(".toasts")?.getBoundingClientRect().top ?? 0;
        const staying = [...document.querySelectorAll(".sidebar, .plan .card-foot")];
        return staying.every((part) => part.getBoundingClientRect().bottom <= top + 1);
      }),
    );
    await this.page.locator(".toast button").evaluateAll((all) => {
      for (const button of all) /** @type {HTMLElement} */ (button).click();
    });
    return done;
  }

  /**
   * Performs an action with its dialog.
   * @param {string} name For the screenshot.
   * @param {string} button
   * @param {Inputs} inputs
   * @param {Locator} [within]
   */
  async act(name, button, inputs = {}, within) {
    await this.ask(button, inputs, within);
    return this.confirm(name);
  }

  /**
   * Checks the page in both themes and at 320 pixels.
   * @param {string} name For the screenshots.
   */
  async look(name) {
    await this.#audit(name);
    await this.#save(name);
    await this.page.emulateMedia({ colorScheme: "dark" });
    await this.#audit(`${name}, dark`, "html", ["color-contrast", "link-in-text-block"]);
    await this.#save(`${name}-dark`);
    await this.page.emulateMedia({ colorScheme: "light" });
    await this.#narrow(name);
    used.paths.add(new URL(this.page.url()).pathname);
  }

  /** @param {string} name */
  async #narrow(name) {
    await this.page.setViewportSize(NARROW);
    const excess = await this.page.evaluate(() => {
      const boxes = [document.documentElement, ...document.querySelectorAll("main, main .card, dialog[open]")];
      const wide = boxes.filter((box) => box.scrollWidth > box.clientWidth + 1);
      return wide.map((box) => `${box.localName}.${box.className} needs ${box.scrollWidth}`);
    });
    if (excess.length > 0) this.faults.push(`${name} does not fit into 320 pixels: ${excess.join(", ")}`);
    await this.#save(`${name}-narrow`);
    await this.page.setViewportSize(WIDE);
  }

  /**
   * @param {string} name
   * @param {string[]} [rules] All by default.
   */
  async #audit(name, selector = "html", rules) {
    if (!(await this.page.evaluate(() => "axe" in window))) await this.page.evaluate(axe.source);
    const found = await this.page.evaluate(
      async ({ selector, rules }) => {
        const { run } = /** @type {{axe: typeof axe}} */ (/** @type {unknown} */ (window)).axe;
        // Preloading would fetch the style sheets again.
        const { violations } = await run(selector, { runOnly: rules, resultTypes: ["violations"], preload: false });
        return violations.map(({ id, nodes }) => `${id} at ${nodes[0]?.target}: ${nodes[0]?.failureSummary}`);
      },
      { selector, rules },
    );
    this.faults.push(...found.map((text) => `axe, ${name}: ${text}`));
  }

  /** @param {string} name */
  async #save(name) {
    const folder = process.env.RSWARM_SCREENSHOTS;
    if (!folder) return;
    // Hiding the caret would need a style that the content security policy forbids.
    const fullPage = (await this.dialog.count()) === 0;
    await this.page.screenshot({ path: `${folder}/${name}.png`, fullPage, caret: "initial" });
  }

  /** @param {string} step */
  saveFailure(step) {
    return this.#save(`failed-${step}`);
  }
}
