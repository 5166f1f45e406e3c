// How work is started: from an image, or from a task definition.

import { href } from "./address.js";
import { clusterName, ecs, operate, session } from "./api.js";
import { buttons } from "./dialog.js";
import { quoted, variablesOf, wordsOf } from "./format.js";
import { synod } from "./widgets.js";

/** @import {Action, Values} from "./dialog.js" */

const DEFINITION = "Task definition";
const COMMAND = "Command (optional)";
const VARIABLES = "Environment (optional)";
const [PORT, EXPOSE] = ["Container port", "Public port"];
const STOP_TIMEOUT_S = 30;

const IMAGE_FIELD = { Image: { placeholder: "nginx:1.27" } };
const CONTAINER_FIELDS = {
  [COMMAND]: { required: false, placeholder: "the image's own" },
  [VARIABLES]: { required: false, rows: 2, placeholder: "NAME=value, one a line" },
};
const PORT_FIELD = { type: "number", min: 1, max: 65535, required: false, placeholder: "none" };

/** @param {Action[]} actions */
export const startButtons = (actions) =>
  buttons(actions, session.known?.clusters.find(({ name }) => name === clusterName())?.may);

/** @param {Values} values */
const container = (values) => ({
  image: values.Image.trim(),
  command: wordsOf(values[COMMAND]),
  environment: variablesOf(values[VARIABLES]),
  count: Number(values.Tasks),
});

/** @param {string} verb @param {Values} values @param {Values} [more] options */
function containerLine(verb, values, more = {}) {
  const options = [
    ...Object.entries({ image: values.Image.trim() || "IMAGE", ...more, count: values.Tasks }),
    ...values[VARIABLES].split("\n").map((line) => ["env", line.trim()]),
  ].flatMap(([name, value]) => (value ? `--${name} ${quoted(value)}` : []));
  return `${synod(`${verb} ${options.join(" ")}`)}${values[COMMAND].trim() && ` -- ${values[COMMAND]}`}`;
}

/** @type {Action} */
export const START_SERVICE = {
  verb: "Start",
  subject: "a service",
  label: "Start a service",
  effect:
    "Its tasks are kept running. To give it a URL, name the port that the container listens at, and a public port for the load balancers.",
  operation: "CreateService",
  fields: {
    Name: { placeholder: "web" },
    ...IMAGE_FIELD,
    [PORT]: PORT_FIELD,
    [EXPOSE]: PORT_FIELD,
    Tasks: { type: "number", min: 0, value: 1 },
    ...CONTAINER_FIELDS,
  },
  send: async (values) => {
    if (values[EXPOSE] && !values[PORT])
      throw new Error("A public port needs the port that the container listens at.");
    await operate("CreateService", {
      name: values.Name.trim(),
      ...container(values),
      ports: values[PORT] ? [Number(values[PORT])] : [],
      expose: values[EXPOSE] ? Number(values[EXPOSE]) : undefined,
    });
  },
  next: (_, values) => href("services", values.Name.trim()),
  line: (values) =>
    containerLine(`service create ${quoted(values.Name.trim() || "NAME")}`, values, {
      port: values[PORT],
      expose: values[EXPOSE],
    }),
};

/** @type {Action} */
export const RUN_IMAGE = {
  verb: "Run",
  subject: "an image",
  effect: "Its tasks run once, wherever there is capacity now.",
  operation: "RunTask",
  fields: { ...IMAGE_FIELD, Tasks: { type: "number", min: 1, max: 100, value: 1 }, ...CONTAINER_FIELDS },
  send: async (values) => {
    const params = { ...container(values), stop_timeout_s: STOP_TIMEOUT_S, attributes: {} };
    const { parts } = await operate("RunCommand", params);
    return {
      tasks: parts.flatMap((part) => part.placed ?? []),
      failures: parts.flatMap((part) => part.failures ?? []),
    };
  },
  next: ({ tasks }) => href("tasks", tasks.length === 1 ? tasks[0].task : ""),
  line: (values) => containerLine("run", values),
};

/** @param {string} [definition] @returns {Action} */
export const runDefinition = (definition) => ({
  verb: "Run",
  subject: "a task definition",
  label: definition ? "Run" : "Run a definition",
  effect: "Its tasks run once, wherever there is capacity now.",
  operation: "RunTask",
  fields: { [DEFINITION]: { value: definition }, Tasks: { type: "number", min: 1, max: 10, value: 1 } },
  suggest: async () => (await ecs("ListTaskDefinitionFamilies", { status: "ACTIVE" })).families,
  params: (values) => ({
    taskDefinition: values[DEFINITION],
    count: Number(values.Tasks),
    startedBy: "console",
  }),
  next: () => (definition ? href("tasks", "", { q: definition }) : ""),
  line: (values) =>
    `aws ecs run-task --cluster ${quoted(clusterName())} --task-definition ${quoted(values[DEFINITION])} --count ${quoted(values.Tasks)}`,
});

export const runButtons = () => startButtons([RUN_IMAGE, runDefinition()]);
