"""The fault schedule, generated from a seed so that a run can be repeated. PURE: no clock, no I/O.

A run is a sequence of rounds. Each round injects one fault, or sometimes two at once, and then heals
them; the journal must make progress again before the next round. Some faults that leave a healthy
majority also require progress while they are active. The kinds of fault are shuffled, and each is used
once before any is repeated, so that even a short run covers many.

Target nodes are chosen by *rank*: the leader, or a position among the others. Ranks are resolved to
nodes at injection time. The same seed gives the same faults in the same order, but not the same
history, because the timing of real processes varies.
"""

import itertools
import random
from collections.abc import Collection, Iterator, Mapping
from dataclasses import field, replace
from typing import Any

from journal.util.lazy import dataclass

LEADER = 0
"""The leader's rank. Ranks 1, 2, … are the other nodes, ordered by number."""


@dataclass(frozen=True, slots=True)
class FaultKind:
    """The scheduling parameters of one kind of fault."""

    name: str
    seconds: tuple[float, float]
    """The minimum and maximum duration."""
    can_overlap: bool = False
    """True if it is mild enough to be a round's second, concurrent fault."""
    network: bool = False
    """True if it needs each node in its own network namespace."""
    fuse: bool = False
    """True if it needs nodes on FUSE disks (``synod.chaos.fuse``)."""
    alone: bool = False
    """True if it must be the round's only fault, because its checks need the other nodes to be healthy."""


KINDS = (
    FaultKind("split", (2.5, 7.0), network=True),
    FaultKind("isolate", (2.5, 7.0), network=True),
    FaultKind("one-way", (2.5, 7.0), network=True),
    FaultKind("broken-link", (2.5, 7.0), can_overlap=True, network=True),
    FaultKind("flapping", (4.0, 8.0), network=True),
    FaultKind("lossy", (3.0, 6.0), can_overlap=True, network=True),
    FaultKind("kill", (0.0, 4.0), can_overlap=True),
    FaultKind("kill-majority", (0.5, 3.0)),
    FaultKind("kill-all", (0.0, 2.0)),
    FaultKind("pause", (2.5, 7.0), can_overlap=True),
    FaultKind("pause-all", (2.0, 5.0)),
    FaultKind("rolling-restart", (1.0, 3.0)),
    FaultKind("clock-jump", (2.0, 5.0), can_overlap=True, network=True),
    FaultKind("kill-client", (0.2, 1.0), can_overlap=True),
    FaultKind("pause-client", (2.5, 7.0), can_overlap=True),
    FaultKind("transfer", (0.5, 1.5), can_overlap=True),
    FaultKind("compact", (0.2, 0.5), can_overlap=True),
    FaultKind("disk-full", (2.0, 5.0), network=True),
    FaultKind("members", (2.0, 5.0), network=True),
    FaultKind("wipe", (1.0, 4.0), network=True),
    FaultKind("put-back", (1.0, 4.0), network=True),
    FaultKind("power-loss", (0.0, 2.0), network=True, fuse=True),
    FaultKind("disk-error", (1.0, 4.0), can_overlap=True, network=True, fuse=True),
    FaultKind("slow-disk", (3.0, 6.0), can_overlap=True, network=True, fuse=True),
    FaultKind("sync-error", (0.0, 1.0), network=True, fuse=True, alone=True),
    FaultKind("hung-disk", (3.0, 6.0), network=True, fuse=True, alone=True),
    FaultKind("thin-links", (3.0, 6.0), network=True, alone=True),
    FaultKind("idle", (1.5, 3.0), network=True, alone=True),
)
BY_NAME: Mapping[str, FaultKind] = {kind.name: kind for kind in KINDS}
MILD = ("kill", "pause", "rolling-restart", "transfer")
"""The faults of ``synod up --chaos``. They need no network namespace and never take a majority down."""
OVERLAP_PROBABILITY = 0.4
UNPRIVILEGED = ("kill", "pause", "split", "isolate", "broken-link", "flapping")
"""The faults for a user's own code. All but the first two need three nodes."""
OUTAGE_INTERVAL_ROUNDS, OUTAGE_S = 5, 12.0
"""How often a user's code meets an outage, and its length, which is above a client's default timeout."""


@dataclass(frozen=True, slots=True)
class Fault:
    """One scheduled fault. It starts ``after_s`` into its round and lasts ``for_s``. ``ranks`` selects its
    target nodes (0 is the leader), and ``facts`` holds the parameters specific to its kind."""

    kind: str
    after_s: float
    for_s: float
    ranks: tuple[int, ...]
    facts: Mapping[str, Any] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Round:
    number: int
    faults: tuple[Fault, ...]
    calm_s: float
    """The fault-free time after the round."""


def rounds(seed: int, nodes: int, kinds: Collection[str]) -> Iterator[Round]:
    """Yield rounds of one or two faults forever. The same arguments give the same rounds."""
    rng = random.Random(f"synod chaos {seed}")
    chosen = [kind for kind in KINDS if kind.name in kinds]
    if not chosen:
        raise ValueError("no kind of fault is left to draw from")
    bag: list[FaultKind] = []
    for number in itertools.count(1):
        if not bag:
            bag = rng.sample(chosen, len(chosen))
        main = bag.pop()
        faults = [_draw(main, nodes, rng)]
        besides = [kind for kind in chosen if kind.can_overlap and kind is not main]
        if besides and not main.alone and rng.random() < OVERLAP_PROBABILITY:
            faults.append(_draw(rng.choice(besides), nodes, rng, after_s=rng.uniform(0.0, 1.5)))
        yield Round(number, tuple(faults), rng.uniform(0.3, 1.5))


def unprivileged_rounds(seed: int, nodes: int) -> Iterator[Round]:
    """Yield rounds of one fault each. They are half as long as usual, for nodes that elect faster, so that
    they end before a client's default timeout.

    Every fifth is an outage that does not. It pauses the followers: the leader still takes offers, which time
    out as ``OfferUnknown`` and commit afterwards. Code that retries those blindly then takes effect twice.
    """
    usual = rounds(seed, nodes, UNPRIVILEGED if nodes >= 3 else UNPRIVILEGED[:2])
    for number in itertools.count(1):
        if number % OUTAGE_INTERVAL_ROUNDS:
            each = next(usual)
            yield Round(number, (replace(each.faults[0], for_s=each.faults[0].for_s / 2),), each.calm_s)
        else:
            followers = tuple(range(1, nodes)) or (LEADER,)
            yield Round(number, (Fault("pause", 0.0, OUTAGE_S, followers),), calm_s=1.5)


_SINGLE_NODE_KINDS = frozenset(
    ("isolate", "kill", "pause", "clock-jump", "transfer", "disk-full", "members", "wipe")
)
_SINGLE_NODE_KINDS |= {"put-back", "disk-error", "slow-disk", "sync-error"}


def _draw(kind: FaultKind, nodes: int, rng: random.Random, after_s: float = 0.0) -> Fault:
    ranks = rng.sample(range(nodes), nodes)
    if rng.random() < 0.5:  # bias the faults toward the leader
        ranks.remove(LEADER)
        ranks.insert(0, LEADER)
    minority = (nodes - 1) // 2
    count = 1 if kind.name in _SINGLE_NODE_KINDS else nodes
    facts: dict[str, Any] = {}
    if kind.name == "split":
        count = rng.randint(1, minority)
        facts["clients"] = rng.choice(["both", "majority", "minority"])
    elif kind.name == "broken-link":
        count = 2
    elif kind.name == "lossy":
        facts["part"] = round(rng.uniform(0.02, 0.25), 3)
    elif kind.name == "kill-majority":
        count = nodes - minority
    elif kind.name == "one-way":
        facts["way"] = rng.choice(["in", "out"])
        count = rng.choice([1, 2])  # 1: between one node and all others; 2: between two nodes
    elif kind.name == "flapping":
        count = 2
        facts["period_s"] = round(rng.uniform(0.2, 1.6), 2)
    elif kind.name == "clock-jump":
        facts["by_s"] = rng.choice([-86_400.0, -3_600.0, -30.0, -2.0, 2.0, 30.0, 3_600.0, 86_400.0])
    elif kind.name == "rolling-restart":
        facts["signal"] = rng.choice(["SIGTERM", "SIGKILL"])
    elif kind.name == "disk-full":
        facts["left_bytes"] = rng.choice([0, 16, 48]) * 1024 * 1024
    elif kind.name in ("kill-client", "pause-client"):
        facts["number"] = rng.randrange(10**6)
    elif kind.name == "power-loss":
        count = rng.choice([1, nodes])
        facts |= {"keep": rng.choice(["nothing", "torn"]), "seed": rng.randrange(10**6)}
    elif kind.name == "disk-error":
        facts["operation"] = rng.choice(["sync", "write"])
    elif kind.name == "slow-disk":
        facts["slow_s"] = round(rng.uniform(0.02, 0.6), 2)
    elif kind.name == "sync-error":
        facts["target"] = rng.choice(["table", "manifest", "directory"])
        facts |= {"keep": rng.choice(["nothing", "torn"]), "seed": rng.randrange(10**6)}
    elif kind.name == "hung-disk":
        count = rng.randint(1, minority)
    elif kind.name == "thin-links":
        facts |= {"mbit_per_s": rng.choice([10, 20, 100]), "kills_leader": rng.random() < 0.5}
    elif kind.name == "idle":
        facts["leases"] = [rng.randrange(1, 2**52) for _ in range(2)]
    return Fault(kind.name, after_s, rng.uniform(*kind.seconds), tuple(ranks[:count]), facts)
