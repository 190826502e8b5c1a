// Users, tokens, allowances, alerts, and the sign-in at the dashboard's domain.

import assert from "node:assert/strict";
import { alerts, webhookAddress } from "../cluster.js";
import { on, prints, rswarm, until } from "../lab.js";

/** @import { Inputs, Tab } from "../tab.js" */

const PASSWORD = "correct horse";

/** @param {Tab} tab */
async function access(tab) {
  /** @type {(holder: string, name: string, button: string, inputs?: Inputs) => Promise<unknown>} */
  const fromMenu = async (holder, name, button, inputs) => {
    await tab.click(`Change or remove ${holder}`);
    return tab.act(name, button, inputs, tab.page.locator(":popover-open"));
  };
  await tab.go("/access?stack=mail");
  const { secret } = await tab.act("token-create", "New token…", { Name: "ci", deployer: true, mail: true });
  await tab.shows(secret ?? "a token", "dialog[open]");
  await tab.look("dialog-token");
  await tab.click("Done");
  const whoami = () => on("m1", `RSWARM_TOKEN=${secret} rswarm whoami`);
  assert.match(await whoami(), /deployer:mail/);
  await fromMenu("ci", "grant", "Grant a role…", { shop: true });
  assert.match(await whoami(), /viewer:shop/);
  await fromMenu("ci", "revoke", "Revoke roles…", { "deployer:mail": true });
  assert.doesNotMatch(await whoami(), /deployer/);

  await tab.act("user-create", "New user…", { Name: "ann", Password: PASSWORD, "Repeat it": PASSWORD, shop: true });
  await prints("user ls", /ann.*viewer:shop/);
  await fromMenu("ann", "user-password", "Set the password…", { Password: "other horse", "Repeat it": "other horse" });
  await prints("audit", /user\.set-password/);
  await tab.act("allow", "Allow…", { Value: "mail.test" });
  await tab.shows("mail.test");
  await tab.look("access-holders");

  await tab.act("disallow", "Remove allowances", { "--domain mail.test": true });
  await until("the allowance is gone", async () => !(await rswarm("stack allow mail")).includes("mail.test"));
  await fromMenu("ann", "user-remove", "Remove…");
  assert.doesNotMatch(await rswarm("user ls"), /ann/);
  await fromMenu("ci", "token-remove", "Remove…");
  await assert.rejects(whoami(), /token/);
  await tab.go("/audit?caller=ops", "Removed the token ci");
}

/** @param {Tab} tab */
async function alert(tab) {
  await rswarm("secret create hook -", `http://${await webhookAddress()}/hook`);
  await tab.click("Alerts");
  await tab.act("alert-set", "Set the secret…", { Secret: "hook" });
  await tab.look("alerts");
  await tab.act("alert-test", "Send a test…");
  await until("the webhook has the test", () => alerts.some((body) => /test/i.test(body)));
  await rswarm("swarm update --notify ''");
}

/** @param {Tab} tab */
async function signIn(tab) {
  const { page } = tab;
  await rswarm("user create --role viewer:shop --password-stdin bob", PASSWORD);
  await rswarm("swarm update --ui-domain ui.test");
  await until("the domain answers", () => on("m1", "curl -fk --resolve ui.test:443:10.99.0.1 https://ui.test/"));
  const submit = async (/** @type {string} */ password) => {
    await page.getByLabel("User").fill("bob");
    await page.getByLabel("Password").fill(password);
    await page.keyboard.press("Enter");
  };
  tab.expected = /status of 401/;
  await page.goto("https://ui.test/stacks/shop");
  await submit("wrong horse");
  await tab.shows(/password/, "[role=alert]");
  await tab.look("sign-in");
  await submit(PASSWORD);
  await tab.shows("shop_web");
  await tab.shows("bob", "#sidebar");

  await page.goto("https://ui.test/auth/cli");
  await tab.click("Create a token");
  const token = await tab.shows(/^rswarm_/, ".secret code");
  await tab.look("sign-in-token");
  assert.match(await on("m1", `RSWARM_TOKEN=${token} rswarm whoami`), /bob/);

  await page.goto("https://ui.test/");
  await tab.click("Sign out");
  await tab.shows("Sign in to ui.test");
}

export const steps = { access, alert, "sign-in": signIn };
