// The journal's nodes, sampled while a page shows them. Latencies are differences of their histograms.

import { get } from "./api.js";
import { latency } from "./format.js";
import { plot, SAMPLES_MAX } from "./plots.js";
import { repeated } from "./watch.js";

/** @typedef {Answers["nodes"]} Sample */
/** @typedef {"commits" | "syncs"} Timed */

const WINDOW_SAMPLES = 10;

export const samples = () =>
  repeated("nodes", 1000, async (/** @type {Sample[] | undefined} */ before = [], signal) => [
    ...before.slice(-SAMPLES_MAX).map((sample) => ({ ...sample, conflicts: [] })),
    await get("nodes", {}, signal),
  ]).value ?? [];

/** @param {Sample | undefined} sample */
export const leaderOf = (sample) => sample?.nodes.find(({ role }) => role === "leader");

/**
 * Return a quantile in seconds: since an earlier sample, or since the node started where nothing happened since.
 * @param {JournalNode | undefined} node @param {Timed} what @param {number} share @param {Sample} [earlier]
 */
export function quantile(node, what, share, earlier) {
  const [bounds, all] = [node?.bounds ?? [], node?.[what] ?? []];
  const before = earlier?.nodes.find(({ id }) => id === node?.id)?.[what] ?? [];
  const recent = all.map((count, place) => count - (before[place] ?? 0));
  const counts = recent.at(-1) && recent.every((count) => count >= 0) ? recent : all;
  const rank = (counts.at(-1) ?? 0) * share;
  if (!rank) return undefined;
  const place = counts.findIndex((count) => count >= rank);
  const [low, below] = [bounds[place - 1] ?? 0, counts[place - 1] ?? 0];
  return low + (((bounds[place] ?? low) - low) * (rank - below)) / (counts[place] - below);
}

/** @param {JournalNode} node */
export const syncLatency = (node) => latency(quantile(node, "syncs", 0.5, samples().at(-1 - WINDOW_SAMPLES)));

/** The leader's latency. @param {string} name @param {Timed} what */
export function latencyPlot(name, what) {
  const all = samples();
  /** @param {number} place @param {number} share */
  const at = (place, share) => quantile(leaderOf(all[place]), what, share, all[place - WINDOW_SAMPLES]);
  const points = all
    .map(({ time }, place) => /** @type {Point} */ ([time, at(place, 0.5) ?? 0]))
    .filter(([, value]) => value);
  const last = all.length - 1;
  return plot(name, points, latency, {
    value: latency(at(last, 0.5)),
    remark: `p50 · ${latency(at(last, 0.99))} p99`,
  });
}
