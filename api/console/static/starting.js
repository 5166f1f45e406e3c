// How work is started.

import { clusterName, ecs, session } from "./api.js";
import { buttons } from "./dialog.js";
import { quoted } from "./format.js";

/** @import {Action} from "./dialog.js" */

const DEFINITION = "Task definition";

const allowed = () => session.known?.clusters.find(({ name }) => name === clusterName())?.may;

/** @param {string} [definition] @returns {Action} */
const run = (definition) => ({
  verb: "Run",
  subject: "tasks",
  effect: "They run once, wherever there is capacity now.",
  operation: "RunTask",
  fields: { [DEFINITION]: { value: definition }, Tasks: { type: "number", min: 1, max: 10, value: 1 } },
  suggest: async () => (await ecs("ListTaskDefinitionFamilies", { status: "ACTIVE" })).families,
  params: (values) => ({
    taskDefinition: values[DEFINITION],
    count: Number(values.Tasks),
    startedBy: "console",
  }),
  line: (values) =>
    `aws ecs run-task --cluster ${quoted(clusterName())} --task-definition ${quoted(values[DEFINITION])} --count ${quoted(values.Tasks)}`,
});

/** @param {string} [definition] */
export const runButton = (definition) => buttons([run(definition)], allowed());
