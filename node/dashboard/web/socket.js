// The connection to the server: requests, and the tab's socket with its view and its streams.

import { patched } from "./patch.js";
import { url } from "./router.js";
import { redraw, state, store, stored } from "./state.js";
import { now, setClock } from "./time.js";

/** @import { Patch, Screen } from "../types/frame.ts" */
/**
 * @typedef {{type: "screen", now: number, patch: Patch | null} | {type: "stream", id: number, data: unknown}
 *   | {type: "end", id: number, error: string | null}} Message
 */
/**
 * `request` is called again after each reconnect, so that it can say where to continue.
 * @template Data
 * @typedef {{request: () => unknown, ondata: (data: Data) => void, onend: (error: string | null) => void}} Reader
 */

const RETRY_MS = [250, 1000, 2000, 4000];
/** The server sends a message at least every 15 s. */
const SILENCE_MS = 40_000;
/** Longer than the server's own limit for actions. */
const REQUEST_MS = 150_000;

/** @type {WebSocket | null} */
let socket = null;
/** @type {Screen | null} The value to which the server's next patch applies. */
let sent = null;
let failures = 0;
let timer = 0;
let attempt = 0;
let lastId = 0;
/** @type {Map<number, {kind: string, reader: Reader<never>}>} */
const streams = new Map();

/**
 * Sends a request, and returns the answer. Throws an error with a text for users.
 * @param {string} path
 * @param {unknown} body
 * @returns {Promise<unknown>}
 */
export async function post(path, body, timeoutMs = REQUEST_MS) {
  const secret = stored("secret");
  const response = await fetch(path, {
    method: "POST",
    headers: { "content-type": "application/json", ...(secret && { "rswarm-secret": secret }) },
    body: JSON.stringify(body),
    signal: AbortSignal.timeout(timeoutMs),
  }).catch(() => {
    throw new Error("the dashboard's server does not answer");
  });
  const text = await response.text();
  if (!response.ok) throw new Error(text || `the server answered with status ${response.status}`);
  return JSON.parse(text);
}

/** @param {unknown} error */
export function messageOf(error) {
  return error instanceof Error ? error.message : String(error);
}

/**
 * Opens a WebSocket. Browsers let a script set no header but the list of protocols, so the secret goes there.
 * @param {string} path
 */
export function openSocket(path) {
  const secret = stored("secret");
  const protocols = secret ? ["rswarm", `secret.${secret}`] : ["rswarm"];
  return new WebSocket(location.origin.replace(/^http/, "ws") + path, protocols);
}

/**
 * Reads a stream of src/streams/, and returns the function that stops it.
 * @template Data
 * @param {string} kind
 * @param {Reader<Data>} reader
 */
export function follow(kind, reader) {
  const id = ++lastId;
  streams.set(id, { kind, reader });
  send({ type: "follow", id, kind, request: reader.request() });
  return () => {
    if (streams.delete(id)) send({ type: "stop", id });
  };
}

/** Asks for the view of the current URL. */
export function show() {
  send({ type: "show", url: url() });
}

/** Connects, and keeps reconnecting until the server asks for a link or a sign-in. */
export async function connect() {
  disconnect();
  const mine = attempt;
  try {
    const code = /^#link=(\w+)$/.exec(location.hash)?.[1];
    const answer = await post("/api/session", { code }, 20_000);
    const session = /** @type {{needs: typeof state.needs, has_session: boolean, secret: string | null}} */ (answer);
    if (session.secret) store("secret", session.secret);
    if (code) history.replaceState(null, "", url());
    if (mine !== attempt) return;
    state.needs = session.needs;
    state.hasSession = session.has_session;
    if (session.needs) state.screen = state.offline = null;
    else listen();
    redraw();
  } catch (error) {
    if (mine === attempt) retry(messageOf(error));
  }
}

function listen() {
  socket = openSocket("/api/socket");
  socket.onopen = () => {
    show();
    for (const [id, { kind, reader }] of streams) send({ type: "follow", id, kind, request: reader.request() });
  };
  socket.onmessage = (event) => {
    expectMessage();
    receive(JSON.parse(event.data));
  };
  socket.onclose = () => retry("");
  expectMessage();
}

function expectMessage() {
  clearTimeout(timer);
  timer = window.setTimeout(() => retry(""), SILENCE_MS);
}

/** @param {Message} message */
function receive(message) {
  if (message.type === "screen") {
    setClock(message.now);
    failures = 0;
    state.offline = null;
    if (!message.patch) return;
    const last = state.screen;
    sent = /** @type {Screen} */ (patched(sent, message.patch));
    // A restarted server has no data until the daemon answers. The user keeps the last data meanwhile.
    state.screen = !sent.frame && !sent.blank && last?.frame ? { ...last, lost: sent.lost } : sent;
    redraw();
    return;
  }
  const reader = streams.get(message.id)?.reader;
  if (message.type === "stream") {
    reader?.ondata(/** @type {never} */ (message.data));
  } else {
    streams.delete(message.id);
    reader?.onend(message.error);
  }
}

/** @param {string} reason */
function retry(reason) {
  disconnect();
  const pause = RETRY_MS[failures++] ?? 5000;
  state.offline = { since: state.offline?.since ?? now(), retryAt: now() + pause, reason };
  timer = window.setTimeout(connect, pause);
  redraw();
}

function disconnect() {
  attempt++;
  clearTimeout(timer);
  if (socket) socket.onopen = socket.onmessage = socket.onclose = null;
  socket?.close();
  socket = null;
}

/** @param {object} message */
function send(message) {
  if (socket?.readyState === WebSocket.OPEN) socket.send(JSON.stringify(message));
}
