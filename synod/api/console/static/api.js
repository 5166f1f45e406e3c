// Requests to the API process, and who makes them.

import { here, queryOf } from "./address.js";
import { redraw } from "./dom.js";
import { signed } from "./signing.js";

const DATA = "/_synod/console/";
const COMMANDS = "/_synod/commands/synod/";
const NOT_KNOWN = /^(MissingAuthenticationToken|UnrecognizedClient|InvalidSignature|IncompleteSignature)/;
const SKEW_IGNORED_MS = 10_000;
/** A process that is paused or cut off never closes its connections. */
const DEADLINE_MS = { session: 8000, poll: 30_000 };
export const SILENT = "The API process is not responding.";
let skewMs = 0;

export const session = {
  /** @type {Answers["session"] | null} */
  known: null,
  mustSignIn: false,
};

/** The server's time: signatures and ages must not depend on this machine's clock. */
export const nowMs = () => Date.now() + skewMs;

export function clusterName() {
  const names = session.known?.clusters.map(({ name }) => name) ?? [];
  return here.query.cluster ?? (names.includes("default") ? "default" : (names[0] ?? "default"));
}

/**
 * @param {Parameters<typeof signed>[0]} request
 * @param {string} service
 * @param {RequestInit} [options]
 * @returns {Promise<Response>}
 */
async function send(request, service, options, mayRepeat = true) {
  const { method, path, query, body } = request;
  const headers = await signed(request, session.known?.region ?? "us-east-1", service, nowMs());
  const url = query ? `${path}?${query}` : path;
  const response = await fetch(url, { method, headers, body: body || null, ...options }).catch(() => {
    throw new Error(SILENT);
  });
  const offMs = Date.parse(response.headers.get("date") ?? "") - nowMs();
  if (Math.abs(offMs) > SKEW_IGNORED_MS) {
    skewMs += offMs;
    if (response.status === 403 && mayRepeat) return send(request, service, options, false);
  }
  if (response.ok) return response;
  const said = await response.json().catch(() => ({}));
  if (NOT_KNOWN.test(said.__type)) {
    session.mustSignIn = true;
    redraw();
  }
  throw new Error(refusal(said) || `The API process responded with status ${response.status}.`);
}

/** @param {{message?: string, hint?: string}} error */
const refusal = ({ message, hint }) => [message, hint].filter(Boolean).join("\n");

/** @param {AbortSignal | undefined} signal @param {number} ms */
const within = (signal, ms) => AbortSignal.any([AbortSignal.timeout(ms), ...(signal ? [signal] : [])]);

/** @param {string} method @param {string} name @param {Params} params @param {RequestInit} options */
function sendOwn(method, name, params, options, body = "") {
  const query = queryOf({ cluster: clusterName(), ...params });
  return send({ method, path: DATA + name, query, body, headers: {} }, "synod", options);
}

/**
 * @template {keyof Answers} N
 * @param {N} name @param {Params} [params] @param {AbortSignal} [signal]
 * @returns {Promise<Answers[N]>}
 */
export async function get(name, params = {}, signal) {
  if (name === "session") signal = within(signal, DEADLINE_MS.session);
  return (await sendOwn("GET", name, params, { signal })).json();
}

/**
 * @template {keyof Answers} N
 * @param {N} name @param {Params} params
 * @returns {Promise<Answers[N]>}
 */
export const post = async (name, params, body = "") =>
  (await sendOwn("POST", name, params, { keepalive: !body }, body)).json();

/**
 * Return a whole answer of `changes`, parsed as it arrives.
 * @param {Params} params @param {AbortSignal} signal
 * @returns {Promise<[Head, Part[]]>}
 */
export async function getChanges(params, signal) {
  if (params.wait) signal = within(signal, DEADLINE_MS.poll);
  const response = await sendOwn("GET", "changes", params, { signal });
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  const found = [];
  let rest = "";
  for (let piece; (piece = await reader?.read().catch(() => null))?.value;) {
    const lines = (rest + piece?.value).split("\n");
    rest = lines.pop() ?? "";
    found.push(...lines.map((line) => JSON.parse(line)));
  }
  const last = found.pop();
  if (!last?.end) throw new Error(last?.message ?? SILENT);
  return [found[0], found.slice(1)];
}

/**
 * Call an operation of the command line in this cluster. Return its result, with what it sent on the way.
 * @param {string} operation @param {object} params
 * @returns {Promise<{result: any, notes: string[], parts: any[]}>}
 */
export async function operate(operation, params) {
  const body = JSON.stringify({ cluster: clusterName(), ...params });
  const response = await send(
    { method: "POST", path: COMMANDS + operation, query: "", body, headers: {} },
    "synod",
  );
  const text = await response.text().catch(() => "");
  const lines = text.split("\n").flatMap((line) => (line ? JSON.parse(line) : []));
  const last = lines.at(-1) ?? {};
  if (!("result" in last)) throw new Error(refusal(last) || SILENT);
  const all = (/** @type {string} */ kind) => lines.flatMap((line) => line[kind] ?? []);
  return { result: last.result, notes: all("note"), parts: all("part") };
}

/** Call the ECS API, as aws-cli would. @param {string} operation @param {object} params */
export async function ecs(operation, params) {
  const headers = {
    "content-type": "application/x-amz-json-1.1",
    "x-amz-target": `AmazonEC2ContainerServiceV20141113.${operation}`,
  };
  const request = { method: "POST", path: "/", query: "", body: JSON.stringify(params), headers };
  return (await send(request, "ecs")).json();
}
