// Logs that follow, reach back, and can be searched and downloaded.

import { get } from "./api.js";
import { h, kept, redraw } from "./dom.js";
import { plain, runsOf, styled } from "./escapes.js";
import { clock, count, messageOf, number, short } from "./format.js";
import { isLive, moment, pastRevision } from "./replica.js";
import { repeated } from "./watch.js";
import { note, problem, quiet, stickToEnd } from "./widgets.js";

export const FOLLOWED_MAX = 4;
const PAGE_LINES = 500;
const SHOWN_LINES_MAX = 5000;
const LINE_CHARACTERS_MAX = 4000;
const POLL_MS = 1000;
const TICK_MS = 100;
const LAST_LINES = 8;
const LAST_LINE_CHARACTERS_MAX = 300;
const LAST_LINES_POLL_MS = 5000;

/**
 * What was read of one task: the lines that match, and the places where reading goes on in both directions.
 * @typedef {{lines: (LogLine & {runs: StyledText[]})[], next?: string, first?: LogLine, hasOlder: boolean}} Stream
 * @typedef {{of: string, streams: Record<string, Stream>, wanted: number, readAt: number, trouble: string}} Log
 * @typedef {{query: string, wanted: number, isTall: boolean, fromEnd: number, saving: string, trouble: string}} Controls
 */

const until = () => (isLive() ? undefined : Math.ceil(moment() * 1000));

/** @param {string} line */
function cutRuns(line) {
  let room = LINE_CHARACTERS_MAX;
  return runsOf(line).flatMap(([text, ...style]) => {
    const shown = room < 0 ? "" : text.length > room ? `${text.slice(0, room)}…` : text;
    room -= text.length;
    return shown ? [/** @type {StyledText} */ ([shown, ...style])] : [];
  });
}

/**
 * Read what is new, then older lines until `wanted` match.
 * @param {Params} where @param {Stream} stream @param {string} query @param {number} wanted @param {AbortSignal} signal
 * @returns {Promise<Stream>}
 */
async function readStream(where, stream, query, wanted, signal) {
  const matches = (/** @type {LogLine[]} */ lines) =>
    lines
      .filter(({ text }) => !query || plain(text).toLowerCase().includes(query))
      .map((line) => ({ ...line, runs: cutRuns(line.text) }));
  const newer = await get("logs", { ...where, after: stream.next }, signal);
  // If more came than one answer holds, what was read before is read again on the way back: no gap is left.
  let { lines, first, hasOlder } =
    newer.older || !stream.first ? { lines: [], first: newer.lines[0], hasOlder: newer.older } : stream;
  lines = lines.concat(matches(newer.lines));
  while (hasOlder && lines.length < wanted) {
    const older = await get("logs", { ...where, before: first?.place, bulk: query && 1 }, signal);
    [lines, first, hasOlder] = [matches(older.lines).concat(lines), older.lines[0] ?? first, older.older];
  }
  if (lines.length > wanted) {
    lines = lines.slice(-wanted);
    [first, hasOlder] = [lines[0], true];
  }
  return { lines, first, hasOlder, next: newer.next };
}

/** @param {Task[]} tasks @param {string} container @param {Controls} controls @param {Log | undefined} before @param {AbortSignal} signal */
async function readOn(tasks, container, { query, wanted }, before, signal) {
  const where = { container, until: until(), at: pastRevision() };
  const of = String(where.until);
  const old = before?.of === of ? before : undefined;
  if (old?.wanted === wanted && performance.now() < old.readAt + POLL_MS) return old;
  /** @type {Log} */
  const log = { of, streams: {}, wanted, readAt: 0, trouble: "" };
  for (const { id } of tasks) {
    log.streams[id] = old?.streams[id] ?? { lines: [], hasOlder: false };
    try {
      log.streams[id] = await readStream(
        { ...where, id },
        log.streams[id],
        query.toLowerCase(),
        wanted,
        signal,
      );
    } catch (error) {
      log.trouble = short(messageOf(error));
    }
  }
  return { ...log, readAt: performance.now() };
}

/** Return the lines of all tasks by time, from where none is missing. @param {Log | undefined} log */
function merged(log) {
  const streams = Object.entries(log?.streams ?? {});
  const from = Math.max(0, ...streams.map(([, { hasOlder, first }]) => (hasOlder && first?.time) || 0));
  const all = streams
    .flatMap(([task, { lines }]) =>
      lines.filter(({ time }) => time >= from || streams.length === 1).map((line) => ({ ...line, task })),
    )
    .sort((a, b) => a.time - b.time);
  const wanted = log?.wanted ?? 0;
  return {
    lines: all.slice(-wanted),
    hasOlder: all.length > wanted || streams.some(([, it]) => it.hasOlder),
  };
}

/** Save all that the agents have, as plain text. @param {string} name @param {Task[]} tasks @param {string} container @param {Controls} controls */
async function download(name, tasks, container, controls) {
  const where = { container, until: until(), at: pastRevision(), bulk: 1 };
  /** @type {Said[]} */
  let all = [];
  Object.assign(controls, { saving: "Reading…", trouble: "" });
  for (const { id } of tasks) {
    const prefix = tasks.length > 1 ? `${short(id)} ` : "";
    try {
      for (let before, hasOlder = true; hasOlder;) {
        /** @type {Answers["logs"]} */
        const { lines, older } = await get("logs", { ...where, id, before });
        all = lines.map(({ time, text }) => ({ time, text: `${prefix}${plain(text)}\n` })).concat(all);
        [before, hasOlder, controls.saving] = [lines[0]?.place, older, count(all.length, "line")];
      }
    } catch (error) {
      controls.trouble = `The download lacks lines of task ${short(id)}. ${short(messageOf(error))}`;
    }
  }
  if (tasks.length > 1) all.sort((a, b) => a.time - b.time);
  const href = URL.createObjectURL(new Blob(all.map(({ text }) => text)));
  if (all.length) Object.assign(document.createElement("a"), { href, download: `${name}.log` }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
  controls.saving = "";
  redraw();
}

/** @param {Controls} controls @param {() => void} save */
function toolbar(controls, save) {
  /** @param {MouseEvent} event */
  function resize({ target }) {
    controls.isTall = !controls.isTall;
    requestAnimationFrame(() => setTimeout(() => /** @type {Element} */ (target).scrollIntoView()));
  }
  return h(
    "div.filter",
    null,
    h("input", {
      type: "search",
      "aria-label": "Search the log",
      placeholder: "Search the log",
      value: controls.query,
      oninput: (event) => Object.assign(controls, { query: event.target.value, wanted: PAGE_LINES }),
    }),
    h(
      "div.buttons",
      null,
      h("button", { disabled: Boolean(controls.saving), onclick: save }, controls.saving || "Download"),
      h("button", { onclick: resize }, controls.isTall ? "Smaller" : "Full height"),
    ),
  );
}

/** @param {Controls} controls @param {number} shown */
function olderLines(controls, shown) {
  /** @param {MouseEvent} event */
  function onclick({ target }) {
    const box = /** @type {Element} */ (target).closest(".output");
    controls.fromEnd = box ? box.scrollHeight - box.scrollTop : 0;
    controls.wanted += PAGE_LINES;
  }
  return note(
    `The last ${number(shown)} ${controls.query ? "matches" : "lines"}. `,
    controls.wanted < SHOWN_LINES_MAX
      ? h("button", { onclick }, "Older lines")
      : "Search or download for older ones.",
  );
}

/** The very end of a stopped task's log, to stand beside the reason. @param {string} id */
export function lastLines(id) {
  const { value, trouble } = repeated(`last lines ${id}`, LAST_LINES_POLL_MS, (_before, signal) =>
    get("logs", { id, until: until(), at: pastRevision() }, signal),
  );
  const lines = /** @type {Answers["logs"] | undefined} */ (value)?.lines
    .slice(-LAST_LINES)
    .map(({ text }) => plain(text).slice(0, LAST_LINE_CHARACTERS_MAX));
  return lines?.length ? h("pre.said", null, lines.join("\n")) : note(lines ? "No output." : short(trouble));
}

/** The last lines of some tasks, up to the moment shown. @param {string} key @param {Task[]} all */
export function logs(key, all, container = "") {
  const [tasks, name] = [all.slice(0, FOLLOWED_MAX), `logs ${key} ${container}`];
  /** @type {Controls} */
  const controls = kept(name, () => ({
    query: "",
    wanted: PAGE_LINES,
    isTall: false,
    fromEnd: 0,
    saving: "",
    trouble: "",
  }));
  // Another query ends the search that is under way, and shows none of its lines.
  const { value: log } = repeated(
    `${name} ${controls.query}`,
    TICK_MS,
    (/** @type {Log | undefined} */ before, signal) => readOn(tasks, container, controls, before, signal),
  );
  const { lines, hasOlder } = merged(log);
  const sticking = stickToEnd(key);
  /** Older lines appear above those that one was reading. @param {HTMLElement} box */
  function drawn(box) {
    if (!controls.fromEnd || log?.wanted !== controls.wanted) return sticking.drawn?.(box);
    box.scrollTop = box.scrollHeight - controls.fromEnd;
    controls.fromEnd = 0;
  }
  const none = controls.query ? "No line matches." : "No log lines yet.";
  return h(
    "div.logs",
    null,
    toolbar(controls, () =>
      download([short(key), container].filter(Boolean).join("-"), tasks, container, controls),
    ),
    problem(controls.trouble),
    h(
      "div.output",
      {
        role: "log",
        "aria-label": "Log lines",
        "aria-live": "off",
        tabindex: 0,
        class: controls.isTall && "tall",
        ...sticking,
        drawn,
      },
      hasOlder && olderLines(controls, lines.length),
      lines.map(({ task, place, time, runs }) =>
        h(
          "div",
          { key: `${task} ${place}` },
          quiet(clock(time), " ", all.length > 1 && `${short(task)} `),
          runs.map(styled),
        ),
      ),
      note(log ? log.trouble || (!lines.length && none) : controls.query && "Searching…"),
    ),
  );
}
