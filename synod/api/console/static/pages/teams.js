// A team is the users who have the policy `team` for a cluster.

import { href } from "../address.js";
import { h } from "../dom.js";
import { count, number } from "../format.js";
import { list } from "../lists.js";
import { watch } from "../watch.js";
import { ago, empty, note, problem, section, title } from "../widgets.js";
import { sharesSection } from "./shares.js";

/** @type {Column<User>[]} */
const COLUMNS = [
  ["Name", ({ id }) => id],
  ["Kind", ({ role }) => (role ? "task role" : "user"), "minor"],
  ["Policies", ({ policies }) => policies.join(", ")],
  ["Clusters", ({ clusters }) => clusters.join(", ")],
  ["Access keys", ({ keys }) => number(keys), "number minor"],
  ["Created", ({ created }) => created > 0 && ago(created), "number minor"],
];

/** @param {string} cluster @param {User[]} users */
function team(cluster, users) {
  const members = users.filter(({ clusters }) => clusters.includes(cluster)).map(({ id }) => id);
  const way =
    !cluster.includes("*") && h("a", { href: href("cluster", "", { cluster }) }, "open the cluster");
  return h(
    "div.node",
    null,
    section(`Team ${cluster}`, way, note(`${count(members.length, "member")}: ${members.join(", ")}`)),
  );
}

export function teamsPage() {
  const { value, trouble } = watch("teams", {}, 2000);
  const users = value?.users ?? [];
  const teams = [...new Set(users.flatMap(({ clusters }) => clusters))].sort();
  return h(
    "div.page",
    null,
    title(
      "Teams",
      value?.all === false
        ? "Your policies do not allow listing other users."
        : "A team may do everything in its own clusters, and run its own work where it has a share.",
    ),
    problem(trouble),
    sharesSection(),
    teams.length > 0 &&
      h(
        "div.cards",
        null,
        teams.map((cluster) => team(cluster, users)),
      ),
    users.length
      ? list("users", users, ({ id, policies, clusters }) => [id, ...policies, ...clusters], COLUMNS)
      : value && empty("There are no users yet.", "synod user create NAME --team CLUSTER"),
  );
}
