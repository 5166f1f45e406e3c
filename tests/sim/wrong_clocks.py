"""Wrong clocks on a minority of the nodes, and the checkers of what depends on the time of day."""

import random
from collections.abc import Callable

import trio

from journal.entries import KIND_OFFERS, kind_of, time_ms_of
from journal.model.clocks import SKEW_MAX_S
from journal.node.requests.commands import CommandReply
from journal.types import Revision
from synod.testing.sim.clock import EPOCH_S
from synod.testing.sim.faults import transfer
lazy from synod.testing.sim.host import Host
lazy from synod.testing.sim.machine import Life
lazy from tests.sim.world import World

KEPT = "no history younger than the retention is compacted"
NOT_BACKDATED = "no entry is dated before its proposal"
SKEWS_S = (3 * 3_600, 4 * 86_400, 400 * 86_400, 20 * 365 * 86_400)
DRIFT_S = 0.1
"""What the right clocks may differ by, and a monotonic one may drift between two comparisons."""


class WrongClocks:
    """Chooses the nodes whose clocks may be wrong, and checks a run that has retention by age."""

    def __init__(self, world: World) -> None:
        options, self._rng = world.options, world.rng("wrong clocks")
        self._world = world
        count = 1 if options.members_s else (options.nodes - 1) // 2
        self.minority = self._rng.sample(range(1, options.nodes + 1), count)
        self._proposed_at: dict[bytes, float] = {}
        self._revisions_proposed_at: list[float] = []

    def set_at_start(self) -> None:
        for number in self.minority if self._world.options.wrong_clock_s else ():
            if self._rng.random() < 0.6:
                set_clock(self._world, self._world.hosts[number], _draw_skew_s(self._rng))

    def started(self, life: Life) -> None:
        """Check each compaction that this node proposes by itself."""
        if not self._world.options.retain_s:
            return
        compact: Callable[[Revision, CommandReply], None] = life.node._compact_as_due

        def checked(revision: Revision, reply: CommandReply) -> None:
            age_s = self._world.now - self._revisions_proposed_at[revision - 1]
            if age_s < self._world.options.retain_s - DRIFT_S:
                text = f"node {life.host.number} compacts revision {revision}, which is {age_s:.2f} s old"
                self._world.violate(KEPT, text)
            compact(revision, reply)

        life.node._compact_as_due = checked  # type: ignore[method-assign]

    def proposed(self, entry: bytes) -> None:
        if self._world.options.retain_s:
            self._proposed_at.setdefault(entry, self._world.now)

    def folded(self, slot: int, entry: bytes, revision: int) -> None:
        """Note a slot that no node has folded before, which takes the journal to ``revision``."""
        if not self._world.options.retain_s:
            return
        proposed_at = self._proposed_at.get(entry, self._world.now)
        self._revisions_proposed_at += [proposed_at] * (revision - len(self._revisions_proposed_at))
        if kind_of(entry) == KIND_OFFERS:
            early_s = EPOCH_S + proposed_at - time_ms_of(entry) / 1000
            if early_s > SKEW_MAX_S:
                self._world.violate(NOT_BACKDATED, f"slot {slot} is dated {early_s:.0f} s too early")


def _draw_skew_s(rng: random.Random) -> int:
    return rng.choice((-1, 1)) * rng.choice(SKEWS_S)


def set_clock(world: World, host: Host, skew_s: int) -> None:
    world.log(host.number, f"WRONG CLOCK by {skew_s} s" if skew_s else "the clock is corrected")
    host.clock.wall_offset_ms = skew_s * 1000


async def wrong_clock(world: World, rng: random.Random) -> None:
    """Set or correct one of the minority's clocks. The node may then lead, restart, or be suspended."""
    host = world.hosts[rng.choice(world.wrong_clocks.minority)]
    set_clock(world, host, _draw_skew_s(rng) if rng.random() < 0.7 else 0)
    if rng.random() < 0.7:
        await transfer(world, rng, host.number)
        await trio.sleep(rng.uniform(0.5, 2.0) * world.options.election_timeout_s)
    if not world.is_storm:
        return
    if (chance := rng.random()) < 0.4 and host.is_up:
        host.kill(power=False)
        host.restart_later()
    elif chance > 0.7:
        world.log(host.number, f"clock jumps by {(forward_s := rng.uniform(0.6, 4.0)):.2f} s")
        host.clock.jump(forward_s, 0)
