// What people do to things that exist.

import { href } from "./address.js";
import { get, operate, post } from "./api.js";
import { quoted, short } from "./format.js";
import { machineName } from "./model.js";
import { definitionLink, synod } from "./widgets.js";

/** @import {Action, Values} from "./dialog.js" */

const DEFINITION = "Task definition";

/** @param {Service} service @returns {Action[]} */
export function serviceActions({ id, wanted, daemon, deleted, definition }) {
  if (deleted) return [];
  const common = { subject: id, operation: "UpdateService" };
  /** @type {Action} */
  const scale = {
    ...common,
    verb: "Scale",
    effect: "Tasks are started or stopped until this many are running.",
    fields: { Tasks: { type: "number", min: 0, value: wanted } },
    params: (values) => ({ service: id, desiredCount: Number(values.Tasks) }),
    line: (values) => synod(`service scale ${id} ${quoted(values.Tasks)}`),
  };
  let same = ""; // the present definition, if it ran other images before
  const target = (/** @type {Values} */ values) => (values[DEFINITION] === same ? "" : values[DEFINITION]);
  return [
    ...(daemon ? [] : [scale]),
    {
      ...common,
      verb: "Redeploy",
      effect: "Every task is replaced, within the service's bounds for a rolling update.",
      params: () => ({ service: id, forceNewDeployment: true }),
      line: () => synod(`service restart ${id}`),
    },
    {
      ...common,
      verb: "Roll back",
      effect:
        "A rolling update to an earlier version and the images that it ran; by default the last healthy one.",
      fields: { [DEFINITION]: {} },
      suggest: async () => {
        const { definition, isSame } = await get("rollback", { id });
        same = isSame ? definition : "";
        return [definition];
      },
      aside: (values) =>
        values[DEFINITION] &&
        values[DEFINITION] !== definition &&
        definitionLink(values[DEFINITION], `See what changes from ${definition}`, definition),
      send: (values) => post("rollback", { id, to: target(values) }),
      line: (values) => synod(`service rollback ${id}${target(values) && ` --to ${quoted(target(values))}`}`),
    },
    {
      verb: "Delete",
      subject: id,
      effect:
        "Its tasks stop. A route created with it is deleted unless it has a host. Definitions and volumes stay.",
      operation: "DeleteService",
      send: () => operate("DeleteServices", { names: [id], force: true }),
      next: () => href("services"),
      line: () => synod(`service rm ${id} --force`),
    },
  ];
}

/** @param {Job} job @returns {Action[]} */
export function jobActions({ id, state, placed, waiting }) {
  /** @param {string} verb @param {string} operation @param {string} effect @returns {Action} */
  const action = (verb, operation, effect) => ({
    verb,
    subject: short(id),
    effect,
    operation: "StopTask",
    send: () => operate(operation, { job: id }),
    line: () => synod(`job ${verb.toLowerCase()} ${quoted(id)}`),
  });
  /** @type {Action} */
  const unqueue = {
    verb: "Unqueue",
    subject: short(id),
    effect: "No more of its tasks start. Those that were placed keep running.",
    operation: "StopTask",
    send: async () => {
      const { missing } = (await operate("DequeueRuns", { runs: [id] })).result;
      if (missing[id]) throw new Error(missing[id]);
    },
    next: () => (placed ? href("jobs") : ""),
    line: () => synod(`unqueue ${quoted(id)}`),
  };
  if (placed) return [unqueue];
  if (state === "waiting" || state === "running")
    return [
      ...(waiting ? [unqueue] : []),
      action("Cancel", "CancelJob", "Its tasks are stopped, and no others start."),
    ];
  return state === "succeeded" ? [] : [action("Retry", "RetryJob", "Unsuccessful tasks run again.")];
}

/** @param {Schedule} schedule @returns {Action[]} */
export const scheduleActions = ({ id, enabled }) => [
  {
    verb: enabled ? "Pause" : "Resume",
    subject: id,
    effect: enabled ? "It starts nothing until it is resumed." : "It starts runs again when they are due.",
    operation: "UpdateSchedule",
    send: () => operate("EnableSchedule", { name: id, enabled: !enabled }),
    line: () => synod(`cron ${enabled ? "pause" : "resume"} ${id}`),
  },
  {
    verb: "Delete",
    subject: id,
    effect: "Tasks that it started keep running.",
    operation: "DeleteSchedule",
    send: () => operate("DeleteSchedule", { name: id }),
    next: () => href("schedules"),
    line: () => synod(`cron rm ${id}`),
  },
];

/** @param {Task} task @returns {Action} */
export const stopAction = ({ id, ofService }) => ({
  verb: "Stop",
  subject: `task ${short(id)}`,
  effect: ofService ? "Its service starts another one." : "It will not be restarted.",
  operation: "StopTask",
  params: () => ({ task: id, reason: "Stopped in the console" }),
  line: () => synod(`stop ${short(id)}`),
});

/** @param {Machine} machine @returns {Action} */
export const drainAction = ({ id, draining }) => ({
  verb: draining ? "Activate" : "Drain",
  subject: machineName(id),
  effect: draining
    ? "It takes new tasks again."
    : "It takes no new tasks, and its service tasks move to other machines.",
  operation: "UpdateContainerInstancesState",
  params: () => ({ containerInstances: [id], status: draining ? "ACTIVE" : "DRAINING" }),
  line: () => synod(`instance ${draining ? "activate" : "drain"} ${short(id)}`),
});
