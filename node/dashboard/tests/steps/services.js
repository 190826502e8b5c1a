// Actions on services and stacks. Each preview is compared with what then happens.

import assert from "node:assert/strict";
import { HOSTILE, SLEEP } from "../cluster.js";
import { BUSYBOX, prints, rswarm, running, until } from "../lab.js";

/** @import { Tab } from "../tab.js" */

const QUICK = "--update-monitor 1ms --update-parallelism 0 --rollback-monitor 1ms --rollback-parallelism 0";

/**
 * Waits until a service runs `count` tasks, of which `fresh` are not among those before.
 * @param {string} service
 * @param {{id: string}[]} before
 * @param {number} count
 * @param {number} fresh
 */
function replaced(service, before, count, fresh) {
  return until(`${service} has ${fresh} new tasks`, async () => {
    const now = await running(service, count);
    return now.filter(({ id }) => !before.some((old) => old.id === id)).length === fresh ? now : null;
  });
}

/** @param {Tab} tab */
async function service(tab) {
  await rswarm(`service create --name api --domain api.test:80,tls=off,drain=0s ${QUICK} --env COLOUR=blue ${SLEEP}`);
  let tasks = await running("api", 1);
  await tab.go("/services/api");
  assert.match(await tab.ask("Scale…", { Replicas: "3" }), /2 tasks[\s\S]*rswarm service scale api=3/);
  await tab.confirm("scale");
  tasks = await replaced("api", tasks, 3, 2);

  assert.match(await tab.ask("Restart…"), /Replaces 3 tasks/);
  await tab.confirm("restart");
  tasks = await replaced("api", tasks, 3, 3);

  await rswarm("service update --detach --update-canary tasks=1 --env-add COLOUR=green api");
  await running("api", 4);
  await tab.shows("Promote…");
  await tab.look("service-canary");
  await tab.act("share", "Share…", { Percent: "30" });
  await prints("service inspect --pretty api", /30%/);
  await tab.act("promote", "Promote…");
  tasks = await replaced("api", tasks, 3, 3);

  assert.match(await tab.ask("Roll back…"), /Replaces 3 tasks[\s\S]*green[\s\S]*blue/);
  await tab.confirm("rollback");
  await replaced("api", tasks, 3, 3);
  await prints("service inspect --format '{{.Spec.TaskTemplate.ContainerSpec.Env}}' api", /^\[COLOUR=blue\]$/);

  await tab.act("service-remove", "Remove…");
  await tab.shows("Services", "h1");
  await assert.rejects(rswarm("service inspect api"), /no such|not found/i);
}

/**
 * @param {number} replicas
 * @param {string} second The name of the second service.
 */
function compose(replicas, second) {
  const service = `    image: ${BUSYBOX}\n    command: sleep 1000000\n`;
  const more = `    environment:\n      TITLE: \${TITLE}\n    deploy:\n      replicas: ${replicas}\n`;
  return `# ${HOSTILE}\nservices:\n  app:\n${service}${more}  ${second}:\n${service}`;
}

/** @param {Tab} tab */
async function stack(tab) {
  const { page } = tab;
  const button = page.locator(".plan .card-foot .primary");
  const services = "stack services --format '{{.Name}} {{.Replicas}}' blog";
  const deploy = async () => {
    await tab.runs(() => button.click());
    await tab.shows("History");
  };
  await tab.go("/deploy");
  await page.locator("#stack-name").fill("blog");
  await page.locator("#file-text").fill("services:\n  app:\n    imaeg: busybox\n");
  await tab.shows(/line 3.*imaeg/, ".plan");
  await tab.look("deploy-error");
  const question = page.waitForEvent("dialog").then((dialog) => dialog.dismiss());
  await Promise.all([question, tab.click("Networks")]);
  await tab.shows("Deploy the stack");
  await page.locator("#file-text").fill(compose(1, "cache"));
  await tab.click("Variables…");
  await page.locator("#variables").fill("TITLE=First");
  await tab.click("Show the plan");
  await tab.shows(/3 new[\s\S]*Deploy 3 changes/, ".plan");
  await assert.rejects(rswarm("service inspect blog_app"), "a plan must change nothing");
  await deploy();
  await prints(services, /^blog_app 1\/1\nblog_cache 1\/1$/);
  const first = await running("blog_app", 1);

  await tab.click("Edit…");
  await tab.shows("The files are valid", ".plan");
  await tab.click("Variables…");
  assert.equal(await page.locator("#variables").inputValue(), "TITLE=First\n");
  await page.locator("#variables").clear();
  const files = Object.entries({ "compose.yml": compose(2, "queue"), ".env": "TITLE=Second" });
  const uploads = files.map(([name, text]) => ({ name, mimeType: "text/plain", buffer: Buffer.from(text) }));
  await page.locator("#uploads").setInputFiles(uploads);
  await page.getByLabel("Remove services that are not in the file").check();
  await tab.shows(/1 new\s+1 changed\s+1 removed[\s\S]*First[\s\S]*Second[\s\S]*Deploy 3 changes/, ".plan");
  await tab.look("deploy");

  // A plan that is outdated is shown again instead of being deployed.
  await rswarm("service update --detach --label-add meanwhile=yes blog_app");
  await button.click();
  await tab.shows("Not deployed", ".plan");
  await tab.click("Compare my text with the stack");
  await tab.shows("meanwhile", ".plan");
  await prints(services, /blog_cache/);
  await deploy();
  await prints(services, /^blog_app 2\/2\nblog_queue 1\/1$/);
  await replaced("blog_app", first, 2, 2);

  const preview = await tab.ask("Roll back to deploy 1");
  for (const wanted of [/blog_cache[^_]*New/, /blog_queue[^_]*Removed/, /First/]) assert.match(preview, wanted);
  await tab.confirm("stack-rollback");
  await prints(services, /^blog_app \d\/\d\nblog_cache 1\/1$/);
  await prints("service inspect --format '{{.Spec.TaskTemplate.ContainerSpec.Env}}' blog_app", /First/);

  await tab.act("stack-remove", "Remove…");
  assert.doesNotMatch(await rswarm("stack ls"), /blog/);
}

export const steps = { service, stack };
