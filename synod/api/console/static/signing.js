// AWS Signature Version 4, as any client of the API makes it. The secret is neither sent nor stored: what is kept
// are the keys derived from it for today and tomorrow (UTC), which are worthless after that.

const STORE = "synod.keys";
const DAY_MS = 86_400_000;

/** @typedef {{accessKey: string, days: Record<string, string>}} Keys */

/** @param {string} text */
const bytes = (text) => new TextEncoder().encode(text);
/** @param {ArrayBuffer} data */
const hex = (data) => [...new Uint8Array(data)].map((byte) => byte.toString(16).padStart(2, "0")).join("");
/** @param {string} text */
const unhex = (text) => Uint8Array.from(text.match(/../g) ?? [], (pair) => parseInt(pair, 16));
/** @param {string} text */
const digest = async (text) => hex(await crypto.subtle.digest("SHA-256", bytes(text)));
/** @param {number} ms */
const stamp = (ms) => new Date(ms).toISOString().replace(/[-:]|\.\d+/g, "");

/** @param {BufferSource} key @param {string} text */
async function hmac(key, text) {
  const usable = await crypto.subtle.importKey("raw", key, { name: "HMAC", hash: "SHA-256" }, false, [
    "sign",
  ]);
  return hex(await crypto.subtle.sign("HMAC", usable, bytes(text)));
}

/** @param {string} accessKey @param {string} secret @param {number} nowMs */
export async function signIn(accessKey, secret, nowMs) {
  if (!isSecureContext) throw new Error("Signing in needs HTTPS: give the API process an identity.");
  /** @type {Keys["days"]} */
  const days = {};
  for (const ms of [nowMs, nowMs + DAY_MS]) {
    const day = stamp(ms).slice(0, 8);
    days[day] = await hmac(bytes(`AWS4${secret}`), day);
  }
  keep({ accessKey, days });
}

/** @param {Keys} keys */
export const keep = (keys) => localStorage.setItem(STORE, JSON.stringify(keys));
export const signOut = () => localStorage.removeItem(STORE);
export const hasKeys = () => localStorage.getItem(STORE) !== null;

/**
 * Return a request's headers with its signature; as they are where nobody is signed in.
 * @param {{method: string, path: string, query: string, body: string, headers: Record<string, string>}} request
 * @param {string} region
 * @param {string} service
 * @param {number} nowMs
 */
export async function signed({ method, path, query, body, headers }, region, service, nowMs) {
  /** @type {Keys | null} */
  const keys = JSON.parse(localStorage.getItem(STORE) ?? "null");
  if (!keys) return headers;
  const at = stamp(nowMs);
  const scope = [at.slice(0, 8), region, service, "aws4_request"];
  // With these, the API serves a signature exactly once: a copy of a keystroke types nothing.
  const once = { "amz-sdk-invocation-id": crypto.randomUUID(), "amz-sdk-request": "attempt=1" };
  const sent = { ...headers, ...once, "x-amz-date": at };
  const covered = Object.entries({ ...sent, host: location.host }).sort();
  const names = covered.map(([name]) => name).join(";");
  const lines = covered.map(([name, value]) => `${name}:${value}\n`).join("");
  const canonical = [method, path, query, lines, names, await digest(body)].join("\n");
  const text = ["AWS4-HMAC-SHA256", at, scope.join("/"), await digest(canonical)].join("\n");
  let signature = keys.days[scope[0]] ?? "00"; // run out: it is refused, and the form is shown
  for (const part of [...scope.slice(1), text]) signature = await hmac(unhex(signature), part);
  const credential = `Credential=${keys.accessKey}/${scope.join("/")}`;
  return {
    ...sent,
    authorization: `AWS4-HMAC-SHA256 ${credential}, SignedHeaders=${names}, Signature=${signature}`,
  };
}
