// What follows from the rows: orders, groups, sums, colours.

import { short } from "./format.js";
import { derived, moment, rows } from "./replica.js";

const HUES = [165, 250, 70, 305, 15, 130, 210, 345, 100, 275, 40, 190];
const HISTORY_S = 3600;
const HISTORY_STEPS = 90;
export const natural = new Intl.Collator("en", { numeric: true }).compare;
/** @type {Map<string, number>} */
const hues = new Map();

/** @template T @param {Iterable<T>} items @param {(item: T) => string} keyOf */
export function grouped(items, keyOf) {
  /** @type {Map<string, T[]>} */
  const groups = new Map();
  for (const item of items) {
    const key = keyOf(item);
    if (!groups.get(key)?.push(item)) groups.set(key, [item]);
  }
  return groups;
}

/** @template T @param {T[]} items @param {(item: T) => number} valueOf */
export const sum = (items, valueOf) => items.reduce((total, item) => total + valueOf(item), 0);
/** @param {{id: string}} one @param {{id: string}} other */
const byId = (one, other) => (one.id < other.id ? -1 : 1);

export const services = derived("services", () => [...rows.services.values()].sort(byId));
export const schedules = derived("schedules", () => [...rows.schedules.values()].sort(byId));
export const jobs = derived("jobs", () =>
  [...rows.jobs.values()].sort((a, b) => Number(!!a.ended) - Number(!!b.ended) || b.created - a.created),
);
/** The newest first. */
export const tasks = derived("tasks", () =>
  [...rows.tasks.values()].sort((a, b) => a.created - b.created).reverse(),
);
export const placed = derived("tasks", () => tasks().filter((task) => task.state !== "stopped"));
export const placedByMachine = derived("tasks", () => grouped(placed(), (task) => task.machine));
/** How many are placed: running and well, others that are not to stop, and of each name. */
export const tally = derived("tasks", () => {
  const found = { running: 0, others: 0, byName: /** @type {Map<string, number>} */ (new Map()) };
  for (const { state, health, name } of placed()) {
    if (state !== "stopping") found[health === "running" ? "running" : "others"]++;
    found.byName.set(name, (found.byName.get(name) ?? 0) + 1);
  }
  return found;
});
export const machines = derived("machines", () => {
  const sorted = [...rows.machines.values()].sort((a, b) => natural(a.host, b.host) || byId(a, b));
  rows.machines = new Map(sorted.map((machine) => [machine.id, machine])); // the next sort has little to do
  return sorted;
});
export const zones = derived("machines", () =>
  [...grouped(machines(), ({ zone }) => zone)].sort(([a], [b]) => natural(a, b)),
);
const hosts = derived("machines", () => grouped(machines(), ({ host }) => host));

/** Its host's name, where that tells it from others. @param {string} id */
export function machineName(id) {
  const host = rows.machines.get(id)?.host;
  return host && hosts().get(host)?.length === 1 ? host : short(id);
}

/** What the machines that take tasks have, and have left. @param {Measure} measure */
export const room = (measure) => rooms()[measure];
const rooms = derived("machines", () => ({ cpu: roomOf("cpu"), memory: roomOf("memory") }));

/** @param {Measure} measure */
function roomOf(measure) {
  const active = machines().filter(({ state }) => state === "active");
  const [has, left] = [sum(active, (each) => each.has[measure]), sum(active, (each) => each.left[measure])];
  return { has, left, share: has ? left / has : 0 };
}

/** Services get colours in the order of their creation, and keep them through time. @param {string} name */
export function hue(name) {
  const byAge = () => [...services()].sort((a, b) => a.created - b.created).map(({ id }) => id);
  for (const each of hues.has(name) ? [] : [...byAge(), name]) {
    if (!hues.has(each))
      hues.set(each, HUES[hues.size % HUES.length] + Math.floor(hues.size / HUES.length) * 11);
  }
  return { "--hue": hues.get(name) ?? 0 };
}

/** @typedef {Record<Measure | "tasks", Point[]>} Courses */
/** @type {WeakMap<Task[], {end: number, courses: Courses}>} */
const histories = new WeakMap();

/**
 * Return what tasks added up to during the hour before the moment shown, by when each was placed and ended.
 * @param {Task[]} some the newest first
 * @returns {Courses}
 */
export function history(some) {
  const end = moment();
  const span = Math.min(HISTORY_S, Math.max(10, (end - (some.at(-1)?.created ?? 0)) * 1.05));
  const step = span / HISTORY_STEPS;
  const last = histories.get(some);
  if (last && Math.abs(end - last.end) < Math.max(step, 5)) return last.courses;
  const changes = Array.from({ length: HISTORY_STEPS + 1 }, () => ({ tasks: 0, cpu: 0, memory: 0 }));
  /** @param {Task} task @param {number} time @param {number} sign */
  function add(task, time, sign) {
    const change = changes[Math.max(0, Math.min(HISTORY_STEPS, Math.ceil((time - end + span) / step)))];
    change.tasks += sign;
    change.cpu += sign * task.cpu;
    change.memory += sign * task.memory;
  }
  for (const task of some) {
    add(task, task.created, 1);
    if (task.ended !== undefined) add(task, task.ended, -1);
  }
  /** @param {keyof Courses} what @returns {Point[]} */
  const course = (what, total = 0) =>
    changes.map((change, index) => [end - span + index * step, (total += change[what])]);
  const courses = { tasks: course("tasks"), cpu: course("cpu"), memory: course("memory") };
  histories.set(some, { end, courses });
  return courses;
}
