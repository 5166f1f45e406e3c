// Jobs, what waits for room, and the tasks that belong to no service or job.

import { jobActions } from "../actions.js";
import { operate } from "../api.js";
import { buttons } from "../dialog.js";
import { h } from "../dom.js";
import { duration, number, quoted } from "../format.js";
import { graph, progress, stateBadge, timeline } from "../graph.js";
import { filter, filterWords, matching, pagedTable } from "../lists.js";
import { jobs, sum, tasks } from "../model.js";
import { derived, isLive, moment, rows } from "../replica.js";
import { runButtons } from "../starting.js";
import { repeated, watch } from "../watch.js";
import {
  ago,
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
  withLinks,
} from "../widgets.js";
import { queueSection, teamName } from "./shares.js";
import { TASK_COLUMNS, taskList, taskTexts } from "./tasks.js";

const alone = derived("tasks", () => tasks().filter((task) => !task.ofService && !task.job));

/** @param {Job} job */
const took = ({ started, ended }) => started && duration((ended ?? moment()) - started);

/** @param {Job} job */
export const jobTexts = ({ id, name, state, team, owner }) => [id, name, state, team, owner];

/** @type {Column<Job>[]} */
const COLUMNS = [
  ["Job", ({ id }) => link("jobs", id)],
  ["State", ({ state }) => stateBadge(state)],
  ["Tasks", ({ tasks }) => progress(tasks), "", ({ tasks }) => sum(Object.values(tasks), Number)],
  ["Team", ({ team }) => teamName(team), "minor"],
  ["Priority", ({ priority }) => number(priority), "number minor", ({ priority }) => priority],
  ["Duration", took, "number minor", ({ started, ended }) => (started ? (ended ?? moment()) - started : 0)],
  ["Submitted", ({ created }) => ago(created), "number minor", ({ created }) => -created],
];

/** @type {Column<JobStep>[]} */
const STEP_COLUMNS = [
  ["Step", ({ step }) => step],
  ["State", ({ state }) => stateBadge(state)],
  ["Reason", ({ waiting, reason }) => withLinks([reason, waiting].filter(Boolean).join("; "))],
];

export function jobsPage() {
  const found = matching(jobs(), filterWords(), jobTexts);
  const started = matching(alone(), filterWords(), taskTexts);
  return h(
    "div.page",
    null,
    title("Jobs", "Work that runs once.", runButtons()),
    queueSection(),
    filter("jobs", found.length + started.length, jobs().length + alone().length),
    section(
      "All jobs",
      jobs().length > 1 && "unfinished first, then the newest",
      jobs().length
        ? pagedTable("jobs", found, COLUMNS, 15)
        : empty("There are no jobs.", synod("job run FILE")),
    ),
    section("Other tasks", null, pagedTable("tasks", started, TASK_COLUMNS)),
  );
}

/** Asked for again only when more tasks have failed: it reads logs from the agents. @param {Job} job */
function failures(job) {
  if (!job.tasks.failed || !isLive()) return null;
  /** @param {Failure[] | undefined} before @returns {Promise<Failure[]>} */
  const ask = async (before) => before ?? (await operate("DescribeJob", { job: job.id })).result.failures;
  const { value, trouble } = repeated(`failures ${job.id} ${Math.min(job.tasks.failed, 12)}`, 5000, ask);
  const shown = (value ?? []).map((each) =>
    h(
      "div",
      null,
      h("h3", null, `${each.step}[${each.index}], attempt ${each.attempt}`),
      h("p", null, each.exit_code === null ? each.reason : `Exit code ${each.exit_code}. ${each.reason}`),
      each.command && h("pre.said", null, `$ ${each.command}`),
      h("pre.said", null, each.lines.join("\n") || each.log_trouble || "No output."),
    ),
  );
  return section("Failures", null, problem(trouble), shown);
}

/** @param {Job} job @param {JobStep[]} steps */
function pictures(job, steps) {
  const { value, trouble } = watch("attempts", { id: job.id }, 1000);
  const explained = steps.filter(({ waiting, reason }) => waiting || reason);
  return [
    section("Steps", null, steps.length > 0 && graph(steps)),
    explained.length > 0 &&
      section("Waiting or failed steps", null, pagedTable("steps", explained, STEP_COLUMNS, 15)),
    failures(job),
    section(
      "Timeline",
      value?.more && "of the first tasks",
      problem(trouble),
      value && timeline(value.attempts),
    ),
  ];
}

/** @param {string} id */
export function jobPage(id) {
  const job = rows.jobs.get(id);
  if (!job) return missing("such job");
  const { value: more, trouble } = watch("jobs", { id }, 500);
  return h(
    "div.page",
    null,
    title(
      `Job ${job.name}`,
      [stateBadge(job.state), job.ended && job.reason && ` ${job.reason}`],
      buttons(jobActions(job), more?.may),
    ),
    problem(trouble),
    job.state === "waiting" && whyBox(more?.why),
    columns(
      job.placed
        ? section("Placed tasks", null, taskList(job.placed.flatMap((task) => rows.tasks.get(task) ?? [])))
        : pictures(job, more?.steps ?? []),
      section(
        "Details",
        null,
        facts([
          ["ID", h("code", null, id)],
          ["Team", teamName(job.team)],
          ["Owner", job.owner],
          ["Priority", number(job.priority)],
          ["Submitted", ago(job.created)],
          ["Duration", took(job)],
        ]),
        isLive() && !job.placed && command(synod(`job logs ${quoted(id)}`)),
      ),
    ),
  );
}
