// How work is started, from an image or from a task definition, and how a service gets another image.

import { href } from "./address.js";
import { clusterName, ecs, operate, session } from "./api.js";
import { buttons } from "./dialog.js";
import { quoted } from "./format.js";
import { commandLine, settingLines, variablesOf, wordsOf } from "./shell.js";
import { synod } from "./widgets.js";

/** @import {Action, Values} from "./dialog.js" */

const DEFINITION = "Task definition";
const COMMAND = "Command (optional)";
const VARIABLES = "Environment (optional)";
const REMOVED = "Variables to remove (optional)";
const [PORT, EXPOSE] = ["Container port", "Public port"];
const STOP_TIMEOUT_S = 30;
const NO_DEFINITION = "TaskDefinition not found.";

const IMAGE_FIELD = { Image: { placeholder: "nginx:1.27" } };
const CONTAINER_FIELDS = {
  [COMMAND]: { required: false, placeholder: "the image's default" },
  [VARIABLES]: { required: false, rows: 2, placeholder: "NAME=value, one per line" },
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

/** @param {string} verb @param {Values} values @param {Record<string, string | string[]>} [more] options */
function containerLine(verb, values, more = {}) {
  const options = Object.entries({
    image: values.Image.trim() || "IMAGE",
    ...more,
    count: values.Tasks,
    env: settingLines(values[VARIABLES]).map(({ line }) => line),
  }).flatMap(([name, given]) =>
    [given].flat().flatMap((value) => (value ? `--${name} ${quoted(value)}` : [])),
  );
  const command = commandLine(values[COMMAND]);
  return `${synod([verb, ...options].join(" "))}${command && ` -- ${command}`}`;
}

/** @type {Action} */
export const START_SERVICE = {
  verb: "Start",
  subject: "a service",
  label: "Start a service",
  effect:
    "Its tasks are kept running. To give it a URL, name the port that the container listens on, and a public port for the load balancers.",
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
      throw new Error("A public port needs the port that the container listens on.");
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

/** @param {Service} service @param {Answers["services"]["containers"]} containers @returns {Action[]} one for each */
export const updateActions = ({ id, project, deleted }, containers) =>
  (deleted ? [] : containers).map(({ name, image }) => {
    const container = containers.length > 1 ? name : "";
    // Naming the image would turn a plain process into a container, so only another one is sent.
    const newImage = (/** @type {Values} */ { Image }) => (Image.trim() === image ? "" : Image.trim());
    const removed = (/** @type {Values} */ values) => values[REMOVED].match(/[^\s,]+/g) ?? [];
    return {
      verb: "Update",
      subject: id,
      label: `Update ${container}`.trim(),
      effect: `A rolling update to a new revision of its definition. Empty fields stay unchanged.${
        project ? ` Applying project ${project} again undoes it.` : ""
      }`,
      operation: "UpdateService",
      fields: {
        Image: { required: false, value: image },
        ...CONTAINER_FIELDS,
        [COMMAND]: { required: false, placeholder: "unchanged" },
        [REMOVED]: { required: false, placeholder: "NAME NAME" },
      },
      send: async (values) => {
        const [command, environment] = [wordsOf(values[COMMAND]), variablesOf(values[VARIABLES])];
        if (!newImage(values) && ![command, Object.keys(environment), removed(values)].flat().length)
          throw new Error("Nothing would change. To pull the same image again, use Redeploy.");
        const edits = {
          image: newImage(values) || undefined,
          command: command.length ? command : undefined,
          environment,
          withoutEnvironment: removed(values),
        };
        await operate("EditService", { name: id, container: name, edits });
      },
      line: (values) =>
        containerLine(`service update ${id}`, values, {
          image: newImage(values),
          container,
          "env-rm": removed(values),
        }),
    };
  });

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
  send: (values) => {
    const [taskDefinition, count] = [values[DEFINITION].trim(), Number(values.Tasks)];
    return ecs("RunTask", { cluster: clusterName(), taskDefinition, count, startedBy: "console" }).catch(
      (error) => {
        if (error.message !== NO_DEFINITION) throw error;
        throw new Error(`There is no task definition ${taskDefinition}. For an image, use Run on Tasks.`);
      },
    );
  },
  next: () => (definition ? href("tasks", "", { q: definition }) : ""),
  line: (values) =>
    `aws ecs run-task --cluster ${quoted(clusterName())} --task-definition ${quoted(values[DEFINITION].trim())} --count ${quoted(values.Tasks)}`,
});

export const runButtons = () => startButtons([RUN_IMAGE, runDefinition()]);
