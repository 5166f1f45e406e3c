import { stopAction } from "../actions.js";
import { amend, here } from "../address.js";
import { buttons } from "../dialog.js";
import { h } from "../dom.js";
import { cpu, memory, number, quoted, short } from "../format.js";
import { list, table } from "../lists.js";
import { logs } from "../logs.js";
import { machineName, placed, tasks } from "../model.js";
import { derived, isLive, rows } from "../replica.js";
import { runButtons } from "../starting.js";
import { shellOf, terminal } from "../terminal.js";
import { spanChoice, usage } from "../usage.js";
import { watch } from "../watch.js";
import {
  ago,
  badge,
  columns,
  command,
  definitionLink,
  empty,
  facts,
  feed,
  healthOf,
  link,
  machineLink,
  missing,
  problem,
  quiet,
  section,
  select,
  swatch,
  synod,
  taskLink,
  title,
  whyBox,
} from "../widgets.js";

/** @param {Task} task */
export const taskTexts = (task) => [
  task.id,
  task.name,
  task.definition,
  task.health,
  task.reason ?? "",
  ...Object.values(task.mesos ?? {}),
  task.machine,
  rows.machines.get(task.machine)?.host ?? "",
];
/** @param {Task[]} some */
export const liveFirst = (some) =>
  some.filter(({ state }) => state !== "stopped").concat(some.filter(({ state }) => state === "stopped"));
const ordered = derived("tasks", () => liveFirst(tasks()));

/** @type {Column<Task>[]} */
export const TASK_COLUMNS = [
  [
    "Task",
    ({ id, mesos }) => [
      taskLink(id),
      mesos?.task_id && h("div.quiet.small", { title: "Its Mesos task ID" }, mesos.task_id),
    ],
    "",
    ({ id }) => id,
  ],
  [
    "Name",
    ({ name, ofService }) => [swatch(name), ofService ? link("services", name) : name],
    "",
    ({ name }) => name,
  ],
  [
    "State",
    (task) =>
      task.state === "stopped"
        ? h(
            "span",
            { title: task.reason },
            badge(task.health),
            Boolean(task.health === "failed" && task.exit) && quiet(` exit ${task.exit}`),
          )
        : healthOf(task),
    "",
    ({ health }) => health,
  ],
  ["Machine", ({ machine }) => machineLink(machine), "minor", ({ machine }) => machineName(machine)],
  ["Definition", ({ definition }) => definitionLink(definition), "minor", ({ definition }) => definition],
  ["CPU", (task) => cpu(task.cpu), "number minor", (task) => task.cpu],
  ["Memory", (task) => memory(task.memory), "number minor", (task) => task.memory],
  ["Placed", ({ created }) => ago(created), "number minor", ({ created }) => -created],
];

/** @type {Column<Container>[]} */
const CONTAINERS = [
  ["Name", ({ name }) => h("span.unbroken", null, name)],
  ["State", ({ state, health }) => badge(state === "running" && health.endsWith("healthy") ? health : state)],
  ["Image", ({ image }) => image, "minor"],
  ["Command", (container) => h("code.clipped", { title: container.command }, container.command), "minor"],
  ["Ports", ({ ports }) => ports.join(", ")],
];

/** @param {Task[]} some @param {string} [without] a column @param {number} [size] */
export const taskList = (some, without, size) =>
  list(
    "tasks",
    some,
    taskTexts,
    TASK_COLUMNS.filter(([name]) => name !== without),
    size,
  );

export const tasksPage = () =>
  h(
    "div.page",
    null,
    title(
      "Tasks",
      `${number(placed().length)} placed · ${number(tasks().length - placed().length)} stopped`,
      runButtons(),
    ),
    tasks().length
      ? taskList(ordered())
      : empty("A task is one or more containers on one machine.", `${synod("run --count 3")} -- sleep 600`),
  );

/** @param {string} id */
export function taskPage(id) {
  const shell = shellOf(id); // also at a moment when the task did not exist
  const task = rows.tasks.get(id);
  if (!task) return missing(`task ${short(id)}`);
  const { value: more, trouble } = watch("tasks", { id });
  const names = more?.containers.map(({ name }) => name) ?? [];
  const container = names.find((name) => name === here.query.container) ?? names[0];
  const mayExec =
    isLive() && task.state === "running" && task.health !== "away" && more?.may.includes("ExecuteCommand");
  const plots = usage("tasks", id, task);
  const containers = (more?.containers ?? []).map((each) =>
    task.health === "away" ? { ...each, state: "unknown" } : each,
  );
  return h(
    "div.page",
    null,
    title(
      [swatch(task.name), `${task.name} ${short(id)}`],
      task.state === "stopped" ? badge(task.health) : healthOf(task),
      !task.state.startsWith("stop") && buttons([stopAction(task)], more?.may),
    ),
    problem(trouble),
    whyBox(more?.why),
    columns(
      [
        plots && h("div.cards", null, plots),
        spanChoice(),
        section("Containers", null, table("containers", containers, CONTAINERS)),
        container &&
          section(
            "Logs",
            names.length > 1 && select("Container", container, names, (name) => amend({ container: name })),
            logs(id, [task], container),
            command(synod(`logs ${short(id)} --container ${quoted(container)} --follow`)),
          ),
        terminal(shell, id, container, Boolean(container && mayExec)),
      ],
      [
        section(
          "Details",
          null,
          facts([
            ["ID", h("code", null, id)],
            ["Service", task.ofService && link("services", task.name)],
            ["Job", task.job && link("jobs", task.job)],
            ["Framework", task.mesos && `${task.name} (${task.mesos.framework_id})`],
            ["Mesos task", task.mesos?.task_id],
            ["Executor", task.mesos?.executor_id],
            ["Machine", machineLink(task.machine)],
            ["Definition", definitionLink(task.definition)],
            ["Reserved", `${cpu(task.cpu)}, ${memory(task.memory)}`],
            ["Started by", more?.startedBy],
            ...(more?.tags ?? []),
          ]),
        ),
        section("Events", null, feed(more?.events ?? [])),
      ],
    ),
  );
}
