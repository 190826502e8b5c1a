// Editing the files that the cluster keeps, following a repository, and the images and containers of another node.

import assert from "node:assert/strict";
import { PLANTED, SLEEP, webhookAddress } from "../cluster.js";
import { BUSYBOX, lab, on, prints, rswarm, until } from "../lab.js";

/** @import { Tab } from "../tab.js" */

const FILE = `services:\n  app: {image: "${BUSYBOX}", command: sleep 1000000, environment: {TITLE: First}}\n`;

/** @param {Tab} tab */
async function edit(tab) {
  await rswarm("stack deploy --detach -c - wiki", `${FILE}secrets: {key: {content: ${PLANTED[0]}}}`);
  await tab.go("/stacks/wiki");
  await tab.act("stack-variable", "Variable…", { Name: "TITLE", Value: "Second" });
  // The pull comes first, because its dialog offers the tags that the server has heard of so far.
  await tab.act("stack-pull", "Pull…");
  await tab.act("stack-image", "Image…", { Image: `library/${BUSYBOX}` });
  await tab.click("Edit…");
  const field = tab.page.locator("#file-text");
  const text = await until("the editor has the file", () => field.inputValue());
  assert.match(text, /library\/busybox.*Second[\s\S]*rswarm-hidden/);
  await field.fill(text.replace("Second", "Mine"));
  await rswarm("stack edit --detach --set TITLE=Theirs wiki");
  await tab.click("Show the plan");
  await tab.shows("somebody has changed", ".plan");
  await tab.look("edit-conflict");
  await tab.click("Compare my text with the stack");
  await tab.shows(/Theirs[\s\S]*Mine[\s\S]*Deploy 1 change/, ".plan");
  await tab.runs(() => tab.click("Deploy 1 change"));
  await prints("stack source wiki", /Mine/);
  await tab.go("/stacks/wiki");
  await tab.act("stack-stop", "Stop…");
  await tab.shows("Stopped");
  await tab.act("stack-start", "Start…");
  await tab.shows("Stop…");
  await rswarm("stack rm wiki");
}

/**
 * Serves a repository with one compose file on the manager's loopback interface, and returns its address.
 * @param {number} port
 * @param {string} file
 */
export async function repository(port, file) {
  const [folder, commit] = [`/run/git-${port}`, "git -c user.name=ci -c user.email=ci@ops.test commit -qm first"];
  await on("m1", `git init -q ${folder}; cd ${folder}; cat >compose.yml; git add .; ${commit}`, file);
  await lab([
    "spawn",
    "m1",
    `git-${port}`,
    "git",
    "daemon",
    "--export-all",
    "--listen=127.0.0.1",
    `--port=${port}`,
    folder,
  ]);
  await until("git listens", () => on("m1", `ss -Hltn sport = ${port}`));
  return `git://127.0.0.1:${port}${folder}`;
}

/** @param {Tab} tab */
async function git(tab) {
  await tab.go("/services", "From Git…");
  const url = await repository(9418, FILE);
  await tab.act("stack-follow", "From Git…", { Stack: "docs", "Repository (URL#BRANCH:FOLDER)": url });
  await prints("stack history docs", /succeeded/);
  await rswarm("service scale --detach docs_app=0");
  await tab.go("/stacks/docs", "Follows", "drift");
  await tab.look("stack-git");
  await tab.act("stack-sync", "Sync…");
  await prints("stack services docs", /1\/1/);
  await tab.act("stack-unfollow", "Unfollow…");
  await assert.rejects(rswarm("stack sync docs"), /follows no repository/);
  await rswarm("stack rm docs");
}

/** @param {Tab} tab */
async function hosts(tab) {
  await on("w1", `rswarm run --detach --stop-signal KILL --name box ${SLEEP}`);
  await tab.go("/containers");
  await tab.page.getByLabel("Node", { exact: true }).selectOption("w1");
  await tab.shows("Running");
  await tab.look("containers");
  for (const [verb, state] of Object.entries({ Stop: "Exited", Start: "Running", Remove: "w1 has no containers" })) {
    if (verb === "Remove") await on("w1", "rswarm stop box").then(() => tab.shows("Exited"));
    await tab.click("Change box");
    await tab.act(`container-${verb}`, `${verb}…`);
    await tab.shows(state);
  }
  await on("w1", "rswarm build --quiet -", `FROM ${BUSYBOX}\nENV A=1`);
  await tab.go("/images?node=w1", "In use", "No name");
  await tab.act("login", "New login…", { Registry: await webhookAddress(), User: "ci", Password: "a", Stacks: "mail" });
  await tab.shows("mail");
  await tab.look("images");
  await tab.act("prune", "Prune…");
  assert.equal(await on("w1", "rswarm images --quiet --filter dangling=true"), "");
  await tab.go("/nodes");
  const { secret } = await tab.act("join", "Add a node…");
  assert.equal(secret, `rswarm join --token ${await rswarm("join-token -q worker")} 10.99.0.1:2377`);
}

export const steps = { edit, git, hosts };
