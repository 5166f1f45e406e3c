// What every page says when its data is not current, or when the control plane lacks a part.

import { get, session } from "./api.js";
import { h } from "./dom.js";
import { duration } from "./format.js";
import { isLive, replica } from "./replica.js";
import { repeated } from "./watch.js";
import { withCode } from "./widgets.js";

const SESSION_MS = 2000;

/** When the rows were last known to be current, by `performance.now()`. */
let currentAt = performance.now();
let unanswered = "";

/** Keep `session.known` up to date. Return why that fails, if it does. */
export function followSession() {
  const { trouble } = repeated("session", SESSION_MS, async (_, signal) => {
    const known = await get("session", {}, signal);
    if (!replica.trouble) currentAt = performance.now() - (known.staleSeconds ?? 0) * 1000;
    return (session.known = known);
  });
  return (unanswered = trouble);
}

/** Why the rows may be out of date; "" if they are current. */
export const staleness = () =>
  replica.trouble ||
  unanswered ||
  (session.known?.staleSeconds === undefined
    ? ""
    : "The journal has no leader or is not responding, so nothing can be changed. Tasks keep running.");

export function staleBanner() {
  const age = isLive() ? `, from ${duration((performance.now() - currentAt) / 1000)} ago` : "";
  return (
    staleness() &&
    h(
      "p.banner",
      { key: "trouble" },
      h("span", { role: "alert" }, staleness()),
      replica.head && ` This is revision ${replica.head.revision}${age}.`,
    )
  );
}

export const warnings = () =>
  isLive() &&
  !staleness() &&
  session.known?.warnings?.map((text) =>
    h("p.problem.notice", { key: text, role: "status" }, withCode(text)),
  );
