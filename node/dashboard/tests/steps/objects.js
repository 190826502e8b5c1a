// Actions on networks, secrets, domains, volumes and nodes.

import assert from "node:assert/strict";
import { HOSTILE, join, load, SLEEP } from "../cluster.js";
import { BUSYBOX, lab, on, prints, rswarm, running, until } from "../lab.js";

/** @import { Tab } from "../tab.js" */

/** @param {Tab} tab */
async function network(tab) {
  await tab.go("/networks");
  await tab.click("Remove shop_default");
  await tab.shows(/shop_web[\s\S]*is in use/, "dialog[open]");
  await tab.look("dialog-refused");
  await tab.click("Cancel");
  const inputs = { Name: "back", Subnets: "10.77.0.0/24", "Restrict external access": true };
  await tab.act("network-create", "Create a network…", inputs);
  await prints("network inspect --format '{{.Internal}} {{json .IPAM}}' back", /^true .*10\.77\.0\.0\/24/);
  await tab.act("network-remove", "Remove back");
  assert.doesNotMatch(await rswarm("network ls"), /back/);
}

/** @param {Tab} tab */
async function secret(tab) {
  await tab.go("/secrets");
  await tab.act("config-create", "New config…", { Name: "motd", Content: "first" });
  await tab.shows("first", ".payload");
  await tab.act("config-update", "Update…", { Content: HOSTILE });
  await tab.shows(HOSTILE, ".payload");
  assert((await rswarm("config inspect --pretty motd")).includes(HOSTILE));
  await tab.act("config-remove", "Remove…");
  assert.doesNotMatch(await rswarm("config ls"), /motd/);

  await tab.act("secret-create", "New secret…", { Name: "pin", Value: "never-shown" });
  await tab.shows("pin", ".payload");
  await rswarm(`service create --name reader --secret pin --constraint node.hostname==m1 ${SLEEP}`);
  await prints("exec $(rswarm ps -q --filter name=reader) cat /run/secrets/pin", /^never-shown$/);
  assert(!tab.received.includes("never-shown"));
  await rswarm("service rm reader");
}

/** @param {Tab} tab */
async function domain(tab) {
  await rswarm(`service create --detach --name public --domain www.example.org:80,tls=acme ${SLEEP}`);
  await tab.go("/domains", "Retry…");
  await tab.look("domains-failed");
  assert.match(await tab.ask("Retry www.example.org"), /The last attempt failed/);
  await tab.confirm("domain-retry");
  await prints("audit", /certificate\.retry/);
  await rswarm("service rm public");
}

/** @param {Tab} tab */
async function volume(tab) {
  const inside = async (/** @type {string} */ line) => {
    const [task] = await running("store", 1);
    return on(task?.node ?? "", `rswarm exec store.1.${task?.id} sh -c '${line}'`);
  };
  const isReady = (/** @type {string} */ node) =>
    prints("volume ls --cluster", new RegExp(`^(?=.*\\bfiles\\b)(?=.*\\b${node}\\b).*\\bready\\b`, "m"));
  await Promise.all([load("w1", "restic"), load("m1", "restic"), on("w1", "mkdir /run/backups")]);
  await rswarm("backup-target create --node w1 --image restic:0.18 spare /run/backups");
  await rswarm(
    `service create --detach --name store --mount src=files,target=/data --constraint node.hostname==m1 ${SLEEP}`,
  );
  await inside("echo saved > /data/note; head -c 2000000 /dev/urandom > /data/filling");
  await rswarm("service update --detach --constraint-rm node.hostname==m1 store");
  await rswarm("volume update --backup spare files");
  await tab.go("/volumes/files");

  await tab.act("volume-move", "Move…", { w1: true, "Limit per second": "64k" });
  await tab.shows("In progress");
  await tab.look("volume-moving");
  await tab.act("volume-cancel", "Cancel…");
  await isReady("m1");
  await tab.act("volume-move", "Move…", { w1: true });
  await isReady("w1");

  await tab.act("volume-backup", "Back up now…");
  await tab.shows("Restore…", "[aria-label=Backups]");
  await isReady("w1");
  await inside("echo later > /data/note");
  await tab.act("volume-restore", "Restore…");
  await until("the task has the saved data", async () => (await inside("cat /data/note")) === "saved");
  await tab.shows(/kept/i, "[aria-label=Copies]");
  await tab.look("volume-backups");

  await tab.click("Restore or remove this kept copy");
  await tab.act("volume-remove-copy", "Remove…", { "Volume's name": "files" }, tab.page.locator(":popover-open"));
  await until("the copy is gone", async () => !/kept/.test(await rswarm("volume ls --cluster")));
  await rswarm("service rm store");
  await until("no task uses the volume", async () => !(await on("w1", "rswarm ps -aq --filter name=store")));
  await tab.act("volume-remove", "Remove…", { "Volume's name": "files" });
  await until("the volume is gone", async () => !/files/.test(await rswarm("volume ls --cluster")));
  await stackData(tab);
}

/** @param {Tab} tab */
async function stackData(tab) {
  const deploy = { placement: { constraints: ["node.hostname==w1"] } };
  const db = { image: BUSYBOX, command: "sleep 1000000", volumes: ["data:/data"], deploy };
  const file = JSON.stringify({ services: { db }, volumes: { data: {} } });
  await rswarm("stack deploy --resolve-image never --backup spare -c - notes", file);
  const inside = (/** @type {string} */ line) => rswarm(`exec notes_db sh -c '${line}'`);
  await inside("echo saved > /data/note");
  await tab.go("/stacks/notes");
  await tab.act("stack-backup", "Back up…");
  await prints("audit --object notes --format '{{.Client}} {{.Action}} {{.Result}}'", /dashboard stack.backup ok/);
  await inside("echo later > /data/note");

  await tab.click("Restore…");
  await tab.page.getByLabel("Not after").fill("2020-01-01");
  await tab.shows("has no backup from that time", "dialog[open]");
  await tab.click("Cancel");
  await tab.act("stack-restore", "Restore…");
  await until("the task has the saved data", async () => (await inside("cat /data/note")) === "saved");
  await tab.go("/audit?stack=notes", "Restored the stack", "Backed up the stack");
  await rswarm("stack rm notes");
}

/** @param {Tab} tab */
async function node(tab) {
  const has = (/** @type {string} */ field, /** @type {RegExp} */ value) =>
    prints(`node inspect --format '{{json .${field}}}' w2`, value);
  await tab.go("/nodes/w2");
  await tab.act("node-labels", "Edit labels…", { Labels: "disk=ssd" });
  await has("Spec.Labels", /"disk":"ssd"/);
  await tab.act("node-pause", "Pause…");
  await has("Spec.Availability", /pause/);
  await tab.act("node-activate", "Activate…");
  await has("Spec.Availability", /active/);
  await tab.act("node-promote", "Promote…");
  await has("ManagerStatus", /"reachable"/);
  await lab(["kill", "w2"]);
  try {
    await tab.shows("The cluster has no leader.");
    await tab.look("no-leader");
  } finally {
    await lab(["start", "w2"]);
  }
  await tab.shows("Live", ".live");
  await prints("node ls --format '{{.Status}} {{.ManagerStatus}}'", /^(Ready( Leader| Reachable)?\s*){3}$/);
  await tab.act("node-demote", "Demote…");
  await has("ManagerStatus", /^null$/);

  await rswarm(`service create --detach --name spread --replicas 4 ${SLEEP}`);
  const before = (await running("spread", 4)).filter((task) => task.node === "w2");
  await tab.ask("Drain…");
  const effects = await tab.dialog.locator(".list li", { hasText: "spread." }).all();
  const moves = await Promise.all(effects.map((effect) => effect.locator("b").allInnerTexts()));
  assert(before.length > 0, "the node needs a task to move");
  assert.deepEqual(moves.map(([name]) => name).sort(), before.map(({ name }) => name).sort());
  await tab.confirm("node-drain");
  await until(`the tasks are where the preview said: ${moves}`, async () => {
    const tasks = await running("spread", 4);
    return moves.every(([name, to]) => tasks.some((task) => task.name === name && task.node === to));
  });
  await rswarm("service rm spread");

  await on("w2", "rswarm leave");
  await has("Status.State", /down/);
  await tab.go("/", /down/i);
  await tab.look("overview-node-down");
  await tab.go("/nodes/w2");
  await tab.act("node-remove", "Remove…");
  assert.doesNotMatch(await rswarm("node ls --format {{.Hostname}}"), /w2/);
  await join("w2");
  await tab.shows("w2");
}

export const steps = { network, secret, domain, volume, node };
