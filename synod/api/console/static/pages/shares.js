// How teams share the cluster, and whose turn it is.

import { h } from "../dom.js";
import { count, cpu, memory, number, percent, short } from "../format.js";
import { table } from "../lists.js";
import { watch } from "../watch.js";
import { link, meter, problem, quiet, section } from "../widgets.js";

const EVERY_MS = 1000;

/** @param {string} team */
export const teamName = (team) => team || quiet("operator");

/** @param {Record<string, number>} given */
const amounts = (given) =>
  Object.entries(given)
    .map(([name, value]) => {
      if (name === "cpu" || name === "memory") return { cpu, memory }[name](value);
      return name === "tasks" ? count(value, "task") : `${number(value)} ${name.replace("resource:", "")}`;
    })
    .join(", ");

/** @type {Column<Standing>[]} */
const STANDING = [
  ["Team", ({ id }) => teamName(id)],
  ["Share", ({ dominant }) => h("span.unbroken", null, meter(dominant), percent(dominant))],
  ["Usage", ({ used }) => amounts(used)],
  ["Weight", ({ weight }) => String(weight), "number minor"],
  ["Guaranteed", ({ guaranteed }) => amounts(guaranteed), "minor"],
  ["Maximum", ({ maximum }) => amounts(maximum), "minor"],
  ["Waiting", ({ waiting }) => number(waiting), "number"],
];

/** @type {Column<Turn>[]} */
const TURN = [
  ["Work", ({ section, name, step }) => [link(section, name), step && quiet(` ${step}`)]],
  ["Team", ({ team }) => teamName(team), "minor"],
  ["Tasks", ({ count: tasks }) => number(tasks), "number"],
  ["Reason", ({ reason }) => h("span.clipped", { title: reason }, short(reason))],
  ["Priority", ({ priority }) => number(priority), "number minor"],
];

export function sharesSection() {
  const teams = watch("shares", {}, EVERY_MS).value?.teams ?? [];
  const remark = "dominant share: a team's largest fraction of any resource";
  return (
    teams.some(({ id }) => id) && section("Shares of this cluster", remark, table("shares", teams, STANDING))
  );
}

export function queueSection() {
  const { value, trouble } = watch("shares", {}, EVERY_MS);
  const turns = value?.waiting ?? [];
  return [
    problem(trouble),
    turns.length > 0 && section("Waiting for capacity", "in scheduling order", table("queue", turns, TURN)),
  ];
}
