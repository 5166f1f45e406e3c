"""One run. Faults come close to a user's request, and to each other, because that is where bugs are."""

import gc
import logging
import random
import re
import time
import traceback
from collections import Counter
from dataclasses import dataclass, field

import structlog
import trio

from synod.testing.sim import determinism
from tests.sim_cluster import faults, work
from tests.sim_cluster.judge import Judge
from tests.sim_cluster.reports import Reports
from tests.sim_cluster.site import START, running_site

SETTLED_WITHIN_S = 1_200
OLD_S, OLD_SHARE = 3.5 * 3_600, 0.05
"""Some runs are idle until the records of stopped tasks have expired."""
BUGS = ("controller.bug", "controller.raised", "controller.shell")
FOLDER = re.compile(r"/\S*synod-sim-\w+/")
"""It has another name in each run."""


@dataclass(frozen=True)
class Options:
    seed: int
    work: tuple = work.KINDS
    faults: tuple = tuple(faults.KINDS)
    trace: bool = False
    awaited: str = ""
    """The run ends as soon as this rule is violated."""


@dataclass
class Result:
    options: Options
    violations: dict = field(default_factory=dict)
    """The first of each rule."""
    story: list = field(default_factory=list)
    counts: Counter = field(default_factory=Counter)
    virtual_s: float = 0
    cpu_s: float = 0
    scope: trio.CancelScope | None = None

    def tell(self, line):
        self.virtual_s = trio.current_time() - START
        self.story.append(f"{self.virtual_s:9.2f} {FOLDER.sub('', line)}")

    def violate(self, rule, what):
        if rule not in self.violations:
            self.tell(f"VIOLATED {rule}: {what}")
            self.violations[rule] = f"{what} (at {self.virtual_s:.0f} s)"
            if rule == self.options.awaited:
                self.scope.cancel()

    def log(self, _logger, level, fields):
        """Take a line of a program's log, as a processor of structlog."""
        if fields["event"] in BUGS:
            self.violate("crash", "".join(traceback.format_exception(fields["exc_info"])))
        if self.options.trace and level != "debug":
            self.tell(
                f"    {fields.pop('event')} {' '.join(f'{name}={value}' for name, value in fields.items())}"
            )
        raise structlog.DropEvent


async def _settle(result, *checkers):
    deadline = trio.current_time() + SETTLED_WITHIN_S
    while True:
        unmet = [wish for checker in checkers for wish in checker.unmet()]
        if not unmet or trio.current_time() >= deadline:
            break
        await trio.sleep(10)
    for rule, what in unmet:
        result.violate(rule, what)


async def _after(seconds, action, *arguments):
    await trio.sleep(seconds)
    await action(*arguments)


async def _play(site, app, result, requests, kinds):
    rng = random.Random(f"play {result.options.seed}")
    users, harm = work.Work(site, app, rng), faults.Faults(site, rng)
    judge, reports = Judge(site, users, result.violate), Reports(site, users, result.violate)
    await users.create_teams()
    await users.create_services()
    site.nursery.start_soon(judge.watch)
    site.nursery.start_soon(judge.watch_services)
    site.nursery.start_soon(reports.watch)
    await trio.sleep(rng.choice((90, 200)))
    await users.plan_backups()
    for _ in range(rng.randint(3, 8)):
        async with trio.open_nursery() as episode:
            episode.start_soon(_after, 10, getattr(users, rng.choice(requests)))
            for kind in rng.choices(kinds, k=rng.randint(1, 3)) if kinds else ():
                episode.start_soon(_after, rng.uniform(0, 50), harm.inject, kind)
        await trio.sleep(rng.choice((0, 30, 120)))
        gc.collect()
    await _settle(result, judge)
    await trio.sleep(OLD_S if rng.random() < OLD_SHARE else 200)
    await _settle(result, judge)
    harm.healing.set()
    await users.end_schedule()
    await users.replace_oversized()
    await trio.sleep(90)
    await _settle(result, judge, reports)
    result.tell("end")
    result.counts = site.counts + Counter(backups=site.repository.saved)


def simulate(options, plant=lambda _patch: None):
    """Return what happened. It sets up logging and garbage collection, so give it a process of its own."""
    result, began = Result(options), time.process_time()
    structlog.configure(processors=[result.log], wrapper_class=structlog.make_filtering_bound_logger(0))
    logging.disable()
    gc.collect()
    gc.freeze()

    rng = random.Random(options.seed)
    # With few kinds in one run, each pair of them meets often.
    requests, kinds = (
        rng.sample(names, min(len(names), rng.randint(2, 4))) for names in (options.work, options.faults)
    )
    shape = {
        "node_count": 3 if faults.OF_THREE_NODES.intersection(kinds) else 1,
        "machine_count": rng.randint(3, 5),
        "is_balanced": "dead_balancer" in kinds or bool(work.BALANCED.intersection(requests)),
    }

    async def main():
        async with running_site(options.seed, rng, result.tell, plant, **shape) as (site, app):
            with trio.CancelScope() as result.scope:
                await _play(site, app, result, requests, kinds)

    try:
        determinism.run(options.seed, main, cpu_s_max=300)
    except Exception:
        result.violations["crash"] = traceback.format_exc()
    result.cpu_s, result.scope = time.process_time() - began, None
    return result
