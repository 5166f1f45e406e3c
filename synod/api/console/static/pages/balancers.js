import { href } from "../address.js";
import { h } from "../dom.js";
import { count, short } from "../format.js";
import { list, table } from "../lists.js";
import { spanChoice, traffic } from "../usage.js";
import { watch } from "../watch.js";
import {
  empty,
  healthOf,
  link,
  missing,
  problem,
  quiet,
  section,
  synod,
  targetBadge,
  targetCounts,
  title,
} from "../widgets.js";

/** @typedef {Answers["balancers"]} Balancing */

/** @param {Balancing} all @param {Route[]} routes */
const groupsOf = (all, routes) =>
  all.groups.filter(({ id }) => routes.some(({ groups }) => groups.includes(id)));
/** @param {Route[]} routes */
const listeners = (routes) => [...new Set(routes.map(({ listener }) => listener))].join(", ");

/** @type {Column<Route>[]} */
const ROUTES = [
  ["Listener", ({ listener }) => listener],
  ["Condition", ({ when }) => when],
  ["Action", ({ action, groups }) => (groups.length ? `${action} to ${groups.join(", ")}` : action)],
];

/** @param {Balancing} all @returns {Column<Target>[]} */
const targetColumns = (all) => [
  ["Address", ({ address }) => h("code", null, address)],
  [
    "Task",
    ({ task, cluster }) =>
      task && h("code", null, h("a", { href: href("tasks", task, { cluster }) }, short(task))),
  ],
  ["Health", ({ state, reason }) => [targetBadge(all.checked, state), " ", quiet(reason)]],
];

/** @type {Column<Balancing["processes"][number]>[]} */
const PROCESSES = [
  ["Host", ({ host, id }) => host || id],
  ["Address", ({ address }) => address],
  ["State", healthOf],
];

/** @param {Balancing} all */
function overview(all) {
  if (!all.balancers.length)
    return empty(
      "A load balancer sends requests to the healthy tasks of a service.",
      synod("expose web --port 8080"),
    );
  return [
    list(
      "balancers",
      all.balancers,
      ({ id, type, routes, health }) => [id, type, listeners(routes), health],
      [
        ["Balancer", ({ id }) => link("balancers", id)],
        ["State", healthOf],
        ["Type", ({ type }) => type, "minor"],
        ["Listeners", ({ routes }) => listeners(routes)],
        [
          "Targets",
          ({ routes }) =>
            groupsOf(all, routes).map((group) =>
              h("div", null, quiet(`${group.id} · `), targetCounts(all.checked, group.states)),
            ),
        ],
      ],
    ),
    section(
      "Processes",
      "each serves every balancer",
      all.processes.length
        ? table("processes", all.processes, PROCESSES)
        : empty("No balancer process is running.", "synod balancer"),
    ),
  ];
}

export function balancersPage() {
  const { value: all, trouble } = watch("balancers");
  return h(
    "div.page",
    null,
    title("Balancers", all && count(all.balancers.length, "load balancer")),
    problem(trouble),
    all && overview(all),
  );
}

/** @param {string} id */
export function balancerPage(id) {
  const { value: all, trouble } = watch("balancers");
  if (!all) return h("div.page", null, problem(trouble));
  const balancer = all.balancers.find((each) => each.id === id);
  if (!balancer) return missing(`balancer ${id}`);
  return h(
    "div.page",
    null,
    title(id, [healthOf(balancer), ` · ${balancer.type} load balancer`]),
    section("Rules", null, table("rules", balancer.routes, ROUTES)),
    spanChoice(),
    groupsOf(all, balancer.routes).map((group) =>
      section(
        `Target group ${group.id}`,
        targetCounts(all.checked, group.states),
        traffic(group.id),
        table("targets", group.targets, targetColumns(all)),
      ),
    ),
  );
}
