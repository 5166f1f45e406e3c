// A Compose project: its services, and where they are reached.

import { buttons } from "../dialog.js";
import { h } from "../dom.js";
import { count } from "../format.js";
import { pagedTable } from "../lists.js";
import { services } from "../model.js";
import { applyCompose, takeDown } from "../projects.js";
import { reachedAt } from "../reached.js";
import { startButtons } from "../starting.js";
import { watch } from "../watch.js";
import { command, missing, synod, title } from "../widgets.js";
import { SERVICE_COLUMNS } from "./services.js";

const POLL_MS = 1000;

/** @param {Service} service */
const more = ({ id }) => watch("services", { id }, POLL_MS).value;

/** @param {string} name */
export function projectPage(name) {
  const members = services().filter(({ project }) => project === name);
  if (!members.length) return missing(`project ${name}`);
  return h(
    "div.page",
    null,
    title(
      `Project ${name}`,
      count(members.length, "service"),
      startButtons([applyCompose(name)]),
      members.some(({ deleted }) => !deleted) && buttons([takeDown(name)], more(members[0])?.may),
    ),
    pagedTable("services", members, [
      ...SERVICE_COLUMNS.slice(0, -1),
      ["Address", (service) => reachedAt(more(service)?.addresses ?? []), "", ({ id }) => id],
    ]),
    command(synod(`project show ${name}`)),
  );
}
