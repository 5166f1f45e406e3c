// A log line as a terminal would show it: colours kept, other escape sequences dropped, and overwritten text gone.

import { h } from "./dom.js";

const COLOURS = ["black", "red", "green", "brown", "blue", "magenta", "cyan", "white"];
const CONTROL = /[\0-\x08\n-\x1f\x7f-\x9f]/;
/** A control sequence with its parameters and final byte; a string, such as a link; another escape; a character. */
const TOKEN = /\x1b\[([0-?]*)[ -/]*([@-~]?)|\x1b[\]PX^_][^\x07\x1b]*\x07?|\x1b[ -/]*[0-~]?|[^]/gu;

/** @typedef {{front: string, back: string, bold?: boolean, underline?: boolean, reverse?: boolean}} Style */
/** @type {Style} */
const PLAIN = { front: "default", back: "default" };
/** @type {Record<number, Partial<Style> | undefined>} */
const SWITCHES = {
  1: { bold: true },
  4: { underline: true },
  7: { reverse: true },
  22: { bold: false },
  24: { underline: false },
  27: { reverse: false },
  39: { front: "default" },
  49: { back: "default" },
};

/** @param {number[]} levels of red, green and blue */
const hex = (levels) => levels.map((level) => (level & 255).toString(16).padStart(2, "0")).join("");

/** Take the colour that follows code 38 or 48. @param {number[]} codes */
function extended(codes) {
  if (codes.shift() === 2) return hex([0, 0, 0].map(() => codes.shift() ?? 0));
  const index = (codes.shift() ?? 0) & 255;
  if (index < 16) return COLOURS[index % 8];
  if (index >= 232) return hex(Array(3).fill(8 + (index - 232) * 10));
  return hex(
    [36, 6, 1].map((step) => Math.floor((index - 16) / step) % 6).map((level) => level && 55 + level * 40),
  );
}

/** @param {Style} style @param {string} parameters */
function restyled(style, parameters) {
  const codes = parameters.split(";").map(Number);
  for (let code; (code = codes.shift()) !== undefined;) {
    const side = /^([39]|(4|10))([0-8])$/.exec(String(code));
    const colour = side && (side[3] === "8" ? extended(codes) : COLOURS[Number(side[3])]);
    style =
      code === 0
        ? PLAIN
        : { ...style, ...(side ? { [side[2] ? "back" : "front"]: colour } : SWITCHES[code]) };
  }
  return style;
}

/** @param {string} line @returns {StyledText[]} */
export function runsOf(line) {
  if (!CONTROL.test(line)) return [[line, "default", "default", ""]];
  /** @type {[string, Style][]} */
  const cells = [];
  let [style, column] = [PLAIN, 0];
  for (const [token, parameters, final] of line.matchAll(TOKEN)) {
    if (final === "m") style = restyled(style, parameters);
    else if (final === "K" && parameters !== "1") cells.length = column = parameters === "2" ? 0 : column;
    else if (token === "\r" || (final === "G" && Number(parameters) <= 1)) column = 0;
    else if (token === "\b") column = Math.max(0, column - 1);
    else if (!CONTROL.test(token)) cells[column++] = [token, style];
  }
  /** @type {StyledText[]} */
  const runs = [];
  cells.forEach(([character, style], place) => {
    if (style === cells[place - 1]?.[1]) return void (runs[runs.length - 1][0] += character);
    const on = Object.entries(style).flatMap(([name, value]) => (value === true ? name : []));
    runs.push([character, style.front, style.back, on.join(" ")]);
  });
  return runs;
}

/** @param {string} line */
export const plain = (line) =>
  runsOf(line)
    .map(([text]) => text)
    .join("");

/** @param {string} name */
function colour(name) {
  if (name === "default") return "";
  return /^[0-9a-f]{6}$/.test(name) ? `#${name}` : `var(--${name.replace("bright", "")})`;
}

/** @param {StyledText} run */
export function styled([text, front, back, styles]) {
  if (front === "default" && back === "default" && !styles) return text;
  const onColour = back !== "default" && front === "default" ? "var(--card)" : "";
  return h(
    "span.styled",
    { class: styles, style: { "--front": colour(front) || onColour, "--back": colour(back) } },
    text,
  );
}
