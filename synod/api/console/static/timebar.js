// The slider under every page: commits over time, and the moment shown.

import { hrefWith } from "./address.js";
import { staleness } from "./alerts.js";
import { clusterName, get, nowMs } from "./api.js";
import { h, kept, redraw } from "./dom.js";
import { clock, local, number } from "./format.js";
import { hasArrived, isLive, moment, pause, replica, travelTo, visit } from "./replica.js";
import { repeated } from "./watch.js";
import { select } from "./widgets.js";

const BARS = 160;
const POSITIONS = 1000;
const FRAME_S = 0.2;
/** A replay skips what is longer than this without a commit. */
const SILENCE_S_MAX = 1;
/** @type {Record<string, number>} */
const SPANS = { "10 min": 600, "1 hour": 3600, "1 day": 86_400, All: Infinity };
const state = { span: "1 hour", speed: "1×", isPlaying: false, isTyping: false };

/** The span chosen, or a longer one that holds the moment shown. */
function span() {
  const least = Math.max(SPANS[state.span], (nowMs() / 1000 - moment()) * 0.9);
  return Object.keys(SPANS).find((name) => SPANS[name] >= least) ?? "All";
}

function timeline() {
  const seconds = SPANS[span()];
  const params = { span: Number.isFinite(seconds) ? seconds : null };
  /** @type {Answers["timeline"]["marks"]} */
  const marks =
    repeated(`timeline ${seconds}`, 2000, (_, signal) => get("timeline", params, signal)).value?.marks ?? [];
  const end = nowMs() / 1000;
  return { marks, start: Math.min(end - 1, Math.max(marks[0]?.[1] ?? 0, end - seconds)), end };
}

/** Return commits a second, in so many steps up to a time. @param {number} steps @param {number} end @returns {Point[]} */
export function commitRates(steps, end) {
  const { marks, start } = timeline();
  if (!marks.length || end <= start) return [];
  const step = (end - start) / steps;
  const commits = new Float64Array(steps);
  /** @param {number} time */
  const place = (time) => Math.floor((time - start) / step);
  marks.slice(1).forEach(([revision, time], index) => {
    // Of the commits between two marks only their number is known: they are spread evenly.
    const [before, since] = marks[index];
    const shares = Math.min(revision - before, 64);
    for (let share = 1; share <= shares; share++) {
      const at = place(since + ((time - since) * share) / shares);
      if (at >= 0 && at < steps) commits[at] += (revision - before) / shares;
    }
  });
  return Array.from(commits, (some, index) => [start + (index + 1) * step, some / step]);
}

/** @param {AbortSignal} signal */
async function play(signal) {
  for (await pause(FRAME_S * 1000); state.isPlaying && !signal.aborted; await pause(FRAME_S * 1000)) {
    if (!hasArrived()) continue;
    const [next, speed] = [replica.head?.next, parseInt(state.speed)];
    if (next) travelTo(Math.max(moment() + FRAME_S * speed, next - SILENCE_S_MAX * speed));
    else stopAt(null);
    redraw();
  }
}

/** @param {number | null} revision */
export function stopAt(revision) {
  state.isPlaying = false;
  visit(revision);
}

/** @param {number} time */
function stopAtTime(time) {
  state.isPlaying = false;
  if (time >= nowMs() / 1000) visit(null);
  else if (time) travelTo(time);
}

/** @param {number} time */
function timeField(time) {
  if (!state.isTyping)
    return h("button.time", { title: "Go to a time", onclick: () => (state.isTyping = true) }, clock(time));
  return h("input", {
    type: "datetime-local",
    step: 1,
    "aria-label": "Go to a time",
    value: kept("typed time", () => local(time)),
    drawn: (/** @type {HTMLElement} */ field) => document.activeElement === field || field.focus(),
    onchange: (event) => stopAtTime(Date.parse(event.target.value) / 1000),
    onkeydown: (event) => (state.isTyping = !["Enter", "Escape"].includes(event.key)),
    onblur: () => (state.isTyping = false),
  });
}

export function timebar() {
  const { start, end } = timeline();
  const time = (replica.isSeeking && replica.sought) || moment();
  const revision = replica.head?.revision ?? 0;
  const rates = commitRates(BARS, end).map(([, rate]) => Math.sqrt(rate));
  const peak = Math.max(...rates) || 1;
  const bars = rates.map(
    (rate, place) => `M${place},100 h0.6 V${(95 - (rate / peak) * 95).toFixed(0)} h-0.6z`,
  );
  if (state.isPlaying) kept("replay", play);
  const toggle = () => {
    state.isPlaying = !state.isPlaying;
    if (isLive()) travelTo(start);
  };
  const pinned = hrefWith({ at: revision, cluster: clusterName() });
  return h(
    "footer",
    { class: !isLive() && "past" },
    h(
      "div.moment",
      null,
      timeField(time),
      h(
        "a",
        { href: pinned, title: "This page at this revision: a link to share" },
        `revision ${number(revision)}`,
      ),
    ),
    h(
      "div.slider",
      null,
      h(
        "svg",
        { viewBox: `0 0 ${BARS} 100`, preserveAspectRatio: "none", "aria-hidden": true },
        h("path", { d: bars.join("") }),
      ),
      h("input", {
        type: "range",
        max: POSITIONS,
        value: Math.round(((time - start) / (end - start)) * POSITIONS),
        "aria-label": "Time",
        "aria-valuetext": isLive() ? "now" : clock(time),
        oninput: ({ target }) => {
          const share = target.valueAsNumber / POSITIONS;
          stopAtTime(share === 1 ? Infinity : start + share * (end - start));
        },
      }),
    ),
    h(
      "div.buttons.minor",
      null,
      select("Time range", span(), Object.keys(SPANS), (value) => (state.span = value)),
      h(
        "button",
        { "aria-label": "Previous commit", disabled: revision <= 1, onclick: () => stopAt(revision - 1) },
        "‹",
      ),
      h(
        "button",
        {
          "aria-label": "Next commit",
          disabled: isLive(),
          onclick: () => stopAt(replica.head?.next ? revision + 1 : null),
        },
        "›",
      ),
      select("Speed", state.speed, ["1×", "10×", "60×"], (value) => (state.speed = value)),
    ),
    h("button.play", { disabled: !revision, onclick: toggle }, state.isPlaying ? "Pause" : "Play"),
    h(
      "button.live",
      { "aria-pressed": String(isLive() && !staleness()), onclick: () => stopAt(null) },
      isLive() && staleness() ? "Stale" : "Live",
    ),
  );
}
