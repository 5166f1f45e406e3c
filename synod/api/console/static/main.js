// The frame around every page, and which page the address means.

import { closeDialog, dialog } from "./dialog.js";
import { amend, here, href, readAddress } from "./address.js";
import { followSession, staleBanner, staleness, warnings } from "./alerts.js";
import { clusterName, session } from "./api.js";
import { h, kept, mount, redraw } from "./dom.js";
import { clock, short } from "./format.js";
import { balancerPage, balancersPage } from "./pages/balancers.js";
import { clusterPage } from "./pages/cluster.js";
import { definitionPage, definitionsPage } from "./pages/definitions.js";
import { jobPage, jobsPage } from "./pages/jobs.js";
import { journalPage } from "./pages/journal.js";
import { machinePage, machinesPage } from "./pages/machines.js";
import { projectPage } from "./pages/projects.js";
import { schedulePage, schedulesPage } from "./pages/schedules.js";
import { servicePage, servicesPage } from "./pages/services.js";
import { signInPage, takeKeysFromAddress } from "./pages/signin.js";
import { taskPage, tasksPage } from "./pages/tasks.js";
import { teamsPage } from "./pages/teams.js";
import { follow, hasArrived, isLive, moment, replica, rows, wake } from "./replica.js";
import { search } from "./search.js";
import { hasKeys, signOut } from "./signing.js";
import { timebar } from "./timebar.js";
import { link, missing, note, problem, quiet, select, title } from "./widgets.js";

/** @type {{name: string, all: () => Child, one?: (id: string) => Child, needs?: "journal" | "balancers", under?: string}[]} */
const SECTIONS = [
  { name: "Cluster", all: clusterPage },
  { name: "Services", all: servicesPage, one: servicePage },
  { name: "Projects", all: servicesPage, one: projectPage, under: "services" },
  { name: "Tasks", all: tasksPage, one: taskPage },
  { name: "Definitions", all: definitionsPage, one: definitionPage },
  { name: "Machines", all: machinesPage, one: machinePage },
  { name: "Jobs", all: jobsPage, one: jobPage },
  { name: "Schedules", all: schedulesPage, one: schedulePage },
  { name: "Balancers", all: balancersPage, one: balancerPage, needs: "balancers" },
  { name: "Teams", all: teamsPage },
  { name: "Journal", all: journalPage, needs: "journal" },
];

const SLOW_MS = 500;
const CANDIDATES_MAX = 20;

const sections = () => SECTIONS.filter(({ needs }) => !needs || session.known?.[needs]);
const focusPage = () => document.querySelector("main")?.focus({ preventScroll: true });

/** @param {Answers["session"]} known */
function header({ user, clusters }) {
  const names = [...new Set([clusterName(), ...clusters.map(({ name }) => name)])].sort();
  const current = sections().find(({ name }) => name.toLowerCase() === here.section)?.under ?? here.section;
  const links = sections()
    .filter(({ under }) => !under)
    .map(({ name }) =>
      h(
        "a",
        { href: href(name.toLowerCase()), "aria-current": name.toLowerCase() === current && "page" },
        name,
      ),
    );
  const leave = () => {
    signOut();
    location.reload();
  };
  return h(
    "header",
    null,
    h("button.skip", { onclick: focusPage }, "Skip to content"),
    h("a.brand", { href: href("cluster") }, h("img", { src: "icon.svg", alt: "" }), "Synod"),
    names.join() !== "default" &&
      select(
        "Cluster",
        clusterName(),
        names,
        (cluster) => (location.hash = href(here.section, "", { cluster })),
      ),
    h("nav", null, links),
    search(),
    hasKeys() &&
      h("span.unbroken", null, quiet(user, " "), h("button.plain", { onclick: leave }, "Sign out")),
  );
}

function page() {
  const section = sections().find(({ name }) => name.toLowerCase() === here.section);
  const name = [short(here.id), section?.name, "Synod"].filter(Boolean).join(" · ");
  if (document.title !== name) document.title = name;
  if (!section)
    return h(
      "div.page",
      null,
      title("Not found"),
      note("There is no such page, or your policies do not allow it."),
    );
  if (replica.head?.cluster !== clusterName())
    return h("div.page", null, !replica.trouble && note("Loading…"));
  if (isLive() && !session.known?.clusters.some(({ name }) => name === clusterName()))
    return missing(`cluster ${clusterName()}`);
  if (!here.id || !section.one) return section.all();
  const ids = candidates();
  if (ids.length > 1)
    return h(
      "div.page",
      null,
      title("Ambiguous ID", `${ids.length} ${here.section} begin with ${here.id}`),
      h(
        "ul",
        null,
        ids.slice(0, CANDIDATES_MAX).map((id) => h("li", null, link(here.section, id, id))),
      ),
    );
  if (ids.length) {
    here.id = ids[0];
    amend({});
  }
  return section.one(here.id);
}

/** As on the command line, the start of an id will do. Return the ids that the address only begins. */
function candidates() {
  const { section, id } = here;
  if ((section !== "tasks" && section !== "machines" && section !== "jobs") || rows[section].has(id))
    return [];
  return [...rows[section].keys()].filter((each) => each.startsWith(id));
}

function banner() {
  if (staleness()) return staleBanner();
  const isSlow =
    replica.head &&
    !hasArrived() &&
    Date.now() - kept(`leaving ${replica.head.revision}`, Date.now) > SLOW_MS;
  if (isSlow) return h("p.banner.past", null, "Loading…");
  return !isLive() && h("p.banner.past", null, `The cluster as it was at ${clock(moment())}`);
}

function frame() {
  if (session.mustSignIn) return signInPage();
  const trouble = followSession();
  if (!session.known) return h("main.page", null, problem(trouble));
  kept("replica", follow);
  return [
    header(session.known),
    h(
      "main",
      { tabindex: -1, "aria-busy": !hasArrived() },
      h("div", { key: "warnings" }, warnings()),
      h("div.sheet", { key: `${here.section}/${here.id}` }, page()),
      banner(),
    ),
    timebar(),
    dialog(),
  ];
}

addEventListener("hashchange", () => {
  const before = { ...here };
  readAddress();
  closeDialog();
  if (before.section !== here.section || before.id !== here.id) {
    scrollTo(0, 0);
    focusPage();
  }
  if (!hasArrived() || replica.trouble) wake();
  redraw();
});
addEventListener("keydown", (event) => {
  if (event.key !== "/" || document.activeElement?.matches("input:not([type=range]), textarea")) return;
  event.preventDefault();
  document.getElementById("search")?.focus();
});
addEventListener("storage", () => location.reload()); // another tab signed in or out
document.addEventListener("visibilitychange", wake);
setInterval(redraw, 1000);
readAddress();
takeKeysFromAddress();
mount(frame);
