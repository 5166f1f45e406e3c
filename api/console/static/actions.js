// The few things that people do. Each acts through the API, confirmed beside the command that does the same.

import { clusterName, ecs, get, post, session } from "./api.js";
import { h, redraw } from "./dom.js";
import { count, messageOf, quoted, short } from "./format.js";
import { machineName } from "./model.js";
import { isLive } from "./replica.js";
import { command, note, problem, quiet, synod } from "./widgets.js";

/**
 * @typedef {Record<string, string>} Values
 * @typedef {object} Action
 * @property {string} verb
 * @property {string} subject
 * @property {string} effect
 * @property {string} operation
 * @property {Record<string, Props>} [fields] inputs by label
 * @property {() => Promise<string[]>} [suggest] for the first field, which is filled with the first of them
 * @property {(values: Values) => object} [params]
 * @property {(values: Values) => Promise<any>} [send] in place of the call of `operation`
 * @property {(values: Values) => string} line
 */

/** @typedef {{action: Action, values: Values, suggested: string[], trouble: string, isBusy: boolean}} Asked */

/** @type {Asked | null} */
let open = null;
const DEFINITION = "Task definition";

/** @param {Service} service @returns {Action[]} */
export function serviceActions({ id, wanted, daemon }) {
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
      send: (values) => post("rollback", { id, to: target(values) }),
      line: (values) => synod(`service rollback ${id}${target(values) && ` --to ${quoted(target(values))}`}`),
    },
  ];
}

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
    : "It takes no new tasks, and those of services move elsewhere.",
  operation: "UpdateContainerInstancesState",
  params: () => ({ containerInstances: [id], status: draining ? "ACTIVE" : "DRAINING" }),
  line: () => synod(`instance ${draining ? "activate" : "drain"} ${short(id)}`),
});

/** @type {Action} */
const RUN = {
  verb: "Run",
  subject: "tasks",
  effect: "They run once, wherever there is capacity now.",
  operation: "RunTask",
  fields: { [DEFINITION]: {}, Tasks: { type: "number", min: 1, max: 10, value: 1 } },
  suggest: async () => (await ecs("ListTaskDefinitionFamilies", { status: "ACTIVE" })).families,
  params: (values) => ({
    taskDefinition: values[DEFINITION],
    count: Number(values.Tasks),
    startedBy: "console",
  }),
  line: (values) =>
    `aws ecs run-task --cluster ${quoted(clusterName())} --task-definition ${quoted(values[DEFINITION])} --count ${quoted(values.Tasks)}`,
};

export const runButton = () =>
  session.known?.clusters.some(({ name, mayRun }) => mayRun && name === clusterName()) &&
  buttons([RUN], [RUN.operation]);

/** The past cannot be changed. @param {Action[]} actions @param {string[]} [may] operations */
export const buttons = (actions, may = []) =>
  actions.map(
    (action) =>
      isLive() && may.includes(action.operation) && h("button", { onclick: () => ask(action) }, action.verb),
  );

/** @param {Action} action */
async function ask(action) {
  const fields = Object.entries(action.fields ?? {});
  const values = Object.fromEntries(fields.map(([label, { value }]) => [label, String(value ?? "")]));
  const asked = (open = { action, values, suggested: [""], trouble: "", isBusy: false });
  if (!action.suggest) return;
  try {
    asked.suggested = await action.suggest();
    values[fields[0][0]] ||= asked.suggested[0] ?? "";
  } catch (error) {
    asked.trouble = messageOf(error);
  }
  redraw();
}

export function closeDialog() {
  document.querySelector("dialog")?.close(); // which gives the focus back
  open = null;
}

/** @param {Asked} asked */
async function perform(asked) {
  const { action, values } = asked;
  asked.isBusy = true;
  try {
    const params = { cluster: clusterName(), ...action.params?.(values) };
    const said = await (action.send ? action.send(values) : ecs(action.operation, params));
    const [failure] = said.failures ?? [];
    const started = said.tasks ? `${count(said.tasks.length, "task")} started. ` : "";
    if (failure) throw new Error(`${started}Refused: ${failure.detail || failure.reason}`);
    if (open === asked) closeDialog();
  } catch (error) {
    asked.trouble = messageOf(error);
  }
  asked.isBusy = false;
  redraw();
}

export function dialog() {
  const asked = open;
  if (!asked) return null;
  const { action, values } = asked;
  const fields = Object.entries(action.fields ?? {}).map(([label, props], place) =>
    h(
      "label",
      null,
      label,
      h("input", {
        ...props,
        required: true,
        list: place === 0 && action.suggest && "suggested",
        value: values[label],
        oninput: (event) => (values[label] = event.target.value),
      }),
    ),
  );
  /** @param {SubmitEvent} event */
  const onsubmit = (event) => {
    event.preventDefault();
    if (!asked.isBusy) perform(asked);
  };
  const drawn = (/** @type {HTMLDialogElement} */ box) => box.open || box.showModal();
  return h(
    "dialog",
    { "aria-labelledby": "asked", oncancel: closeDialog, drawn },
    h(
      "form.stack",
      { onsubmit },
      h("h2", { id: "asked" }, `${action.verb} ${action.subject}`),
      note(action.effect),
      fields,
      h(
        "datalist",
        { id: "suggested" },
        asked.suggested.map((value) => h("option", { value })),
      ),
      h("div", null, quiet("The same on the command line"), command(action.line(values))),
      problem(asked.trouble),
      h(
        "div.buttons",
        null,
        h("button", { type: "button", onclick: closeDialog }, "Cancel"),
        h("button.primary", { "aria-disabled": asked.isBusy }, action.verb),
      ),
    ),
  );
}
