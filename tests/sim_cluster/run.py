"""One run. Faults come close to a user's request, and to each other, because that is where bugs are."""

import gc
import logging
import random
import time
import traceback
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
import structlog
import trio

from cluster.feed import share
from tests.api.virtual import api_process
from tests.sim import determinism
from tests.sim_cluster import faults, work
from tests.sim_cluster.host import hide_host
from tests.sim_cluster.judge import Judge
from tests.sim_cluster.site import Site

START = 86_400
"""A time of 0 means "never" in many records."""
SETTLED_WITHIN_S = 1_200
OLD_S, OLD_SHARE = 3.5 * 3_600, 0.05
"""Some runs are idle until the records of stopped tasks have expired."""
BUGS = ("controller.bug", "controller.raised", "controller.shell")


@dataclass(frozen=True)
class Options:
    seed: int
    work: tuple = work.KINDS
    faults: tuple = tuple(faults.KINDS)
    trace: bool = False


@dataclass
class Result:
    options: Options
    violations: dict = field(default_factory=dict)
    """The first of each rule."""
    story: list = field(default_factory=list)
    counts: Counter = field(default_factory=Counter)
    virtual_s: float = 0
    cpu_s: float = 0

    def tell(self, line):
        self.virtual_s = trio.current_time() - START
        self.story.append(f"{self.virtual_s:9.2f} {line}")

    def violate(self, rule, what):
        if rule not in self.violations:
            self.tell(f"VIOLATED {rule}: {what}")
            self.violations[rule] = f"{what} (at {self.virtual_s:.0f} s)"

    def log(self, _logger, level, fields):
        """Take a line of a program's log, as a processor of structlog."""
        if fields["event"] in BUGS:
            self.violate("crash", "".join(traceback.format_exception(fields["exc_info"])))
        if self.options.trace and level != "debug":
            self.tell(
                f"    {fields.pop('event')} {' '.join(f'{name}={value}' for name, value in fields.items())}"
            )
        raise structlog.DropEvent


async def _settle(judge, result):
    deadline = trio.current_time() + SETTLED_WITHIN_S
    unmet = list(judge.unmet())
    while unmet and trio.current_time() < deadline:
        await trio.sleep(10)
        unmet = list(judge.unmet())
    for rule, what in unmet:
        result.violate(rule, what)


async def _after(seconds, action, *arguments):
    await trio.sleep(seconds)
    await action(*arguments)


async def _play(site, app, result):
    options = result.options
    rng = random.Random(f"play {options.seed}")
    users, harm = work.Work(site, app, rng), faults.Faults(site, rng)
    # With few kinds in one run, each pair of them meets often.
    requests, kinds = (
        rng.sample(names, min(len(names), rng.randint(2, 4))) for names in (options.work, options.faults)
    )
    judge = Judge(site, users, result.violate)
    await site.until_connected(len(site.machines))
    await users.create_teams()
    await users.create_services()
    site.nursery.start_soon(judge.watch)
    await trio.sleep(90)
    await users.plan_backups()
    for _ in range(rng.randint(3, 8)):
        async with trio.open_nursery() as episode:
            episode.start_soon(_after, 10, getattr(users, rng.choice(requests)))
            for kind in rng.choices(kinds, k=rng.randint(1, 3)) if kinds else ():
                episode.start_soon(_after, rng.uniform(0, 50), harm.inject, kind)
        await trio.sleep(rng.choice((0, 30, 120)))
        gc.collect()
    await _settle(judge, result)
    await trio.sleep(OLD_S if rng.random() < OLD_SHARE else 200)
    await _settle(judge, result)
    harm.healing.set()
    await trio.sleep(90)
    await _settle(judge, result)
    result.tell("end")
    result.counts = site.counts + Counter(backups=site.repository.saved)


def simulate(options, plant=lambda _patch: None):
    """Return what happened. It sets up logging and garbage collection, so give it a process of its own."""
    result, began = Result(options), time.process_time()
    structlog.configure(processors=[result.log], wrapper_class=structlog.make_filtering_bound_logger(0))
    logging.disable()
    gc.collect()
    gc.freeze()

    async def main():
        await trio.sleep(START)
        with TemporaryDirectory(prefix="synod-sim-") as folder, pytest.MonkeyPatch.context() as patch:
            hide_host(patch, options.seed)
            plant(patch)
            async with trio.open_nursery() as nursery:
                site = Site(nursery, Path(folder), random.Random(options.seed), result.tell, patch)
                await site.nodes.start()
                async with (
                    site.client() as journal,
                    share(journal) as site.feed,
                    api_process(site, sweeps=False) as app,
                ):
                    await _play(site, app, result)
                nursery.cancel_scope.cancel()

    try:
        determinism.run(options.seed, main, cpu_s_max=300)
    except Exception:
        result.violations["crash"] = traceback.format_exc()
    result.cpu_s = time.process_time() - began
    return result
