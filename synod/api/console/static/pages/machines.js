import { drainAction } from "../actions.js";
import { buttons } from "../dialog.js";
import { h } from "../dom.js";
import { count, cpu, memory, number } from "../format.js";
import { list } from "../lists.js";
import { measure, offeredOn, tasksOn, tiles, used } from "../map.js";
import { history, machineName, machines, tasks } from "../model.js";
import { plot } from "../plots.js";
import { rows } from "../replica.js";
import { spanChoice, usage } from "../usage.js";
import { watch } from "../watch.js";
import {
  ago,
  badge,
  columns,
  facts,
  machineLink,
  meter,
  missing,
  problem,
  section,
  title,
} from "../widgets.js";
import { liveFirst, taskList } from "./tasks.js";

/** @param {Machine} machine */
export const machineTexts = ({ id, host, zone, state, pool }) => [id, host, zone, state, pool ?? ""];

/** @type {Column<Machine>[]} */
const COLUMNS = [
  ["Machine", ({ id }) => machineLink(id)],
  ["State", ({ state, reason }) => [badge(state), reason && ` ${reason}`]],
  ["Zone", ({ zone }) => zone, "minor"],
  [
    "CPU",
    (machine) => [meter(used(machine, "cpu")), `${cpu(machine.left.cpu)} free`],
    "minor",
    ({ left }) => left.cpu,
  ],
  [
    "Memory",
    (machine) => [meter(used(machine, "memory")), `${memory(machine.left.memory)} free`],
    "minor",
    ({ left }) => left.memory,
  ],
  ["Tasks", (machine) => number(tasksOn(machine).length), "number", (machine) => tasksOn(machine).length],
];

/** @type {Column<Machine>[]} */
const WITH_POOL = [...COLUMNS.slice(0, 2), ["Pool", ({ pool }) => pool ?? "", "minor"], ...COLUMNS.slice(2)];

export const machinesPage = () =>
  h(
    "div.page",
    null,
    title("Machines", count(machines().length, "container instance")),
    list("machines", machines(), machineTexts, machines().some(({ pool }) => pool) ? WITH_POOL : COLUMNS),
  );

/** @param {string} id */
export function machinePage(id) {
  const machine = rows.machines.get(id);
  if (!machine) return missing(`machine ${machineName(id)}`);
  const { value: more, trouble } = watch("machines", { id });
  const own = tasks().filter((task) => task.machine === id);
  const attributes = more?.attributes.filter(([name]) => !name.includes(".capability.")) ?? [];
  return h(
    "div.page",
    null,
    title(machineName(id), badge(machine.state), buttons([drainAction(machine)], more?.may)),
    problem(trouble),
    problem(machine.reason ?? ""),
    h(
      "div.cards",
      null,
      h("div.machine", { class: machine.state }, tiles(machine, measure(), true)),
      plot("CPU reserved", history(own).cpu, cpu, { remark: `of ${cpu(machine.has.cpu)}` }),
      plot("Memory reserved", history(own).memory, memory, { remark: `of ${memory(machine.has.memory)}` }),
      more?.usage && usage("machines", id, machine.has),
    ),
    more?.usage && spanChoice(),
    columns(section("Tasks", null, taskList(liveFirst(own), "Machine")), [
      section(
        "Details",
        null,
        facts([
          ["ID", h("code", null, id)],
          ["Host", machine.host],
          ["Pool", machine.pool],
          ["Offered to frameworks", offeredOn(machine)],
          ["Address", more?.address],
          [
            machine.state === "away" ? "Disconnected" : "Connected",
            machine.since ? ago(machine.since) : null,
          ],
        ]),
      ),
      attributes.length > 0 &&
        section("Attributes", null, facts(attributes.map(([name, value]) => [name, value || "yes"]))),
    ]),
  );
}
