// Small parts that many pages have.

import { href } from "./address.js";
import { clusterName } from "./api.js";
import { h, kept } from "./dom.js";
import { clock, duration, number, quoted, short } from "./format.js";
import { hue, machineName } from "./model.js";
import { isLive, moment, rows } from "./replica.js";

const TONES = {
  good: "running,steady,serving,active,healthy,succeeded,finished,completed,leader,follower,enabled".split(
    ",",
  ),
  bad: "failed,failing,exited,waiting,away,unhealthy,degraded,down,dead,not serving,not ready".split(","),
  off: "stopped,replaced,inactive,paused,skipped,unused,unknown".split(","),
};
/** @param {string} state */
export const isBad = (state) => TONES.bad.includes(state);

/** @param {string} section @param {string} id @param {Child} [text] */
export const link = (section, id, text = short(id)) => h("a", { href: href(section, id) }, text);
/** @param {string} id */
export const taskLink = (id) => h("code", null, rows.tasks.has(id) ? link("tasks", id) : short(id));
/** @param {string} id */
export const machineLink = (id) => link("machines", id, machineName(id));
/** @param {string} name such as `web:2` @param {Child} [text] @param {string} [against] another definition */
export function definitionLink(name, text = name, against = "") {
  const [family, revision] = name.split(":");
  if (!/^[\w-]+$/.test(family)) return text;
  return h("a", { href: href("definitions", family, { revision, against }) }, text);
}
/** @param {string} name */
export const swatch = (name) => h("i.swatch", { style: hue(name) });
/** @param {Child[]} text */
export const quiet = (...text) => h("span.quiet", null, text);
/** @param {Child[]} text */
export const note = (...text) => h("p.quiet", null, text);
/** Text between backticks is a command. @param {string} text */
export const withCode = (text) =>
  text.split("`").map((part, place) => (place % 2 ? h("code", null, part) : part));
/** @param {string} text */
export const problem = (text) => text && h("p.problem", { role: "alert" }, withCode(text));
/** @param {number} time */
export const ago = (time) => h("span.unbroken", { title: clock(time) }, `${duration(moment() - time)} ago`);
/** @param {number} share @param {string} [state] of what is measured */
export const meter = (share, state = "") =>
  h("span.meter", { class: isBad(state) && "bad", style: { "--share": Math.min(1, share || 0) } });
/** @param {Health} row */
export const reasonOf = ({ reason = "", since }) => (since ? `${reason} since ${clock(since)}` : reason);
/** A state with its reason. @param {Health} row */
export const healthOf = (row) => [
  badge(row.health),
  row.reason && [" ", h("span.quiet.reason", { title: reasonOf(row) }, reasonOf(row))],
];

/** @param {string} state @param {Child} [text] */
export function badge(state, text = state) {
  const tone = Object.entries(TONES).find(([, states]) => states.includes(state));
  return h("span.badge", { class: tone?.[0] }, text);
}

/** What no balancer checks any more is shown as last seen. @param {boolean} isChecked @param {string} state */
export const targetBadge = (isChecked, state, text = state) =>
  isChecked || state !== "healthy" ? badge(state, text) : badge("unknown", `${text} when last checked`);
/** @param {boolean} isChecked @param {[string, number][]} states */
export const targetCounts = (isChecked, states) =>
  states.length
    ? states.map(([state, some]) => [targetBadge(isChecked, state, `${number(some)} ${state}`), " "])
    : badge("down", "no targets");

/** @param {Child} name @param {Child} [remark] @param {Child[]} actions */
export const title = (name, remark, ...actions) =>
  h("div.title", null, h("h1", null, name), quiet(remark), h("div.buttons", null, actions));

/** @param {string} name @param {Child} remark @param {Child[]} content */
export const section = (name, remark, ...content) =>
  h(
    "section",
    { key: name, "aria-label": name },
    h("div.heading", null, h("h2", null, name), quiet(remark)),
    content,
  );

/** @param {Child} main @param {Child} aside */
export const columns = (main, aside) =>
  h("div.columns", null, h("div", null, main), h("div.aside", null, aside));

/** @param {[string, Child][]} pairs those without a value are left out */
export const facts = (pairs) =>
  h(
    "dl.facts",
    null,
    pairs.map(([name, value]) => value && h("div", null, h("dt", null, name), h("dd", null, value))),
  );

/** Return a command line for the cluster shown. @param {string} words */
export const synod = (words) =>
  `synod ${words}${clusterName() === "default" ? "" : ` --cluster-name ${quoted(clusterName())}`}`;

/** @param {string} label @param {string} text */
export function copyButton(label, text) {
  const state = kept(`copy ${label} ${text}`, () => ({ isCopied: false }));
  const onclick = () =>
    navigator.clipboard.writeText(text).then(
      () => (state.isCopied = true),
      () => {},
    );
  return isSecureContext && h("button.plain", { type: "button", onclick }, state.isCopied ? "Copied" : label);
}

/** @param {string} line */
export const command = (line) =>
  h(
    "div.command",
    null,
    h(
      "code",
      null,
      line
        .split(/((?<= )--[a-z-]{1,24})/)
        .map((part, place) => (place % 2 ? h("span.unbroken", null, part) : part)),
    ),
    copyButton("Copy", line),
  );
/** @param {string} text @param {string[]} lines what to type to change that */
export const empty = (text, ...lines) => h("div.empty", null, note(text), isLive() && lines.map(command));
/** @param {string} what */
export const missing = (what) =>
  h(
    "div.page",
    null,
    title("Not found"),
    note(`There is no ${what} at this moment. The slider below goes to other times.`),
  );

/** @param {{time: number, text: Child}[]} events */
export const feed = (events) =>
  events.length
    ? h(
        "ol.feed",
        null,
        events.map(({ time, text }) => h("li", null, h("time", null, clock(time)), h("div", null, text))),
      )
    : note("Nothing yet.");

/** Return a text with links to the tasks and machines that it names. @param {string} text */
export const withLinks = (text) =>
  text
    .replace(/\(task ([\w-]+)\)/g, "$1")
    .split(/\b([0-9a-f]{32})\b/)
    .map((part, place) => {
      if (place % 2 === 0) return part;
      return rows.machines.has(part) ? machineLink(part) : taskLink(part);
    });

/** Return a service's event in fewer words than ECS has for it; its reasons are folded away. @param {string} text */
export function serviceEvent(text) {
  const [what, ...reasons] = text
    .replace(/^(\((deployment|service) [^)]*\) )?(has )?|\.$/g, "")
    .replace(/^begun /, "began ")
    .replace(/\(target-group \S*targetgroup\/([^/]+)\S*\)/, "$1")
    .replace(/\b1 (?:running )?(task|target)s/, "a $1")
    .split(" because ");
  return reasons.length
    ? h("details", null, h("summary", null, what), note(short(`because ${reasons.join(" because ")}`)))
    : withLinks(what);
}

/** @param {Why | null | undefined} why @param {Child} [output] what the failed task said last */
export function whyBox(why, heading = "Why it is not running", output = null) {
  /** @param {string[]} lines */
  const list = (lines) =>
    h(
      "ul",
      null,
      lines.map((line) => h("li", null, withLinks(line))),
    );
  if (!why?.reasons.length) return null;
  const waitS = (why.nextAttempt ?? 0) - moment();
  const reasons = waitS > 0 ? [...why.reasons, `The next attempt is in ${duration(waitS)}.`] : why.reasons;
  return h(
    "div.why",
    { class: !why.help.length && "calm" },
    section(heading, null, list(reasons), why.task && link("tasks", why.task, "See its logs")),
    output && section("Last log lines", null, output),
    why.help.length > 0 && section("Suggestions", null, list(why.help)),
  );
}

/** @param {string} label @param {string} value @param {string[]} options @param {(value: string) => void} choose */
export const select = (label, value, options, choose) =>
  h(
    "select",
    { "aria-label": label, value, onchange: (event) => choose(event.target.value) },
    options.map((option) => h("option", { key: option }, option)),
  );

/** Return what keeps a box scrolled to its end, until somebody scrolls up. @param {string} key @returns {Props} */
export function stickToEnd(key) {
  const state = kept(`end of ${key}`, () => ({ sticks: true }));
  return {
    onscroll: ({ target }) =>
      (state.sticks = target.scrollHeight - target.scrollTop - target.clientHeight < 8),
    drawn: (/** @type {HTMLElement} */ box) => state.sticks && (box.scrollTop = box.scrollHeight),
  };
}
