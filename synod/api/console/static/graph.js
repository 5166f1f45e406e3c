// A job as two pictures: the graph of its steps, and a timeline of its attempts.

import { h } from "./dom.js";
import { clock, count, duration, number } from "./format.js";
import { moment } from "./replica.js";
import { badge, note, quiet, taskLink } from "./widgets.js";

/** Of a step's box and of the space around it, in pixels. */
const [WIDTH, HEIGHT, ACROSS, DOWN] = [184, 74, 44, 14];
const STEPS_MAX = 200;
const PARTS = /** @type {const} */ (["succeeded", "running", "failed", "cancelled", "skipped", "waiting"]);

/** A bar of tasks by how far they are. @param {Tally} tasks */
export function progress(tasks) {
  const some = PARTS.filter((part) => tasks[part]);
  return h(
    "span.progress",
    { role: "img", "aria-label": some.map((part) => `${number(tasks[part])} ${part}`).join(", ") },
    some.map((part) => h("i", { class: part, style: { "flex-grow": tasks[part] } })),
  );
}

/** Put each step one column right of its last dependency. @param {JobStep[]} steps in the graph's order */
function layout(steps) {
  /** @type {Map<string, {column: number, x: number, y: number}>} */
  const places = new Map();
  /** @type {number[]} */
  const filled = [];
  for (const { step, after } of steps) {
    const column = Math.max(-1, ...after.map((other) => places.get(other)?.column ?? -1)) + 1;
    const row = filled[column] ?? 0;
    filled[column] = row + 1;
    places.set(step, { column, x: column * (WIDTH + ACROSS), y: row * (HEIGHT + DOWN) });
  }
  const height = Math.max(0, ...filled) * (HEIGHT + DOWN);
  return { places, width: filled.length * (WIDTH + ACROSS) - ACROSS, height };
}

/** Return a curve across the space between two columns. @param {number} x @param {number} y @param {number} toY */
const bend = (x, y, toY) => `C${x + ACROSS / 2} ${y} ${x + ACROSS / 2} ${toY} ${x + ACROSS} ${toY}`;

/** @param {JobStep[]} all */
export function graph(all) {
  const steps = all.slice(0, STEPS_MAX);
  const { places, width, height } = layout(steps);
  const edges = steps.flatMap(({ step, after, when }) =>
    after.map((other) => {
      const [from, to] = [places.get(other), places.get(step)];
      if (!from || !to) return null;
      const [x, y, endY] = [from.x + WIDTH, from.y + HEIGHT / 2, to.y + HEIGHT / 2];
      const gap = from.y + HEIGHT + DOWN / 2; // an edge that skips a column passes between its boxes
      const skips = to.column > from.column + 1;
      const d = skips
        ? `M${x} ${y}${bend(x, y, gap)}H${to.x - ACROSS}${bend(to.x - ACROSS, gap, endY)}`
        : `M${x} ${y}${bend(x, y, endY)}`;
      return h("path", { d, class: when !== "success" && "conditional" });
    }),
  );
  const boxes = steps.map(({ step, state, tasks, count: total, when }) => {
    const { x, y } = places.get(step) ?? { x: 0, y: 0 };
    const style = { left: `${x}px`, top: `${y}px`, width: `${WIDTH}px`, height: `${HEIGHT}px` };
    const remark = total > 1 ? ` · ${number(tasks.succeeded)}/${number(total)}` : "";
    return h(
      "li",
      { key: step, style },
      h(
        "b",
        { title: step },
        step,
        when !== "success" && quiet(when === "always" ? " always" : " on failure"),
      ),
      h("span", null, stateBadge(state), quiet(remark)),
      progress(tasks),
    );
  });
  return [
    h(
      "div.graph",
      { tabindex: 0, role: "group", "aria-label": "graph of steps" },
      h("svg", { width, height, "aria-hidden": "true" }, edges),
      h("ol", null, boxes),
    ),
    all.length > STEPS_MAX && note(`The first ${STEPS_MAX} of ${count(all.length, "step")}.`),
  ];
}

/** Waiting is a job's normal state, and no cause for alarm. @param {string} state */
export function stateBadge(state) {
  const text = state.toLowerCase().replace("_", " ");
  return badge({ waiting: "paused", "timed out": "failed", cancelled: "stopped" }[text] ?? text, text);
}

/** One line for each task, with a bar for each of its attempts. @param {JobAttempt[]} attempts */
export function timeline(attempts) {
  const spans = attempts.flatMap((attempt) => {
    const from = attempt.started_at ?? attempt.ended_at;
    return from === null ? [] : [{ attempt, from, to: Math.max(from, attempt.ended_at ?? moment()) }];
  });
  if (!spans.length) return note("No task has started yet.");
  spans.sort((one, other) => one.from - other.from);
  const [begin, end] = [spans[0].from, Math.max(...spans.map(({ to }) => to))];
  const part = (/** @type {number} */ seconds) => `${(100 * seconds) / (end - begin || 1)}%`;
  /** @type {Map<string, typeof spans>} */
  const lines = new Map();
  for (const span of spans) {
    const name = `${span.attempt.step}[${span.attempt.index}]`;
    lines.set(name, [...(lines.get(name) ?? []), span]);
  }
  /** @param {(typeof spans)[0]} span */
  function bar({ attempt: { attempt, state, reason }, from, to }) {
    const said = [`attempt ${attempt}`, state.toLowerCase(), duration(to - from), reason]
      .filter(Boolean)
      .join(", ");
    const style = { left: part(from - begin), width: part(to - from) };
    return h("i", { class: state.toLowerCase(), role: "img", "aria-label": said, title: said, style });
  }
  return [
    h(
      "ol.timeline",
      { tabindex: 0, "aria-label": "attempts" },
      [...lines].map(([name, own]) =>
        h(
          "li",
          { key: name },
          h("span", { title: name }, name),
          taskLink(own[own.length - 1].attempt.task),
          h("div", null, own.map(bar)),
        ),
      ),
    ),
    note(`From ${clock(begin)} to ${clock(end)}: ${duration(end - begin)}.`),
  ];
}
