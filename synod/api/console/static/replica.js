// The rows of one cluster at one revision, kept at the revision that the address names, or at the newest.

import { amend, here } from "./address.js";
import { clusterName, getChanges, nowMs } from "./api.js";
import { redraw } from "./dom.js";
import { messageOf } from "./format.js";

const PACE_MS = 50;
/** A large, busy cluster is drawn less often, to leave time for input. */
const TASKS_PER_MS = 500;
const RETRY_MS = 1000;

/** @type {{[K in Kind]: Map<string, Rows[K]>}} */
export const rows = {
  machines: new Map(),
  tasks: new Map(),
  services: new Map(),
  jobs: new Map(),
  schedules: new Map(),
};

export const replica = {
  /** What the rows are of. @type {(Head & {cluster: string}) | null} */
  head: null,
  trouble: "",
  /** The time that was last travelled to, while the rows are, or are about to be, of it. @type {number | null} */
  sought: null,
  isSeeking: false,
};

const versions = { machines: 0, tasks: 0, services: 0, jobs: 0, schedules: 0 };
let waiting = new AbortController();

/** @param {number} ms */
export const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
/** The revision shown, if it is of the past. */
export const pastRevision = () => (replica.head?.time === undefined ? undefined : replica.head.revision);
export const isLive = () => pastRevision() === undefined;
/** The time shown. */
export const moment = () =>
  isLive() ? nowMs() / 1000 : Math.max(replica.sought ?? 0, replica.head?.time ?? 0);
/** Whether the rows are those that were asked for. */
export const hasArrived = () =>
  !replica.isSeeking &&
  replica.head?.cluster === clusterName() &&
  here.query.at === pastRevision()?.toString();
/** Have the replica look at the address again. */
export const wake = () => waiting.abort();

/** @param {number} time */
export function travelTo(time) {
  replica.sought = time;
  replica.isSeeking = true;
  wake();
}

/** @param {number | null} revision null: the present */
export function visit(revision) {
  replica.sought = null;
  replica.isSeeking = false;
  amend({ at: revision });
  wake();
}

/**
 * Return a function that computes anew only when rows of a kind have changed.
 * @template T
 * @param {Kind} kind @param {() => T} compute
 */
export function derived(kind, compute) {
  /** @type {{version: number, value: T} | undefined} */
  let last;
  return () => {
    if (last?.version !== versions[kind]) last = { version: versions[kind], value: compute() };
    return last.value;
  };
}

/** @param {AbortSignal} signal */
export async function follow(signal) {
  signal.addEventListener("abort", wake);
  while (!signal.aborted) {
    waiting = new AbortController();
    const woken = new Promise((resolve) => waiting.signal.addEventListener("abort", resolve));
    // A hidden tab lets go of its connection: browsers have six for all tabs.
    if (document.hidden || (hasArrived() && !isLive() && !replica.trouble)) {
      await woken;
      continue;
    }
    const paced = pause(Math.max(PACE_MS, isLive() ? rows.tasks.size / TASKS_PER_MS : 0));
    const waits = hasArrived() && !replica.trouble;
    const stop = waits ? waiting.signal : signal;
    try {
      await step(waits, stop);
      replica.trouble = "";
    } catch (error) {
      if (!stop.aborted) replica.trouble = messageOf(error);
    }
    redraw();
    await (replica.trouble ? Promise.race([woken, pause(RETRY_MS)]) : paced);
  }
}

/** @param {boolean} waits for the next commit @param {AbortSignal} signal */
async function step(waits, signal) {
  const cluster = clusterName();
  const { at } = here.query;
  const time = replica.isSeeking ? replica.sought : null;
  const target = time === null ? { at, wait: Number(waits) } : { time: Math.max(0, Math.round(time * 1000)) };
  const [head, parts] = await getChanges(
    { ...target, have: replica.head?.revision, epoch: replica.head?.epoch },
    signal,
  );
  apply(head, parts);
  replica.head = { ...head, cluster };
  if (time !== null && replica.isSeeking) {
    replica.isSeeking = replica.sought !== time;
    amend({ at: head.revision });
  } else if (time === null && !replica.isSeeking) {
    replica.sought = null;
    if (at !== undefined && at === here.query.at) amend({ at: pastRevision() });
  }
}

/** @param {Head} head @param {Part[]} parts */
function apply(head, parts) {
  for (const kind of /** @type {Kind[]} */ (head.whole ? Object.keys(rows) : [])) {
    rows[kind].clear();
    versions[kind]++;
  }
  for (const part of parts) {
    /** @type {Map<string, Rows[Kind]>} */
    const table = rows[part.kind];
    versions[part.kind]++;
    for (const row of part.rows) {
      if (typeof row === "string") table.delete(row);
      else table.set(row.id, row);
    }
  }
}
