// The first page: how much runs, where, what waits, and what is happening.

import { session } from "../api.js";
import { h, kept } from "../dom.js";
import { count, duration, number, percent } from "../format.js";
import { map, measure } from "../map.js";
import { history, jobs, machines, room, services, sum, tally, tasks } from "../model.js";
import { latencyPlot, leaderOf, samples, syncLatency } from "../nodes.js";
import { plot, SAMPLES_MAX } from "../plots.js";
import { applyCompose } from "../projects.js";
import { derived, isLive, moment } from "../replica.js";
import { RUN_IMAGE, START_SERVICE, startButtons } from "../starting.js";
import { watch } from "../watch.js";
import {
  badge,
  command,
  empty,
  feed,
  isBad,
  link,
  machineLink,
  note,
  quiet,
  reasonOf,
  section,
  serviceEvent,
  synod,
  withLinks,
} from "../widgets.js";
import { commitsPlot, conflicts, lost, NO_LEADER } from "./journal.js";

const EVENTS_MAX = 8;
const WAITING_MAX = 3;
const FAILED_MAX = 3;
const FAILED_SHOWN_S = 24 * 3600;
const NODES_TO_SURVIVE = 3;

/** @template T @param {T[]} all @param {(item: T) => number} timeOf */
const latest = (all, timeOf) => [...all].sort((a, b) => timeOf(b) - timeOf(a)).slice(0, EVENTS_MAX);
const latestAlone = derived("tasks", () =>
  latest(
    tasks().filter((task) => !task.ofService),
    (task) => task.ended ?? task.created,
  ),
);
const latestMachines = derived("machines", () =>
  latest(
    machines().filter(({ since }) => since),
    ({ since }) => since ?? 0,
  ),
);

/** Return the course of a value while this page showed it. @param {number} value */
function observed(value) {
  const state = kept("waiting", () => ({ points: /** @type {Point[]} */ ([]) }));
  const time = Math.floor(moment());
  return (state.points = [
    ...state.points.filter(([then]) => then < time).slice(-SAMPLES_MAX),
    [time, value],
  ]);
}

function figures() {
  const { running, others } = tally();
  const queued = sum(jobs(), (job) => job.waiting);
  const waiting = sum(services(), (service) => service.unplaced) + queued;
  const missing = sum(services(), (each) =>
    each.health === "finished" ? 0 : Math.max(0, each.wanted - each.running - each.pending),
  );
  const by = measure();
  const { has, left } = room(by);
  const claimed = history(tasks())[by];
  const unclaimed = left + (claimed.at(-1)?.[1] ?? 0);
  const other =
    by === "cpu" ? `CPU · ${percent(room("memory").share)} RAM` : `RAM · ${percent(room("cpu").share)} CPU`;
  return h(
    "div.figures",
    null,
    plot("Tasks", history(tasks()).tasks, number, {
      value: number(running),
      remark: `of ${number(running + others + missing + queued)} desired`,
    }),
    plot(
      "Free capacity",
      claimed.map(([time, value]) => [time, has && Math.min(1, Math.max(0, unclaimed - value) / has)]),
      percent,
      { remark: other },
    ),
    plot("Waiting", observed(waiting), number, { isBad: waiting > 0, remark: "for placement" }),
    commitsPlot(),
    session.known?.journal && isLive() && latencyPlot("Commit latency", "commits"),
  );
}

/** @param {"services" | "jobs"} kind @param {string} id @param {string} name @param {string} lack */
function waiter(kind, id, name, lack, reason = "") {
  const why = watch(kind, { id }, 2000).value?.why;
  const hint = why?.help.length && !why.task ? `Suggestion: ${why.help[0]}` : reason || why?.reasons[0];
  return h(
    "li",
    { key: id },
    h("b", null, link(kind, id, name)),
    " ",
    h("span.warning", null, lack),
    note(withLinks(hint ?? "")),
  );
}

function waitingList() {
  const short = services().filter(({ health }) => isBad(health));
  const queued = jobs().filter(({ waiting }) => waiting > 0);
  const items = [
    ...short.slice(0, WAITING_MAX).map((service) => {
      const { id, health, running, wanted } = service;
      const lack = `${health}, ${running} of ${count(wanted, "task")} running`;
      return waiter("services", id, id, lack, reasonOf(service));
    }),
    ...queued
      .slice(-WAITING_MAX)
      .map(({ id, name, waiting, created }) =>
        waiter(
          "jobs",
          id,
          name,
          `${count(waiting, "task")} waiting, submitted ${duration(moment() - created)} ago`,
        ),
      ),
  ];
  const more = short.length + queued.length - items.length;
  return (
    items.length > 0 &&
    section("Waiting work", more > 0 && `and ${number(more)} more`, h("ul.entries", null, items))
  );
}

const failedJobs = derived("jobs", () =>
  jobs()
    .filter(({ state }) => state === "failed")
    .sort((a, b) => (b.ended ?? 0) - (a.ended ?? 0)),
);

function failedList() {
  const recent = failedJobs().filter(({ ended }) => moment() - (ended ?? 0) < FAILED_SHOWN_S);
  const items = recent
    .slice(0, FAILED_MAX)
    .map(({ id, name, ended, reason }) =>
      h(
        "li",
        { key: id },
        h("b", null, link("jobs", id, name)),
        " ",
        h("span.warning", null, `failed ${duration(moment() - (ended ?? 0))} ago`),
        note(withLinks(reason ?? "")),
      ),
    );
  const more = recent.length - items.length;
  return (
    items.length > 0 &&
    section("Failed jobs", more > 0 && `and ${number(more)} more in 24 h`, h("ul.entries", null, items))
  );
}

/** @param {Task} task */
function outcome({ ended, created, health, exit, machine }) {
  if (ended === undefined) return ["was placed on ", machineLink(machine)];
  const after = `after ${duration(ended - created)}`;
  return health === "failed"
    ? h("span.warning", null, `failed ${after}`)
    : `${exit === 0 ? "finished" : "was stopped"} ${after}`;
}

function happening() {
  /** @param {number} time @param {Child} who @param {Child} what */
  const event = (time, who, what) => ({ time, text: [h("b", null, who), " ", what] });
  /** @param {string} text */
  const gist = (text) => serviceEvent(text.split(/: \(task| because |\.$|\. /)[0]);
  const events = [
    ...latest(services(), ({ events }) => events[0]?.time ?? 0).flatMap(({ id, events }) =>
      events
        .filter(({ text }) => !text.endsWith("deployment completed."))
        .map(({ time, text }) => event(time, link("services", id), gist(text))),
    ),
    ...latestAlone().map((task) =>
      event(task.ended ?? task.created, link("tasks", task.id, task.name), outcome(task)),
    ),
    ...latestMachines().map(({ id, since, state }) =>
      event(
        since ?? 0,
        machineLink(id),
        state === "away" ? h("span.warning", null, "disconnected") : "connected",
      ),
    ),
  ];
  return section("Recent events", null, feed(latest(events, ({ time }) => time)));
}

function journal() {
  const sample = samples().at(-1);
  const nodes = sample?.nodes.map((node) =>
    h(
      "li",
      null,
      badge(node.role, `node ${node.id}`),
      quiet(
        node.role === "leader" ? h("b", null, "leader") : node.role,
        node.syncs && ` · sync ${syncLatency(node)}`,
      ),
    ),
  );
  return section(
    "Journal",
    !isLive() && "current state",
    h("ul.nodes", null, nodes),
    sample && !leaderOf(sample) && NO_LEADER,
  );
}

function firstSteps() {
  const survives = session.known?.journal && (samples().at(-1)?.nodes.length ?? 0) >= NODES_TO_SURVIVE;
  return [
    h(
      "div.empty",
      null,
      note("Nothing is running yet. Start something, and watch its tasks arrive."),
      h(
        "div.filter.first",
        null,
        startButtons([START_SERVICE, applyCompose(), { ...RUN_IMAGE, label: "Run an image once" }]),
      ),
      command(`${synod("run --count 3")} -- sleep 600`),
    ),
    survives &&
      empty(
        "Then kill the journal's leader: tasks keep running, and another node takes over. Every change is a commit, so the slider below can replay it all.",
        "synod kill leader",
      ),
  ];
}

export function clusterPage() {
  const hasJournal = session.known?.journal;
  // Processes that start together offer the same, and one of them wins: that is no news.
  const conflict =
    hasJournal && tasks().length > 0 && conflicts().find(({ label, winner }) => label !== winner);
  return [
    h("h1.unseen", null, "Cluster"),
    figures(),
    h(
      "div.board",
      null,
      h(
        "div.map",
        null,
        machines().length
          ? map()
          : empty("No machine has joined this cluster. Each one runs an agent.", "synod agent --help"),
        machines().length > 0 && !tasks().length && isLive() && firstSteps(),
      ),
      h(
        "div.side",
        null,
        hasJournal && journal(),
        waitingList(),
        failedList(),
        happening(),
        conflict && section("Last conflict", link("journal", "", "all"), note(lost(conflict))),
      ),
    ),
  ];
}
