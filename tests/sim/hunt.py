"""Planted bugs, and the number of seeds within which a run notices each: the checkers, proven.

A checker that has never caught anything proves nothing. Each mutant breaks one rule by a patch of the
production code (or of what it stands on); ``hunt`` runs seed after seed until a run fails. The core's own
planted bugs (``tests/journal/paxos/planted.py``) are hunted here too, with whole nodes and clients around
them. They are in ``planted_core`` and ``planted_disks``; ``mutants`` is the command.

``witnesses.json`` has a cheap seed that catches each one. ``confirm`` tries it first, so tests check every
mutant at the cost of about one run each, and searches only where a change has made that seed miss.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache
from pathlib import Path

import pytest

from tests.journal.paxos.planted import BUGS
from tests.sim.options import Options, draw
from tests.sim.run import Result, simulate

WITNESSES = Path(__file__).with_name("witnesses.json")

Plant = Callable[[pytest.MonkeyPatch], None]


@dataclass(frozen=True, slots=True)
class Mutant:
    name: str
    plant: Plant
    seeds: int
    """It is noticed within this many."""
    settings: tuple[str, ...] = ()
    """What the runs are told to have, where a drawn run seldom has it."""
    pressure: bool | None = None
    """Hunt it where much is in flight among leaders that come and go (None: anywhere)."""
    shape: Callable[[Options], Options] = lambda options: options
    """What else is done to the drawn options."""

    def options(self, seed: int) -> Options:
        drawn = draw(seed, pressure=self.pressure, busy=True)
        return self.shape(
            drawn.with_settings(["one_address=no", "liveness=no", "scenarios=", *self.settings])
        )


MUTANTS: dict[str, Mutant] = {}


def mutant(
    seeds: int,
    *settings: str,
    pressure: bool | None = None,
    shape: Callable[[Options], Options] = lambda options: options,
) -> Callable[[Plant], Plant]:
    """Plant a bug, and say within how many seeds it is to be noticed."""

    def add(plant: Plant) -> Plant:
        MUTANTS[plant.__name__] = Mutant(plant.__name__, plant, seeds, settings, pressure, shape)
        return plant

    return add


def only(settings: str) -> Callable[[Options], Options]:
    """Return a shape with these settings and nothing drawn, for a bug that other faults mostly hide."""
    return lambda options: Options(seed=options.seed).with_settings(settings.split())


def core_mutant(name: str, seeds: int, *settings: str, pressure: bool | None = None) -> None:
    """Plant one of ``tests/journal/paxos/planted.py``."""
    MUTANTS[name] = Mutant(name, BUGS[name], seeds, settings, pressure)


@dataclass(frozen=True, slots=True)
class Catch:
    """What came of a hunt. ``seed`` 0: it got away."""

    name: str
    seed: int
    rule: str
    cpu_s: float
    text: str = ""


def hunt(name: str, *, seeds: int | None = None, first: int = 1) -> Catch:
    """Run seeds with the bug planted until one fails, that holds without it."""
    planted = MUTANTS[name]
    began = time.process_time()
    for seed in range(first, first + (seeds or planted.seeds)):
        with pytest.MonkeyPatch.context() as patch:
            planted.plant(patch)
            result: Result = simulate(planted.options(seed))
        if not result.ok:
            cpu_s = time.process_time() - began
            if violation := _without_bug(planted.options(seed)):
                return Catch(name, 0, "FAILS WITHOUT IT, TOO", cpu_s, f"seed {seed}: {violation}")
            return Catch(name, seed - first + 1, result.rule, cpu_s, str(result.violations[0]))
    return Catch(name, 0, "", time.process_time() - began)


@cache
def _without_bug(options: Options) -> str:
    """Return the first violation of a run with nothing planted. Many mutants are caught by the same run."""
    return next(map(str, simulate(options).violations), "")


def witnesses() -> dict[str, int]:
    """Return, by mutant, the seed to try first."""
    seeds: dict[str, int] = json.loads(WITNESSES.read_text())
    return seeds


def cheap_witness(name: str) -> int:
    """Return the seed with the least work that catches a mutant, or 0. Runs differ widely in cost."""

    def work(seed: int) -> float:
        options = MUTANTS[name].options(seed)
        operations_per_s = options.clients * options.workers / options.pause_s
        ticks_per_s = 20 / options.election_timeout_s
        return options.nodes * options.storm_s * (operations_per_s + ticks_per_s)

    seeds = sorted(range(1, MUTANTS[name].seeds + 1), key=work)
    return next((seed for seed in seeds if hunt(name, seeds=1, first=seed).seed), 0)


def keep_witness(name: str, seed: int) -> None:
    seeds = {each: kept for each, kept in witnesses().items() if each in MUTANTS} | {name: seed}
    WITNESSES.write_text(json.dumps(seeds, indent=1, sort_keys=True) + "\n")


def confirm(name: str) -> Catch:
    """Hunt a mutant at its witness first, then as ``make mutants`` does."""
    seed = witnesses().get(name, 1)
    if 1 < seed <= MUTANTS[name].seeds and (caught := hunt(name, seeds=1, first=seed)).seed:
        return caught
    return hunt(name)
