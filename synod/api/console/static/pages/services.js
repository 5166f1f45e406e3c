import { serviceActions } from "../actions.js";
import { get } from "../api.js";
import { buttons } from "../dialog.js";
import { h } from "../dom.js";
import { count, number } from "../format.js";
import { list, paged, table } from "../lists.js";
import { FOLLOWED_MAX, lastLines, logs } from "../logs.js";
import { history, services, tasks } from "../model.js";
import { plot } from "../plots.js";
import { applyCompose } from "../projects.js";
import { reachedAt } from "../reached.js";
import { pastRevision, rows } from "../replica.js";
import { START_SERVICE, startButtons, updateActions } from "../starting.js";
import { inSpan, spanChoice, usage } from "../usage.js";
import { repeated, watch } from "../watch.js";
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
  isBad,
  link,
  machineLink,
  meter,
  missing,
  problem,
  quiet,
  section,
  serviceEvent,
  swatch,
  synod,
  title,
  whyBox,
} from "../widgets.js";
import { liveFirst, taskList } from "./tasks.js";

const DEPLOYMENTS_SHOWN = 5;

/** @param {Service} service */
export const serviceTexts = (service) => [service.id, service.project, service.definition, service.health];

/** @type {Column<Service>[]} */
export const SERVICE_COLUMNS = [
  ["Service", ({ id }) => link("services", id, [swatch(id), id])],
  ["State", healthOf],
  [
    "Running",
    ({ running, wanted, health }) => [
      meter(running / wanted, health),
      h("span.unbroken", null, health === "finished" ? "done" : `${number(running)} of ${number(wanted)}`),
    ],
    "",
    ({ running }) => running,
  ],
  ["Definition", ({ definition }) => definitionLink(definition), "minor"],
  [
    "Last event",
    ({ events: [last] }) => last && ago(last.time),
    "number minor",
    ({ events }) => -(events[0]?.time ?? 0),
  ],
];

/** @type {Column<Service>[]} */
const WITH_PROJECT = [
  SERVICE_COLUMNS[0],
  ["Project", ({ project }) => project && link("projects", project), "minor"],
  ...SERVICE_COLUMNS.slice(1),
];

/** The deployments of now, then those of the past. @param {string} id @param {Deployment[]} current */
function deployments(id, current) {
  const ids = current.map((each) => each.id);
  const { value, trouble } = repeated(
    `deployments ${id}`,
    200,
    async (/** @type {{of: string} & Answers["deployments"] | undefined} */ before, signal) =>
      before?.of === ids.join()
        ? before
        : { of: ids.join(), ...(await get("deployments", { id, at: pastRevision() }, signal)) },
  );
  const all = [...current, ...(value?.deployments ?? []).filter((each) => !ids.includes(each.id))];
  /** @param {Deployment} deployment */
  function changes(deployment) {
    const before = all[all.indexOf(deployment) + 1]?.definition;
    return (
      before &&
      before !== deployment.definition &&
      definitionLink(deployment.definition, `from ${before}`, before)
    );
  }
  const [some, pager] = paged("deployments", all, DEPLOYMENTS_SHOWN);
  return section(
    "Deployments",
    trouble || (value?.compacted && "older history is compacted"),
    table("deployments", some, [
      ["Definition", ({ definition }) => definitionLink(definition)],
      ["State", ({ state, progress }) => [badge(state), progress && quiet(` · ${progress}`)]],
      ["Changes", changes, "minor"],
      ["Running", ({ running }) => number(running), "number"],
      ["Failed", ({ failed }) => number(failed), "number minor"],
      ["Started", ({ created }) => ago(created), "number minor"],
    ]),
    pager,
  );
}

/** @param {string} id @param {Scaling} scaling */
const scalingOf = (id, { minimum, maximum, suspended, policies, actions }) =>
  section(
    "Scaling",
    `between ${number(minimum)} and ${count(maximum, "task")}` +
      (suspended.length ? `; suspended: ${suspended.join(", ")}` : ""),
    facts([...policies, ...actions].map(({ name, rule }) => [name, rule])),
    command(synod(`service autoscale ${id}`)),
  );

export const servicesPage = () =>
  h(
    "div.page",
    null,
    title("Services", count(services().length, "service"), startButtons([START_SERVICE, applyCompose()])),
    services().length
      ? list(
          "services",
          services(),
          serviceTexts,
          services().some(({ project }) => project) ? WITH_PROJECT : SERVICE_COLUMNS,
        )
      : empty(
          "A service keeps a number of tasks running, and replaces them in rolling updates.",
          synod("service create web --image nginx --port 80 --expose 8080"),
          synod("apply compose.yaml"),
        ),
  );

/** @param {string} id */
export function servicePage(id) {
  const service = rows.services.get(id);
  if (!service) return missing(`service ${id}`);
  const { value: more, trouble } = watch("services", { id });
  const own = tasks().filter((task) => task.ofService && task.name === id);
  const ordered = liveFirst(own);
  const [events, pager] = paged("events", more?.events ?? [], 15);
  const running = inSpan(history(own).tasks);
  return h(
    "div.page",
    null,
    title(
      [swatch(id), id],
      [
        healthOf(service),
        " · ",
        definitionLink(service.definition),
        service.daemon && " · one on each machine",
        service.project && [" · project ", link("projects", service.project)],
      ],
      buttons([...updateActions(service, more?.containers ?? []), ...serviceActions(service)], more?.may),
    ),
    problem(trouble),
    more && more.addresses.length > 0 && section("Address", null, reachedAt(more.addresses)),
    whyBox(more?.why, "Why tasks are missing", more?.why?.task && lastLines(more.why.task)),
    more &&
      more.volumes.length > 0 &&
      section(
        "Volumes",
        null,
        facts(more.volumes.map(({ name, machine }) => [name, machine ? machineLink(machine) : "no machine"])),
      ),
    h(
      "div.cards",
      null,
      plot("Running", running.points, number, {
        axis: running.axis,
        value: number(service.running),
        isBad: isBad(service.health),
        remark: service.health === "finished" ? "all have finished" : `of ${number(service.wanted)} desired`,
      }),
      usage("services", id, ordered[0]),
    ),
    spanChoice(),
    columns(
      [
        more?.scaling && scalingOf(id, more.scaling),
        more && deployments(id, more.deployments),
        own.length > 0 &&
          section(
            "Logs",
            own.length > FOLLOWED_MAX && `of the ${FOLLOWED_MAX} newest tasks`,
            logs(id, ordered),
          ),
        section("Tasks", null, taskList(ordered, "Name", 10)),
      ],
      section(
        "Events",
        null,
        feed(events.map(({ time, text }) => ({ time, text: serviceEvent(text) }))),
        pager,
        command(synod(`service show ${id}`)),
      ),
    ),
  );
}
