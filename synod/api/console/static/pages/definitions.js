// Task definitions: what each revision says, and how it differs from another.

import { amend, here } from "../address.js";
import { h } from "../dom.js";
import { count } from "../format.js";
import { list, pagedTable, table } from "../lists.js";
import { grouped, services } from "../model.js";
import { runDefinition, startButtons } from "../starting.js";
import { watch } from "../watch.js";
import {
  ago,
  badge,
  columns,
  command,
  definitionLink,
  empty,
  link,
  note,
  problem,
  section,
  select,
  title,
} from "../widgets.js";

const POLL_MS = 1000;

/** The services that run a definition; with `anyRevision`, one of its family. @param {string} name */
function users(name, anyRevision = false) {
  const key = (/** @type {string} */ each) => (anyRevision ? each.split(":")[0] : each);
  return services()
    .filter(({ definition }) => key(definition) === key(name))
    .map(({ id }, place) => [place > 0 && ", ", link("services", id)]);
}

/** @type {Column<Definition>} */
const REGISTERED = [
  "Registered",
  ({ created }) => created && ago(created),
  "number",
  ({ created }) => -(created ?? 0),
];

export function definitionsPage() {
  const { value, trouble } = watch("definitions", {}, POLL_MS);
  const families = value?.families ?? [];
  return h(
    "div.page",
    null,
    title(
      "Definitions",
      value && `${value.more ? "the first " : ""}${count(families.length, "task definition")}`,
    ),
    problem(trouble),
    families.length > 0
      ? list("definitions", families, ({ id, images }) => [id, ...images], [
          ["Newest revision", ({ id }) => definitionLink(id)],
          ["Images", ({ images }) => images.join(", "), "minor"],
          ["Services", ({ id }) => users(id, true)],
          REGISTERED,
        ])
      : value &&
          empty("A task definition says what a task runs. Starting a service or a task registers one."),
  );
}

/** @param {string | null} text */
const code = (text) => h("code", null, text || '""');
/** @param {Setting} setting */
const change = ({ value, was }) => [
  was !== null && h("del", null, code(was)),
  value !== null && h("ins", null, code(value)),
];
/** @param {string} container */
const partName = (container) => (container ? `Container ${container}` : "Task");

/** @param {Answers["definition"]} definition */
function differences({ id, against, settings, revisions }) {
  const others = [...new Set([against ?? "", ...revisions.map((each) => each.id)])].filter(
    (each) => each !== id,
  );
  if (!against && others.length < 2) return null;
  const changed = settings.filter((setting) => setting.changed);
  const hasSeveral = new Set(settings.map(({ container }) => container).filter(Boolean)).size > 1;
  return section(
    "Changes",
    ["from ", select("Compare with", against ?? "", others, (other) => amend({ against: other }))],
    changed.length
      ? table("changes", changed, [
          ["Setting", ({ container, name }) => (hasSeveral && container ? `${container}: ${name}` : name)],
          ["Value", change],
        ])
      : note(against ? "None." : "This is the first revision."),
  );
}

/** @param {string} name a family, or a revision such as `web:2` */
export function definitionPage(name) {
  const [family, revision = here.query.revision] = name.split(":");
  const { against } = here.query;
  const { value: shown, trouble } = watch("definition", { id: family, revision, against }, POLL_MS);
  if (!shown || trouble) return h("div.page", null, title(name), problem(trouble));
  const parts = grouped(
    shown.settings.filter(({ value }) => value !== null),
    ({ container }) => container,
  );
  return h(
    "div.page",
    null,
    title(
      shown.id,
      [badge(shown.state), users(shown.id).length > 0 && [" · used by ", users(shown.id)]],
      shown.state === "active" && startButtons([runDefinition(shown.id)]),
    ),
    columns(
      h(
        "div.settings.stack",
        null,
        differences(shown),
        [...parts].map(([container, settings]) =>
          section(
            partName(container),
            null,
            table(partName(container), settings, [
              ["Setting", ({ name }) => name],
              ["Value", ({ value }) => code(value)],
            ]),
          ),
        ),
      ),
      section(
        "Revisions",
        null,
        pagedTable(
          "revisions",
          shown.revisions,
          [
            ["Revision", ({ id }) => (id === shown.id ? h("b", null, id) : definitionLink(id))],
            ["State", ({ state }) => badge(state)],
            REGISTERED,
          ],
          15,
        ),
        command(`aws ecs describe-task-definition --task-definition ${shown.id}`),
      ),
    ),
  );
}
