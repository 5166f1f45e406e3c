"""Mutation testing of the simulator: planted bugs, each with the number of seeds needed to catch it.

A checker that has never caught anything proves nothing. Each mutant breaks one rule by patching the
production code (or its environment); ``hunt`` runs one seed after another until a run fails. The Paxos core's
planted bugs (``tests/journal/paxos/planted.py``) are also run here, with complete nodes and clients. The
mutants are in the ``planted_*`` modules; ``mutants`` is the command.

``witnesses.json`` has a cheap seed that catches each one. ``confirm`` tries it first, so tests check every
mutant at the cost of about one run each, and searches only if a change has made that seed miss.
"""

import json
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache
from pathlib import Path

import pytest

from journal.paxos import Paxos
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
    """The simulator must catch this bug within this many seeds."""
    settings: tuple[str, ...] = ()
    """Option overrides, for conditions that random runs rarely have."""
    pressure: bool | None = None
    """True forces runs with many offers in flight and frequent leader changes; None leaves that random."""
    shape: Callable[[Options], Options] = lambda options: options
    """A function that adapts a run's random options to the conditions that this bug needs."""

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
    """Register a planted bug that must be caught within ``seeds`` seeds."""

    def add(plant: Plant) -> Plant:
        MUTANTS[plant.__name__] = Mutant(plant.__name__, plant, seeds, settings, pressure, shape)
        return plant

    return add


def only(settings: str) -> Callable[[Options], Options]:
    """Return a function that replaces a run's random options by ``settings``, so no other fault masks a
    bug."""
    return lambda options: Options(seed=options.seed).with_settings(settings.split())


def core_mutant(name: str, seeds: int, *settings: str, pressure: bool | None = None) -> None:
    """Register a bug from ``tests/journal/paxos/planted.py``."""
    MUTANTS[name] = Mutant(name, BUGS[name], seeds, settings, pressure)


@dataclass(frozen=True, slots=True)
class Catch:
    """The result of a search for a planted bug. ``seed``: how many seeds it took, or 0 if none caught it."""

    name: str
    seed: int
    rule: str
    cpu_s: float
    text: str = ""


def hunt(name: str, *, seeds: int | None = None, first: int = 1) -> Catch:
    """Run seeds with the bug planted until one fails; that seed must pass without the bug."""
    planted = MUTANTS[name]
    began = time.process_time()
    for seed in range(first, first + (seeds or planted.seeds)):
        with pytest.MonkeyPatch.context() as patch:
            planted.plant(patch)
            patch.setattr(Paxos, "check_invariants", lambda _: None)  # the checkers must catch it
            result: Result = simulate(planted.options(seed))
        if not result.ok:
            cpu_s = time.process_time() - began
            if violation := _without_bug(planted.options(seed)):
                return Catch(name, 0, "FAILS WITHOUT IT, TOO", cpu_s, f"seed {seed}: {violation}")
            return Catch(name, seed - first + 1, result.rule, cpu_s, str(result.violations[0]))
    return Catch(name, 0, "", time.process_time() - began)


@cache
def _without_bug(options: Options) -> str:
    """Return the first violation of a run without any planted bug, or an empty string. The result is cached,
    because the same run catches many planted bugs."""
    return next(map(str, simulate(options).violations), "")


def witnesses() -> dict[str, int]:
    """Return, for each planted bug, the recorded seed that is known to catch it."""
    seeds: dict[str, int] = json.loads(WITNESSES.read_text())
    return seeds


def cheap_witness(name: str) -> int:
    """Return the cheapest seed that catches a planted bug, or 0. Runs differ widely in cost."""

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
    """Search for a run that catches a planted bug, trying its recorded seed first."""
    seed = witnesses().get(name, 1)
    if 1 < seed <= MUTANTS[name].seeds and (caught := hunt(name, seeds=1, first=seed)).seed:
        return caught
    return hunt(name)
