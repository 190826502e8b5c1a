// The cluster that all steps share. A step that changes something creates its own objects, or restores the shared ones.

import { once } from "node:events";
import { createServer } from "node:http";
import { fileURLToPath } from "node:url";
import { BUSYBOX, lab, on, prints, quoted, rswarm, running, variable } from "./lab.js";

/** A value that no viewer may get, and its base64. */
export const PLANTED = ["planted-password", "cGxhbnRlZC1wYXNzd29yZA"];
/** Each tab fails if such an element appears. */
export const HOSTILE = `<img src=x id=hostile onerror=alert(1)>"'&amp;`;
export const SLEEP = `${BUSYBOX} sleep 1000000`;
const HOSTS = ["m1", "w1", "w2"];

/** @type {string[]} The bodies that the webhook has received. */
export const alerts = [];
const webhook = createServer(async (request, response) => {
  alerts.push(Buffer.concat(await request.toArray()).toString());
  response.end();
});

/** Returns the address of a server on the manager's loopback interface that speaks only plain HTTP. */
export async function webhookAddress() {
  if (!webhook.listening) await once(webhook.listen(0, "127.0.0.1").unref(), "listening");
  return `127.0.0.1:${/** @type {import("node:net").AddressInfo} */ (webhook.address()).port}`;
}

/**
 * @param {string} host
 * @param {string} image
 */
export function load(host, image) {
  return on(host, `rswarm image load --quiet --input ${quoted(`${variable("RSWARM_IMAGES")}/${image}.tar`)}`);
}

/** @param {string} host */
export async function join(host) {
  await on(host, `rswarm join --token ${await rswarm("join-token -q worker")} 10.99.0.1:2377`);
}

/** Forms a cluster without services. */
export async function form() {
  // Looking up an image fails at once, instead of waiting for a name server that the lab does not have.
  await Promise.all(HOSTS.map((host) => on(host, "echo 127.0.0.1 registry-1.docker.io >> /etc/hosts")));
  await Promise.all(HOSTS.map((host) => lab(["start", host])));
  await rswarm("init --advertise-addr 10.99.0.1");
  await Promise.all([join("w1"), join("w2"), ...HOSTS.map((host) => load(host, "busybox"))]);
  // The webhook has no TLS, so every order of a certificate fails, and none leaves the host.
  await rswarm(`swarm update --acme-directory https://${await webhookAddress()}/directory`);
}

/** Deploys the stacks, with a waiting task, a failing health check, a managed volume and hostile text. */
export async function populate() {
  const folder = quoted(fileURLToPath(new URL("stacks", import.meta.url)));
  await rswarm(`node update --label-add zone=a --label-add ${quoted(`note=${HOSTILE}`)} w1`);
  for (const stack of ["shop", "mail", "odd"]) {
    const values = `PLANTED=${PLANTED[0]} HOSTILE=${quoted(HOSTILE)}`;
    await on("m1", `cd ${folder}; ${values} rswarm stack deploy --detach -c ${stack}.yml ${stack}`);
  }
  await rswarm("config create --label com.docker.stack.namespace=odd odd_page -", HOSTILE);
  await rswarm(`swarm update --oidc-issuer http://${await webhookAddress()} --oidc-client-id rswarm`);
  await rswarm(`role grant --group ${quoted(HOSTILE)} viewer:odd`);
  await rswarm("stack allow --domain '*.shop.test' --domain shop.test --image busybox shop");
  await Promise.all([running("shop_web", 3), running("shop_db", 1), running("odd_talker", 1)]);
  await rswarm("volume update --drain move shop_data");
  await prints("service ps mail_relay", /Failed/);
}
