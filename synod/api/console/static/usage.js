// What tasks use and balancers serve, up to the time shown, from the histories of agents and balancers.

import { amend, here } from "./address.js";
import { get } from "./api.js";
import { h } from "./dom.js";
import { count, cpu, latency, memory, number } from "./format.js";
import { plot } from "./plots.js";
import { isLive, moment, pastRevision } from "./replica.js";
import { repeated } from "./watch.js";
import { quiet, select } from "./widgets.js";

/** In seconds. @type {Record<string, number>} */
const SPANS = { "5 minutes": 300, "1 hour": 3600, "6 hours": 6 * 3600, "1 day": 86400 };
const CHECK_MS = 500;
/** The present is asked for again this many times in a span. */
const REFRESHES = 150;

const spanName = () => Object.keys(SPANS).find((name) => name === here.query.plots) ?? "5 minutes";

/** Cut a line to the span of the plots of usage, to show it beside them. @param {Point[]} points */
export function inSpan(points) {
  const axis = { from: moment() - SPANS[spanName()], to: moment() };
  return { axis, points: points.filter((_, n) => (points[n + 1]?.[0] ?? Infinity) > axis.from) };
}

/** Chooses how far back a page's plots of usage go. */
export const spanChoice = () =>
  h(
    "p",
    null,
    quiet("Usage over the last "),
    select("Usage time range", spanName(), Object.keys(SPANS), (plots) => amend({ plots })),
  );

/** @template {"usage" | "traffic"} N @param {N} name @param {Params} params */
function course(name, params) {
  const span = SPANS[spanName()];
  /** @param {{asked: string, answer: Answers[N]} | undefined} before @param {AbortSignal} signal */
  async function step(before, signal) {
    const until = isLive() ? undefined : Math.ceil(moment());
    const asked = `${span} ${until ?? Math.floor((moment() * REFRESHES) / span)}`;
    if (before?.asked === asked) return before;
    return { asked, answer: await get(name, { ...params, span, until, at: pastRevision() }, signal) };
  }
  return repeated(`${name} ${params.id}`, CHECK_MS, step).value?.answer;
}

/** @param {{missing: number}} answer @param {string} who */
const silent = ({ missing }, who) => (missing ? `no response from ${count(missing, who)}` : undefined);

/**
 * Of a service, the mean of its tasks.
 * @param {"tasks" | "services" | "machines"} of @param {string} id
 * @param {{cpu: number, memory: number} | undefined} has what it may use
 */
export function usage(of, id, has) {
  const used = course("usage", { of, id });
  if (!used || !(used.cpu.length || used.missing)) return null;
  const what = { tasks: "", services: " per task", machines: " used" }[of];
  const lacks = silent(used, "agent");
  return [
    plot(`CPU${what}`, used.cpu, cpu, {
      axis: used.axis,
      remark: lacks ?? (has && (has.cpu ? `of ${cpu(has.cpu)}` : "no reservation")),
    }),
    plot(`Memory${what}`, used.memory, memory, {
      axis: used.axis,
      remark: lacks ?? (has && `of ${memory(has.memory)}`),
    }),
  ];
}

/** @param {string} id of a target group */
export function traffic(id) {
  const served = course("traffic", { id });
  if (!served?.requests.length) return null;
  const remark = silent(served, "balancer") ?? "per minute";
  const isBad = Boolean(served.errors.at(-1)?.[1]);
  return h(
    "div.cards",
    null,
    plot("Requests", served.requests, number, { remark, of: id, axis: served.axis }),
    plot("Errors", served.errors, number, { remark, isBad, of: id, axis: served.axis }),
    plot("Latency", served.latency, latency, { remark: "on average", of: id, axis: served.axis }),
  );
}
