// Jobs: runs in the queue, and the tasks that belong to no service.

import { runButton } from "../actions.js";
import { h } from "../dom.js";
import { count, number, short } from "../format.js";
import { filter, filterWords, matching, pagedTable } from "../lists.js";
import { jobName, jobs, tasks } from "../model.js";
import { derived, rows } from "../replica.js";
import { watch } from "../watch.js";
import {
  ago,
  badge,
  columns,
  command,
  empty,
  facts,
  link,
  missing,
  problem,
  section,
  synod,
  title,
  whyBox,
} from "../widgets.js";
import { TASK_COLUMNS, taskList, taskTexts } from "./tasks.js";

const alone = derived("tasks", () => tasks().filter((task) => !task.ofService));

/** @type {Column<Job>[]} */
const COLUMNS = [
  ["Job", (job) => h("code", null, link("jobs", job.id, jobName(job)))],
  ["Definition", ({ definition }) => definition],
  ["Waiting", ({ waiting }) => badge("waiting", count(waiting, "task"))],
  ["Why", ({ reason }) => h("span.clipped", null, short(reason)), "minor"],
  ["Owner", ({ owner }) => owner, "minor"],
  ["Priority", ({ priority }) => number(priority), "number minor"],
  ["Queued", ({ created }) => ago(created), "number minor"],
];

export function jobsPage() {
  const queued = matching(jobs(), filterWords(), ({ id, definition, owner }) => [
    id,
    definition,
    owner,
    "waiting",
  ]);
  const started = matching(alone(), filterWords(), taskTexts);
  return h(
    "div.page",
    null,
    title("Jobs", "Work that runs once.", runButton()),
    filter("jobs", queued.length + started.length, jobs().length + alone().length),
    section(
      "In the queue",
      jobs().length > 1 && "by priority, then age",
      jobs().length
        ? pagedTable("queue", queued, COLUMNS, 15)
        : empty("Nothing is waiting for capacity.", `${synod("run --wait-for-capacity")} -- ./job.sh`),
    ),
    section("Running and finished", null, pagedTable("tasks", started, TASK_COLUMNS)),
  );
}

/** @param {string} id */
export function jobPage(id) {
  const job = rows.jobs.get(id);
  if (!job) return missing("such job in the queue");
  const { value: more, trouble } = watch("jobs", { id });
  return h(
    "div.page",
    null,
    title(`Job ${jobName(job)}`, badge("waiting", `${count(job.waiting, "task")} waiting`)),
    problem(trouble),
    whyBox(more?.why),
    columns(
      section("Placed so far", null, taskList(job.placed.flatMap((task) => rows.tasks.get(task) ?? []))),
      section(
        "About",
        null,
        facts([
          ["Definition", job.definition],
          ["Owner", job.owner],
          ["Priority", number(job.priority)],
          ["Queued", ago(job.created)],
        ]),
        command(synod(`unqueue ${jobName(job)}`)),
      ),
    ),
  );
}
