// Compose projects: applying a pasted file, and taking one down.

import { href } from "./address.js";
import { operate } from "./api.js";
import { h } from "./dom.js";
import { quoted } from "./format.js";
import { table } from "./lists.js";
import { note, section, synod, withCode } from "./widgets.js";

/** @import {Action, Values} from "./dialog.js" */
/** @typedef {{kind: string, name: string, action: string, is_new: boolean, changes: {place: string}[]}} Step */

const [FILE, NAME] = ["Compose file", "Project name (needed unless the file has one)"];
const EXAMPLE = "services:\n  web:\n    image: nginx\n    ports: ['8080:80']";

/** @param {Values} values @param {boolean} isPreview @returns {Promise<{project: string, steps: Step[], notes: string[]}>} */
async function apply(values, isPreview) {
  const params = { text: values[FILE], name: values[NAME].trim(), dry_run: isPreview };
  const { result, notes } = await operate("ApplyCompose", params);
  return { ...result, notes: [...result.notes, ...notes] };
}

/** Of a change only the place is shown: its values may be passwords. @type {Column<Step>[]} */
const STEPS = [
  ["Resource", ({ kind, name }) => `${kind} ${name}`],
  ["Action", ({ action }) => h("span.unbroken", null, action)],
  ["Changes", ({ changes, is_new }) => !is_new && changes.map(({ place }) => h("div", null, place)), "minor"],
];

/** @param {string} [name] of a project that exists @returns {Action} */
export const applyCompose = (name) => ({
  verb: "Apply",
  subject: "a Compose file",
  label: "Apply a Compose file",
  effect:
    "Each of its services becomes a service of the cluster. A pasted file cannot read other files or your shell's variables, nor build images.",
  operation: "CreateService",
  fields: {
    [FILE]: { rows: 10, wrap: "off", placeholder: EXAMPLE },
    [NAME]: { required: false, value: name },
  },
  preview: async (values) => {
    const { project, steps, notes } = await apply(values, true);
    return section(
      "Preview",
      `project ${project}; nothing has been changed yet`,
      notes.length > 0 &&
        h(
          "ul.why.calm.notes",
          null,
          notes.map((text) => h("li", null, withCode(text))),
        ),
      steps.length ? table("steps", steps, STEPS) : note("There is nothing to do."),
    );
  },
  send: (values) => apply(values, false),
  next: ({ project }) => href("projects", project),
  line: (values) => synod(`apply${values[NAME].trim() && ` -p ${quoted(values[NAME].trim())}`} compose.yaml`),
});

/** @param {string} name @returns {Action} */
export const takeDown = (name) => ({
  verb: "Take down",
  subject: name,
  effect: "Its services are deleted and their tasks stopped. Its volumes are kept.",
  operation: "DeleteService",
  send: () => operate("DeleteProject", { name }),
  next: () => href("services"),
  line: () => synod(`project down ${quoted(name)}`),
});
