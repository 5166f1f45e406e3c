// What agents tell of tasks: logs that follow, and usage as plots.

import { get } from "./api.js";
import { h } from "./dom.js";
import { clock, cpu, memory, messageOf, short } from "./format.js";
import { sum } from "./model.js";
import { plot, SAMPLES_MAX } from "./plots.js";
import { isLive, moment, pastRevision, rows } from "./replica.js";
import { repeated } from "./watch.js";
import { note, quiet, stickToEnd } from "./widgets.js";

const LINES_KEPT = 500;
export const FOLLOWED_MAX = 4;
const MEASURED_MAX = 20;
const COLOUR_CODES = /\x1b\[[0-9;]*[A-Za-z]/g;

/** @typedef {{until?: number, next: Params, lines: (Said & {task: string, key: string})[], trouble: string}} Log */

/** @param {Task[]} tasks @param {string} container @param {Log | undefined} before @param {AbortSignal} signal */
async function readOn(tasks, container, before, signal) {
  const until = isLive() ? undefined : Math.ceil(moment() * 1000);
  const old = before?.until === until ? before : undefined;
  /** @type {Log} */
  const log = { until, next: { ...old?.next }, lines: [...(old?.lines ?? [])], trouble: "" };
  for (const { id } of tasks) {
    try {
      const { lines, next } = await get(
        "logs",
        { id, container, until, after: log.next[id], at: pastRevision() },
        signal,
      );
      log.lines.push(...lines.map((line, place) => ({ ...line, task: id, key: `${id} ${next} ${place}` })));
      log.next[id] = next;
    } catch (error) {
      log.trouble = short(messageOf(error));
    }
  }
  return { ...log, lines: log.lines.sort((a, b) => a.time - b.time).slice(-LINES_KEPT) };
}

/** The last lines of some tasks, up to the moment shown. @param {string} key @param {Task[]} tasks */
export function logs(key, tasks, container = "") {
  const { value: log } = repeated(
    `logs ${key} ${container}`,
    1000,
    (/** @type {Log | undefined} */ before, signal) =>
      readOn(tasks.slice(0, FOLLOWED_MAX), container, before, signal),
  );
  const lines = (log?.lines ?? []).map(({ key, time, task, text }) =>
    h(
      "div",
      { key },
      quiet(clock(time), " ", tasks.length > 1 && `${short(task)} `),
      text.replace(COLOUR_CODES, ""),
    ),
  );
  return h(
    "div.output",
    { role: "log", "aria-label": "Log lines", "aria-live": "off", tabindex: 0, ...stickToEnd(key) },
    lines,
    log && note(log.trouble || (!lines.length && "No log lines yet.")),
  );
}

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
    plot(`CPU${each}`, value?.cpu ?? [], cpu, { remark: `of ${cpu(running[0].cpu)}` }),
    plot(`Memory${each}`, value?.memory ?? [], memory, { remark: `of ${memory(running[0].memory)}` }),
  ];
}
