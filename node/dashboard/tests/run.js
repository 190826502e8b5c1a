// Tests the dashboard in Chromium, on a lab that cluster-tests/lab/tests/netns/dashboard.rs creates.
//
// RSWARM_STEP=NAME[,NAME] runs only these steps. RSWARM_SCREENSHOTS=FOLDER saves a picture of every page and state.

import assert from "node:assert/strict";
import { form, populate } from "./cluster.js";
import { rswarm, serve } from "./lab.js";
import { allActions, allPages } from "./source.js";
import * as access from "./steps/access.js";
import * as daily from "./steps/daily.js";
import * as objects from "./steps/objects.js";
import * as pages from "./steps/pages.js";
import * as roles from "./steps/roles.js";
import * as services from "./steps/services.js";
import * as streams from "./steps/streams.js";
import { launch, Tab, used } from "./tab.js";

/** @typedef {(tab: Tab) => Promise<void>} Step */

/** @type {Record<string, Step>} Root looks at these pages. */
const AS_ROOT = { ...pages.steps, ...streams.steps };
/** @type {Record<string, Step>} An admin's token performs the actions, which is that role's row of the matrix. */
const AS_ADMIN = { ...services.steps, ...daily.steps, ...roles.steps, ...access.steps, ...objects.steps };

const names = ["empty", ...Object.keys(AS_ROOT), ...Object.keys(AS_ADMIN)];
const chosen = process.env.RSWARM_STEP ? process.env.RSWARM_STEP.split(",") : names;
for (const name of chosen) assert(names.includes(name), `unknown step "${name}"\nallowed: ${names.join(", ")}`);

/** @type {string[]} */
const failed = [];

/**
 * @param {string} name
 * @param {unknown[]} faults
 * @param {string} note
 */
function report(name, faults, note = "") {
  console.log(`${faults.length > 0 ? "FAILED" : "ok    "} ${name} ${note}`);
  for (const fault of new Set(faults)) console.log(fault);
  if (faults.length > 0) failed.push(name);
}

/**
 * Runs each step in a tab of its own.
 * @param {Record<string, Step>} steps
 */
async function run(steps, token = "") {
  const server = await serve(token);
  for (const [name, step] of Object.entries(steps).filter(([name]) => chosen.includes(name))) {
    const [start, tab] = [performance.now(), await Tab.open(browser)];
    const errors = [];
    try {
      await tab.enter(server);
      await step(tab);
    } catch (error) {
      errors.push(error);
      await tab.saveFailure(name).catch((error) => errors.push(error));
    }
    report(name, [...tab.faults, ...errors], `(${((performance.now() - start) / 1000).toFixed(1)} s)`);
    await tab.page.context().close();
  }
  await server.stop();
}

const [browser] = await Promise.all([launch(), form()]);
await run({ empty: pages.empty });
await populate();
await run(AS_ROOT);
await run(AS_ADMIN, await rswarm("token create --role admin ops"));
await browser.close();

if (chosen === names) {
  const routes = [...used.paths].map((path) => path.replace(/(?<=.)\/.+/, "/*"));
  const unused = [
    ...allPages().filter((page) => !routes.includes(page)),
    ...allActions().filter((action) => !used.actions.has(action)),
  ];
  const faults = unused.map((name) => `no step has used ${name}`);
  report("coverage", faults);
}
if (failed.length > 0) console.log(`to repeat the failed steps: RSWARM_STEP=${failed.join(",")}`);
process.exit(failed.length > 0 ? 1 : 0);
