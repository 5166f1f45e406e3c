// The box that finds anything by name.

import { href } from "./address.js";
import { h } from "./dom.js";
import { short } from "./format.js";
import { matching } from "./lists.js";
import { jobs, machineName, machines, schedules, services, tasks } from "./model.js";
import { jobTexts } from "./pages/jobs.js";
import { machineTexts } from "./pages/machines.js";
import { scheduleTexts } from "./pages/schedules.js";
import { serviceTexts } from "./pages/services.js";
import { taskTexts } from "./pages/tasks.js";
import { quiet } from "./widgets.js";

const OF_A_KIND = 4;
const state = { query: "", chosen: 0 };

/**
 * @template {{id: string}} T
 * @param {string} kind @param {T[]} all @param {(row: T) => string[]} textsOf @param {(row: T) => string} nameOf
 */
const some = (kind, all, textsOf, nameOf) =>
  matching(all, state.query, textsOf)
    .slice(0, OF_A_KIND)
    .map((row) => ({ kind, name: nameOf(row), address: href(`${kind}s`, row.id) }));

const results = () => [
  ...some("service", services(), serviceTexts, ({ id }) => id),
  ...some("machine", machines(), machineTexts, ({ id }) => machineName(id)),
  ...some("job", jobs(), jobTexts, ({ id }) => short(id)),
  ...some("schedule", schedules(), scheduleTexts, ({ id }) => id),
  ...some("task", tasks(), taskTexts, ({ id, name }) => `${name} ${short(id)}`),
];

/** @param {KeyboardEvent} event */
function onkeydown(event) {
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (event.key === "Escape") state.query = "";
  if (!state.query || (!step && event.key !== "Enter")) return;
  event.preventDefault();
  const found = results();
  if (step) state.chosen = (state.chosen + step + found.length) % found.length || 0;
  else if (found[state.chosen]) location.hash = found[state.chosen].address;
}

export function search() {
  const isOpen = state.query !== "";
  const options = (isOpen ? results() : []).map(({ kind, name, address }, place) =>
    h(
      "li",
      {
        role: "option",
        id: `found-${place}`,
        "aria-selected": String(place === state.chosen),
        onmousedown: () => (location.hash = address),
      },
      name,
      quiet(kind),
    ),
  );
  return h(
    "div.search",
    { role: "search" },
    h("input", {
      id: "search",
      role: "combobox",
      autocomplete: "off",
      placeholder: "Find a service, task, job",
      "aria-label": "Find",
      "aria-expanded": String(isOpen),
      "aria-controls": "found",
      "aria-activedescendant": options.length > 0 && `found-${state.chosen}`,
      value: state.query,
      oninput: (event) => Object.assign(state, { query: event.target.value, chosen: 0 }),
      onblur: () => (state.query = ""),
      onkeydown,
    }),
    h("kbd.minor", { "aria-hidden": true }, "/"),
    h(
      "ul",
      { id: "found", role: "listbox", "aria-label": "Found", hidden: !isOpen },
      options.length ? options : h("li.quiet", { role: "option", "aria-disabled": true }, "Nothing matches."),
    ),
  );
}
