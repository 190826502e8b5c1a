// Logs and terminals.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { HOSTILE } from "../cluster.js";
import { on, prints, running, until } from "../lab.js";

/** @import { Tab } from "../tab.js" */

/**
 * Types a line into the terminal, and waits for its result.
 * @param {Tab} tab
 * @param {string} line
 * @param {string | RegExp} wanted
 */
export async function type(tab, line, wanted) {
  await tab.page.keyboard.insertText(line);
  await tab.page.keyboard.press("Enter");
  return tab.shows(wanted, ".screen");
}

/** @param {Tab} tab */
async function logs(tab) {
  const { page } = tab;
  const [talker] = await running("odd_talker", 1);
  const say = (/** @type {string} */ text) =>
    on("w1", `rswarm exec ${talker?.name}.${talker?.id} sh -c 'echo ${text} > /proc/1/fd/1'`);
  await tab.go("/logs?stack=odd&since=all&find=talker", HOSTILE, "red link end", "this line is cut off");
  const colour = (/** @type {import("playwright-core").Locator} */ text) =>
    text.evaluate((element) => getComputedStyle(element).color);
  const red = page.locator(".log").getByText("red", { exact: true });
  assert.notEqual(await colour(red), await colour(page.locator(".log samp").first()));
  assert.equal(await page.locator(".log samp a").count(), 0);
  await say("first");
  await tab.shows("first", ".log");
  await tab.look("logs");

  await tab.click("Pause");
  await say("second");
  await tab.shows(/Paused.*[1-9] new/);
  assert(!(await page.locator(".log").innerText()).includes("second"));
  await tab.click("Follow");
  await tab.shows("second", ".log");

  await page.keyboard.press("/");
  await page.keyboard.press("Control+a");
  await page.keyboard.type("order 17");
  await until("one line is left", async () => (await page.locator(".log samp").count()) === 1);
  const [download] = await Promise.all([page.waitForEvent("download"), tab.click("Download")]);
  assert.match(readFileSync(await download.path(), "utf8"), /^\S+ \S*talker.1@w1 \| ERROR the order 17 failed\n$/);

  // The line is far older than those that a tab keeps.
  await say("needle > /proc/1/fd/1; seq 40000");
  await tab.go("/logs?service=odd_talker", "40000");
  await page.getByLabel("Filter lines").fill("NEEDLE");
  await tab.shows("needle", ".log");
  await say("another needle");
  await tab.shows(/needle[\s\S]*another needle/, ".log");
  assert.equal(await page.locator(".log samp").count(), 2);

  await tab.go("/logs?service=shop_web", /shop_web|web\.\d/);
  await tab.click("Terminal");
  await tab.shows("/ #", ".screen");
  await type(tab, "ls /run/secrets", "password");
  await tab.look("logs-terminal");
}

/** @param {Tab} tab */
async function terminal(tab) {
  const { keyboard } = tab.page;
  await tab.go("/terminal");
  await tab.look("terminal-list");
  await tab.click("odd_talker.1");
  await tab.shows("/ #", ".screen");
  await type(tab, 'echo "$HOSTILE"', HOSTILE);

  await type(tab, "vi /tmp/note", /^~\s+~\s+~/m);
  await keyboard.type("ihello wrld");
  for (const key of ["ArrowLeft", "ArrowLeft", "ArrowLeft", "o"]) await keyboard.press(key);
  await tab.shows("hello world", ".screen");
  await keyboard.press("Escape");
  await tab.shows(/^- \/tmp\/note/m, ".screen");
  await type(tab, ":wq", HOSTILE);
  await type(tab, "tr a-z A-Z < /tmp/note", "HELLO WORLD");

  await type(tab, "top", /PID +PPID[\s\S]*sleep 1000000/);
  await tab.look("terminal");
  await keyboard.press("Control+c");
  await type(tab, "clear; seq 300; echo $((6 * 7))done", /^1\s+2\s[\s\S]*\s300\s+42done/m);

  const columns = async () => Number(/(\d+) columns/.exec(await type(tab, SIZE, /\d+ columns/))?.[1]);
  await until("the program sees a wide terminal", async () => (await columns()) > 100);
  await tab.page.setViewportSize({ width: 600, height: 900 });
  await until("the program sees the new size", async () => (await columns()) < 80);

  await keyboard.press("Control+]");
  await tab.page.locator("#close-terminal:focus").waitFor();
  await tab.page.locator(".screen").click();
  await type(tab, "exit 3", /./);
  await tab.shows("exited with code 3", ".terminal-end");
  await tab.click("Open a new shell");
  // Until the next frame, keys still go to the button.
  await tab.page.locator(".screen textarea:focus").waitFor();
  await tab.shows("/ #", ".screen");
  await type(tab, "cat /tmp/note", "hello world");
  await prints("audit", /odd_talker/);
}

const SIZE = "clear; set -- $(stty size); echo $2 columns";

export const steps = { logs, terminal };
