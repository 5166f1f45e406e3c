"""``make bench-console``: the console in Chromium, on a large simulated cluster.

An interaction lasts from its input event to the frame that shows its result. Memory is the page's JavaScript
heap, and all that its renderer process has to itself.
"""

import argparse
import hashlib
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import psutil
from playwright.sync_api import Page

from cluster import offers
from cluster.records import Deployment, LastStatus, Service, TaskStatus, task_of
from journal.client import connect
from journal.offers import LeaseGrant, Offer
from journal.types import Revision
from scripts.bench.placement import DEFINITION, accepted, instance_ids, simulate
from scripts.console.stage import DEADLINE_S, Stage, chromium, staged
from synod.admin.probe import in_thread
from synod.local.api import wait_api

CLUSTER = "large"
SERVICES = 100
LEASE, LEASE_TTL_MS = 1, 3_600_000
ROUNDS = 7
TIMING = """
const painted = (note) => requestAnimationFrame(() => scheduler.postTask(note, {priority: "user-blocking"}));
let began = 0;
window.timed = () => (window.took = new Promise((resolve) => (window.tell = resolve)), null);
for (const kind of ["click", "keydown"]) addEventListener(kind, (event) => (began = event.timeStamp), true);
for (const kind of ["hashchange", "input"])
  addEventListener(kind, () => painted(() => window.tell?.(performance.now() - began)));
window.awaited = (selector) => {
  timed();
  const element = document.querySelector(selector), before = element.textContent;
  new MutationObserver((_, observer) => {
    if (element.textContent === before) return;
    observer.disconnect();
    setTimeout(() => tell(Date.now()));
  }).observe(element, {subtree: true, characterData: true});
};
"""


def task_id(number: int) -> str:
    return hashlib.sha256(str(number).encode()).hexdigest()[:32]


async def fill(stage: Stage, machines: int, tasks: int) -> None:
    """Register machines and services, with tasks that are reported to run."""
    async with connect(stage.cluster.endpoints, **stage.cluster.terms) as journal:
        await accepted(
            journal, [offers.register_task_definition(DEFINITION), Offer((LeaseGrant(LEASE, LEASE_TTL_MS),))]
        )
        await simulate(journal, CLUSTER, machines, LEASE)
        services = [
            Service(
                service_name=f"service-{number}",
                task_definition=DEFINITION.name,
                desired_count=len(range(number, tasks, SERVICES)),
                deployments=(Deployment(id=f"service-{number}", task_definition=DEFINITION.name),),
            )
            for number in range(SERVICES)
        ]
        at = await journal.revision()
        at = max(await accepted(journal, [offers.create_service(CLUSTER, each, at=at) for each in services]))
        ids = instance_ids(machines)
        for start in range(0, tasks, 2_000):
            some = []
            for number in range(start, min(tasks, start + 2_000)):
                of = services[number % SERVICES]
                task = task_of(DEFINITION, created_at=time.time(), group=of.group, started_by=of.service_name)
                some.append((CLUSTER, ids[number * machines // tasks], task_id(number), task))
            placed = await accepted(journal, [offers.place(*each, at=at) for each in some])
            report = partial(offers.report, before=None, before_revision=Revision(0))
            running = partial(TaskStatus, last_status=LastStatus.RUNNING)
            pairs = zip(some, placed, strict=True)
            await accepted(
                journal, [report(*each, mod, running(started_at=time.time())) for each, mod in pairs]
            )


def measure(stage: Stage, page: Page, tasks: int) -> Iterator[tuple[str, list[float]]]:
    """Yield what was done, and the milliseconds that it took each time."""

    def interaction(do: Callable[[], object]) -> float:
        page.evaluate("timed()")
        do()
        return float(page.evaluate("took"))

    def change(selector: str, do: Callable[[], object]) -> float:
        page.wait_for_timeout(200)  # as people do
        page.evaluate("selector => awaited(selector)", selector)
        began = time.time()
        do()
        return float(page.evaluate("took")) - began * 1000

    def go(name: str) -> float:
        return interaction(page.locator("nav").get_by_text(name).click)

    def typing(label: str, text: str) -> list[float]:
        page.get_by_label(label, exact=True).focus()
        return [interaction(partial(page.keyboard.press, key)) for key in text]

    page.add_init_script(TIMING)
    began = time.monotonic()
    page.goto(f"{stage.url}#/cluster?cluster={CLUSTER}")
    page.get_by_text(f"of {tasks:,} desired").wait_for()
    yield "first load", [(time.monotonic() - began) * 1000]
    page.wait_for_timeout(3_000)
    yield "open a page", [go(name) for name in ("Services", "Machines", "Cluster", "Tasks") * 2]
    yield "a key in the filter of tasks", typing("Filter tasks", "service-42")
    go("Cluster")
    yield "a key in the search", typing("Find", task_id(7)[:ROUNDS])
    stops = [partial(stage.ecs.stop_task, cluster=CLUSTER, task=task_id(number)) for number in range(ROUNDS)]
    yield "from calling StopTask to the screen", [change(".figures b", stop) for stop in stops]
    page.get_by_label("Previous commit").focus()
    back = partial(change, ".moment a", partial(page.keyboard.press, "Enter"))
    yield "the first step into the past", [back()]
    yield "a further step", [back() for _ in range(ROUNDS)]


def memory(page: Page) -> tuple[float, float]:
    """Return megabytes: of the JavaScript heap, and of the largest renderer process."""
    heap = page.context.new_cdp_session(page).send("Runtime.getHeapUsage")["usedSize"]
    ours = psutil.Process().children(recursive=True)
    renderers = [each.memory_info() for each in ours if "--type=renderer" in " ".join(each.cmdline())]
    return heap / 1e6, max(each.rss - each.shared for each in renderers) / 1e6


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--machines", type=int, default=5_000, help="each has ten tasks")
    parser.add_argument("--picture", type=Path, help="where to save a screenshot")
    options = parser.parse_args()
    tasks = options.machines * 10
    with tempfile.TemporaryDirectory() as scratch, staged(Path(scratch), nodes=1, schedulers=0) as stage:
        in_thread(partial(fill, stage, options.machines, tasks))
        wait_api(stage.cluster, DEADLINE_S)
        with chromium() as browser:
            page = browser.new_page(viewport={"width": 1440, "height": 900})
            page.set_default_timeout(DEADLINE_S * 1000)
            print(f"| {options.machines:,} machines, {tasks:,} tasks | median | worst |\n|---|---|---|")
            for what, took in measure(stage, page, tasks):
                print(f"| {what} | {statistics.median(took):,.0f} ms | {max(took):,.0f} ms |", flush=True)
            print("\nJavaScript heap: {:.0f} MB. The page's process: {:.0f} MB.".format(*memory(page)))
            if options.picture:
                page.screenshot(path=options.picture)


if __name__ == "__main__":
    main()
