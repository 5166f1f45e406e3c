// Every action goes through the API, confirmed in a dialog beside the command that does the same.

import { staleness } from "./alerts.js";
import { clusterName, ecs, SILENT } from "./api.js";
import { h, redraw } from "./dom.js";
import { count, messageOf } from "./format.js";
import { isLive } from "./replica.js";
import { command, note, problem, quiet } from "./widgets.js";

/**
 * @typedef {Record<string, string>} Values
 * @typedef {object} Action
 * @property {string} verb
 * @property {string} subject
 * @property {string} [label] of its button on the page, if that is not the verb
 * @property {string} effect
 * @property {string} operation which the user must be allowed, and which is called with `params`
 * @property {Record<string, Props>} [fields] inputs by label; one with `rows` has several lines
 * @property {() => Promise<string[]>} [suggest] for the first field, which is filled with the first of them
 * @property {(values: Values) => Child} [aside]
 * @property {(values: Values) => Promise<Child>} [preview] must be seen before the action is offered
 * @property {(values: Values) => object} [params]
 * @property {(values: Values) => Promise<any>} [send] in place of the call of `operation`
 * @property {(answer: any, values: Values) => string} [next] the address to go to afterwards
 * @property {(values: Values) => string} line
 */

/**
 * @typedef {object} Asked
 * @property {Action} action
 * @property {Values} values
 * @property {string[]} suggested
 * @property {string} trouble
 * @property {boolean} isBusy
 * @property {boolean} [mustSelect] a suggestion has just filled the first field
 * @property {{of: string, view: Child}} [previewed]
 */

/** @type {Asked | null} */
let open = null;

/** The past cannot be changed. @param {Action[]} actions @param {string[]} [may] operations */
export const buttons = (actions, may = []) =>
  actions.map(
    (action) =>
      isLive() &&
      may.includes(action.operation) &&
      h("button", { onclick: () => ask(action) }, action.label ?? action.verb),
  );

/** @param {Action} action */
async function ask(action) {
  const fields = Object.entries(action.fields ?? {});
  const values = Object.fromEntries(fields.map(([label, { value }]) => [label, String(value ?? "")]));
  /** @type {Asked} */
  const asked = (open = { action, values, suggested: [""], trouble: "", isBusy: false });
  if (!action.suggest) return;
  try {
    asked.suggested = await action.suggest();
    asked.mustSelect = !values[fields[0][0]];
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

/** A preview counts only for the values that it was made of. @param {Asked} asked */
const awaitsPreview = ({ action, values, previewed }) =>
  Boolean(action.preview) && previewed?.of !== JSON.stringify(values);

/** @param {Asked} asked */
async function perform(asked) {
  const { action } = asked;
  const values = { ...asked.values };
  if (awaitsPreview(asked)) {
    asked.previewed = { of: JSON.stringify(values), view: await action.preview?.(values) };
    return;
  }
  const answer = await (action.send
    ? action.send(values)
    : ecs(action.operation, { cluster: clusterName(), ...action.params?.(values) }));
  const [failure] = answer?.failures ?? [];
  const started = answer?.tasks ? `${count(answer.tasks.length, "task")} started. ` : "";
  if (failure) throw new Error(`${started}Refused: ${failure.detail || failure.reason}`);
  if (open !== asked) return;
  closeDialog();
  const next = action.next?.(answer, values);
  if (next) location.hash = next;
}

/** @param {Asked} asked */
async function submit(asked) {
  Object.assign(asked, { isBusy: true, trouble: "" });
  const isChange = !awaitsPreview(asked);
  try {
    await perform(asked);
  } catch (error) {
    asked.trouble = messageOf(error);
    if (isChange && asked.trouble === SILENT)
      asked.trouble += " It may have made the change: check before you try again.";
  }
  asked.isBusy = false;
  redraw();
  // A preview or an error may be below what a small window shows of the dialog.
  requestAnimationFrame(() => document.querySelector("dialog :is(.problem, .heading)")?.scrollIntoView());
}

/** @param {Asked} asked */
const inputs = (asked) =>
  Object.entries(asked.action.fields ?? {}).map(([label, props], place) =>
    h(
      "label",
      { class: props.type === "number" && "narrow" },
      label,
      h(props.rows ? "textarea" : "input", {
        required: true,
        spellcheck: "false",
        autocapitalize: "off",
        ...props,
        list: place === 0 && asked.action.suggest && "suggested",
        value: asked.values[label],
        oninput: (event) => {
          asked.values[label] = event.target.value;
          Object.assign(asked, { trouble: "", mustSelect: false });
        },
      }),
    ),
  );

export function dialog() {
  const asked = open;
  if (!asked) return null;
  const { action, values } = asked;
  /** @param {SubmitEvent} event */
  const onsubmit = (event) => {
    event.preventDefault();
    if (!asked.isBusy) submit(asked);
  };
  /** What one types replaces the first field's value. @param {HTMLDialogElement} box */
  const drawn = (box) => {
    if (box.open && !asked.mustSelect) return;
    if (!box.open) box.showModal();
    asked.mustSelect = false;
    const first = box.querySelector("input");
    if (first === document.activeElement) first?.select();
  };
  return h(
    "dialog",
    { "aria-labelledby": "asked", oncancel: closeDialog, drawn },
    h(
      "form.stack",
      { onsubmit },
      h("h2", { id: "asked" }, `${action.verb} ${action.subject}`),
      note(action.effect),
      action.fields && h("div.fields", null, inputs(asked)),
      h(
        "datalist",
        { id: "suggested" },
        asked.suggested.map((value) => h("option", { value })),
      ),
      action.aside?.(values),
      !awaitsPreview(asked) && asked.previewed?.view,
      problem(asked.isBusy ? staleness() : asked.trouble),
      h("div", null, quiet("Equivalent command"), command(action.line(values))),
      h(
        "div.buttons",
        null,
        h("button", { type: "button", onclick: closeDialog }, action.verb === "Cancel" ? "Back" : "Cancel"),
        h(
          "button.primary",
          { "aria-disabled": asked.isBusy },
          awaitsPreview(asked) ? "Preview" : action.verb,
        ),
      ),
    ),
  );
}
