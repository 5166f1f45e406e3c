import { scheduleActions } from "../actions.js";
import { buttons } from "../dialog.js";
import { h } from "../dom.js";
import { clock, count, duration } from "../format.js";
import { list } from "../lists.js";
import { schedules } from "../model.js";
import { rows } from "../replica.js";
import { watch } from "../watch.js";
import {
  ago,
  badge,
  columns,
  definitionLink,
  empty,
  facts,
  link,
  missing,
  problem,
  quiet,
  section,
  synod,
  taskLink,
  title,
} from "../widgets.js";

/** @param {Schedule} schedule */
const stateOf = ({ enabled }) => (enabled ? "enabled" : "paused");
/** @param {Schedule} schedule */
const when = ({ expression, timezone }) => [h("code", null, expression), quiet(` ${timezone}`)];
/** @param {Schedule} schedule */
export const scheduleTexts = (schedule) => [
  schedule.id,
  schedule.definition,
  stateOf(schedule),
  schedule.last?.state ?? "",
];

/** @type {Column<Schedule>[]} */
const COLUMNS = [
  ["Schedule", ({ id }) => link("schedules", id)],
  ["State", (schedule) => badge(stateOf(schedule))],
  ["Expression", when, "minor"],
  ["Definition", ({ definition }) => definitionLink(definition), "minor"],
  [
    "Last run",
    ({ last }) => (last ? [badge(last.state), " ", quiet(ago(last.time))] : quiet("none yet")),
    "",
    ({ last }) => -(last?.time ?? 0),
  ],
];

/** @type {Column<ScheduledRun>[]} */
const RUNS = [
  ["Due", ({ time }) => clock(time), "", ({ time }) => time],
  ["Outcome", ({ state, reason }) => [badge(state), " ", quiet(reason)]],
  ["Task", ({ task }) => rows.tasks.has(task) && taskLink(task)],
  ["Ended after", ({ time, ended }) => ended && duration(ended - time), "number minor"],
];

export const schedulesPage = () =>
  h(
    "div.page",
    null,
    title("Schedules", count(schedules().length, "schedule")),
    schedules().length
      ? list("schedules", schedules(), scheduleTexts, COLUMNS)
      : empty("A schedule runs a task at given times.", `${synod('cron add "0 3 * * *"')} -- /opt/backup`),
  );

/** @param {string} id */
export function schedulePage(id) {
  const schedule = rows.schedules.get(id);
  if (!schedule) return missing(`schedule ${id}`);
  const { value: more, trouble } = watch("schedules", { id });
  return h(
    "div.page",
    null,
    title(id, badge(stateOf(schedule)), buttons(scheduleActions(schedule), more?.may)),
    problem(trouble),
    columns(
      section(
        "Runs",
        null,
        more && list("runs", more.runs, ({ time, state, reason }) => [clock(time), state, reason], RUNS),
      ),
      section(
        "Details",
        null,
        facts([
          ["Expression", when(schedule)],
          ["Next run", more?.next && clock(more.next)],
          ["Definition", definitionLink(schedule.definition)],
          ["Overlap", more?.overlap],
          ["Description", more?.description],
        ]),
      ),
    ),
  );
}
