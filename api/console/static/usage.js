// What tasks use, as their agents report it.

import { get } from "./api.js";
import { cpu, memory } from "./format.js";
import { sum } from "./model.js";
import { plot, SAMPLES_MAX } from "./plots.js";
import { isLive, moment, rows } from "./replica.js";
import { repeated } from "./watch.js";

const MEASURED_MAX = 20;

/** @typedef {{last: Answers["usage"]["tasks"], cpu: Point[], memory: Point[]}} Usage */

/** @param {Task[]} tasks @param {Usage | undefined} before @param {AbortSignal} signal @returns {Promise<Usage>} */
async function sample(tasks, before = { last: {}, cpu: [], memory: [] }, signal) {
  const { tasks: last } = await get("usage", { ids: tasks.map(({ id }) => id).join(",") }, signal);
  const rates = Object.entries(last).flatMap(([id, { time, cpuSeconds }]) => {
    const then = before.last[id];
    return then && time > then.time
      ? [(Math.max(0, cpuSeconds - then.cpuSeconds) / (time - then.time)) * 1024]
      : [];
  });
  /** @param {Point[]} points @param {number[]} values @returns {Point[]} */
  const withMean = (points, values) =>
    values.length ? [...points.slice(-SAMPLES_MAX), [moment(), sum(values, Number) / values.length]] : points;
  const sizes = Object.values(last).map(({ memoryBytes }) => memoryBytes / 2 ** 20);
  return { last, cpu: withMean(before.cpu, rates), memory: withMean(before.memory, sizes) };
}

/** What a task uses, or several on average, since the page was opened. @param {string} key @param {Task[]} tasks */
export function usage(key, tasks) {
  const running = tasks.filter(({ state }) => state === "running").slice(0, MEASURED_MAX);
  if (!isLive() || !running.length) return null;
  const { value } = repeated(`usage ${key}`, 2000, (/** @type {Usage | undefined} */ before, signal) =>
    sample(running, before, signal),
  );
  const each = rows.tasks.has(key) ? "" : " per task";
  return [
    plot(`CPU${each}`, value?.cpu ?? [], cpu, {
      remark: running[0].cpu ? `of ${cpu(running[0].cpu)}` : "none is reserved",
    }),
    plot(`Memory${each}`, value?.memory ?? [], memory, { remark: `of ${memory(running[0].memory)}` }),
  ];
}
