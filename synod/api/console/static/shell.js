// Commands and variables, as people type them into a form.

import { quoted } from "./format.js";

const PIECE = /'([^']*)'|"((?:\\.|[^"\\])*)"|\\(.)|([^\s'"\\])/g;
const WORD = new RegExp(`(?:${PIECE.source})+`, "g");

/** Split a command into words as a shell would. What only a shell could run is refused. @param {string} line */
export function wordsOf(line) {
  if (line.replace(WORD, "").trim())
    throw new Error("The command has a quote that is not closed, or ends with a backslash.");
  const [operator] = /[&|;<>]+|\$[\w{(]/.exec(line.replace(PIECE, (...groups) => groups[4] ?? " ")) ?? [];
  if (operator)
    throw new Error(
      `No shell runs the command, so ${operator.replace(/^\$./, "$")} would be plain text. Quote it, or write: sh -c ${quoted(line.trim())}`,
    );
  return (line.match(WORD) ?? []).map((each) =>
    each.replace(
      PIECE,
      (_, single, double, escaped, bare) =>
        single ?? double?.replace(/\\(["\\$`])/g, "$1") ?? escaped ?? bare,
    ),
  );
}

/** Return a command so that a shell passes the same words on, and expands nothing. @param {string} line */
export function commandLine(line) {
  try {
    return wordsOf(line).map(quoted).join(" ");
  } catch {
    return "COMMAND";
  }
}

/** Return the lines that are neither empty nor comments. @param {string} text */
export const settingLines = (text) =>
  text
    .split("\n")
    .map((line, place) => ({ line: line.trim(), number: place + 1 }))
    .filter(({ line }) => line && !line.startsWith("#"));

/** @param {string} text lines of NAME=value */
export const variablesOf = (text) =>
  Object.fromEntries(
    settingLines(text).map(({ line, number }) => {
      const [, name, value] = /^([^\s=]+)=(.*)$/.exec(line) ?? [];
      if (!name) throw new Error(`Line ${number} of the environment: expected NAME=value.`);
      return [name, value];
    }),
  );
