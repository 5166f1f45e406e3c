import { href } from "../address.js";
import { h } from "../dom.js";
import { clock, count, duration, memory, number, short } from "../format.js";
import { list } from "../lists.js";
import { sum } from "../model.js";
import { latencyPlot, leaderOf, samples, syncLatency } from "../nodes.js";
import { plot } from "../plots.js";
import { isLive, moment, pastRevision } from "../replica.js";
import { commitRates } from "../timebar.js";
import { watch } from "../watch.js";
import { badge, columns, facts, feed, note, problem, quiet, section, title } from "../widgets.js";

const CONFLICTS_MAX = 12;
const RATE_OVER_S = 30;
export const NO_LEADER = problem("There is no leader, so nothing can be changed. Tasks keep running.");

export function commitsPlot() {
  const rates = commitRates(60, moment());
  const lately = rates.filter(([time]) => time > moment() - RATE_OVER_S);
  return plot("Commits", rates, number, {
    value: number(sum(lately, ([, rate]) => rate) / lately.length || 0),
    remark: "per second",
  });
}

export const conflicts = () =>
  samples()
    .at(-1)
    ?.conflicts.filter(({ revision }) => revision <= (pastRevision() ?? Infinity)) ?? [];
/** @param {number} at @param {string} text */
const revisionLink = (at, text) => h("a", { href: href("journal", "", { at }) }, text);

/** @param {Conflict} conflict */
export function lost({ who, label, lostTo, winner }) {
  const other =
    winner && winner === label ? "the same offer from another client" : short(winner) || `revision ${lostTo}`;
  const outcome = lostTo
    ? ["lost to ", revisionLink(lostTo, other)]
    : h("span.warning", null, "was rejected");
  return [h("b", null, short(who)), label ? ` offered “${short(label)}” and ` : " ", outcome];
}

/** @param {JournalNode} node */
const card = (node) =>
  h(
    "div.node",
    { class: node.role },
    section(
      `Node ${node.id}`,
      badge(node.role),
      facts([
        ["Address", node.endpoint],
        [
          "Revision",
          node.revision !== undefined &&
            `${number(node.revision)} · ${node.lag ? `${count(node.lag, "slot")} behind` : "no lag"}`,
        ],
        ["Ballot", node.ballot],
        ["Sync", node.syncs && syncLatency(node)],
        [
          "Uptime",
          node.uptime !== undefined &&
            `${duration(node.uptime)} · ${memory((node.disk ?? 0) / 2 ** 20)} on disk`,
        ],
      ]),
      node.health !== "ok" &&
        h("p.warning", { title: node.health }, node.role === "down" ? "It is not responding." : node.health),
    ),
  );

function elections() {
  const led = samples()
    .filter(leaderOf)
    .map((sample) => ({ time: sample.time, id: leaderOf(sample)?.id }));
  const changes = led
    .slice(1)
    .flatMap(({ time, id }, before) =>
      id === led[before].id ? [] : [{ time, text: `Node ${id} took over from node ${led[before].id}` }],
    );
  return changes.length > 0 && section("Elections", null, feed(changes.reverse()));
}

/** @type {Column<Commit>[]} */
const COLUMNS = [
  ["Revision", ({ revision }) => revisionLink(revision, number(revision)), "number"],
  ["Time", ({ time }) => h("time", null, clock(time)), "minor"],
  ["Client", ({ who }) => h("span.unbroken", null, short(who))],
  [
    "Offer",
    ({ label, keys }) => h("span", { title: keys.join("\n") }, short(label) || quiet(short(keys[0] ?? ""))),
  ],
  ["Keys", ({ changes }) => number(changes), "number minor"],
];

export function journalPage() {
  const sample = samples().at(-1);
  const { value, trouble } = watch("commits");
  const losers = conflicts()
    .slice(0, CONFLICTS_MAX)
    .map((conflict) =>
      h(
        "li",
        null,
        lost(conflict),
        h("p.quiet.small", null, short(conflict.why.replace(/^\S+: | by ['"].*$/g, ""))),
      ),
    );
  return h(
    "div.page",
    null,
    title(
      "Journal",
      isLive()
        ? "The nodes agree by Paxos on one order of all changes."
        : "Nodes and latencies are shown as they are now.",
    ),
    sample && !leaderOf(sample) && NO_LEADER,
    h("div.cards", null, sample?.nodes.map(card)),
    h(
      "div.cards",
      null,
      commitsPlot(),
      latencyPlot("Commit latency", "commits"),
      latencyPlot("Sync latency", "syncs"),
    ),
    columns(
      section(
        "Commits",
        "the last 100",
        problem(trouble),
        value && list("commits", value.commits, ({ who, label, keys }) => [who, label, ...keys], COLUMNS),
      ),
      [
        elections(),
        section(
          "Conflicts",
          null,
          losers.length ? h("ul.entries", null, losers) : note("No offers have conflicted."),
        ),
      ],
    ),
  );
}
