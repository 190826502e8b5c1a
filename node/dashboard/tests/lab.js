// Commands on the hosts of a lab. The variables are those that cluster-tests/lab/src/browser.rs sets.

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

/** Maximum time for a condition. The slowest machine needs only a fraction of it. */
export const DEADLINE_MS = Number(process.env.RSWARM_DEADLINE_MS ?? 60_000);
export const BUSYBOX = "busybox:1.35";

/** @param {string} name */
export function variable(name) {
  const value = process.env[name];
  if (!value) throw new Error(`${name} is not set; run the lab's test dashboard::`);
  return value;
}

/**
 * Runs the lab program, which must succeed, and returns its output.
 * @param {string[]} words
 * @returns {Promise<string>}
 */
export function lab(words, input = "") {
  return new Promise((resolve, reject) => {
    const options = { timeout: 2 * DEADLINE_MS, maxBuffer: 64 << 20 };
    const child = execFile(variable("RSWARM_LAB_BIN"), words, options, (error, output) =>
      error ? reject(new Error(`${error.message}${output}`)) : resolve(output.trim()),
    );
    // A command that ends without reading its input is judged by its exit code.
    child.stdin?.on("error", () => {}).end(input);
  });
}

/**
 * Runs a line of the shell on a host.
 * @param {string} host
 * @param {string} line
 */
export function on(host, line, input = "") {
  return lab(["exec", host, "sh", "-ec", line], input);
}

/**
 * Runs `rswarm LINE` on the manager.
 * @param {string} line
 */
export function rswarm(line, input = "") {
  return on("m1", `rswarm ${line}`, input);
}

/** @param {string} text */
export function quoted(text) {
  return `'${text.replaceAll("'", "'\\''")}'`;
}

/**
 * Waits until `condition` returns a true value, and returns it. An error counts as false.
 * @template T
 * @param {string} what
 * @param {() => Promise<T> | T} condition
 * @returns {Promise<NonNullable<T>>}
 */
export async function until(what, condition) {
  const end = performance.now() + DEADLINE_MS;
  for (let pause = 20; ; pause = Math.min(2 * pause, 300)) {
    let cause;
    try {
      const value = await condition();
      if (value) return value;
    } catch (error) {
      cause = error;
    }
    if (performance.now() > end) throw new Error(`waited in vain until ${what}`, { cause });
    await sleep(pause);
  }
}

/**
 * Waits until the output of `rswarm LINE` matches.
 * @param {string} line
 * @param {RegExp} wanted
 */
export function prints(line, wanted) {
  return until(`rswarm ${line} prints ${wanted}`, async () => {
    const output = await rswarm(line);
    if (!wanted.test(output)) throw new Error(output);
    return true;
  });
}

/**
 * Waits until a service runs this many tasks, and returns them.
 * @param {string} service
 * @param {number} count
 */
export function running(service, count) {
  const format = "'{{.ID}}|{{.Name}}|{{.Node}}|{{.CurrentState}}'";
  return until(`${service} runs ${count} tasks`, async () => {
    const output = await rswarm(`service ps --no-trunc --filter desired-state=running --format ${format} ${service}`);
    const rows = output.split("\n").map((line) => line.split("|"));
    if (rows.length !== count || !rows.every((row) => row[3]?.startsWith("Running"))) throw new Error(output);
    return rows.map(([id = "", name = "", node = ""]) => ({ id, name, node }));
  });
}

/** @typedef {Awaited<ReturnType<typeof serve>>} Server */

/** Starts `rswarm ui` on the manager, as root or with a token. */
export async function serve(token = "") {
  // The command uses the manager's socket, and listens on the browser's loopback interface.
  const network = ["nsenter", `--net=${variable("RSWARM_BROWSER_NETWORK")}`];
  const words = ["exec", "m1", ...network, "rswarm", "ui", "--no-open", "--listen", "0"];
  const env = { ...process.env, RSWARM_TOKEN: token || undefined };
  const child = spawn(variable("RSWARM_LAB_BIN"), words, { env });
  const ended = once(child, "close");
  let errors = "";
  child.stderr.on("data", (text) => {
    errors += text;
  });
  const lines = createInterface(child.stdout)[Symbol.asyncIterator]();
  const read = async () => {
    const line = await Promise.race([lines.next(), sleep(DEADLINE_MS, null, { ref: false })]);
    if (!line || line.done) throw new Error(`rswarm ui prints no link: ${errors}`);
    return line.value;
  };
  return {
    origin: new URL(await read()).origin,
    pid: child.pid,
    link() {
      child.stdin.write("\n");
      return read();
    },
    async stop() {
      child.kill();
      child.stdin.destroy();
      await ended;
    },
  };
}
