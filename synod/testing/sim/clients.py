"""A user's client as a simulated process, which is paused, and whose requests and replies are held up.

Faults are drawn at each request, not by the clock: a short program would end before the first one.
"""

from collections.abc import Awaitable, Callable

import trio

from journal.connection import Connection, GetReply, ScanReply
from journal.offers import Verdict
from synod.testing.sim import faults
from synod.testing.sim.determinism import Freezer
from synod.testing.sim.edge import SimConnection
from synod.testing.sim.host import Host
from synod.testing.sim.world import World

DURATIONS_S = (2.0, 16.0, 16.0)
"""The longest outlast a call's default timeout and a lock's default TTL."""
RATES = (0.1, 0.3, 0.5)
"""The fraction of offers that meet a fault if they follow a read; a run has one. What was read can go stale,
so that is where most mistakes are."""
OTHER_OFFERS, OTHER_REQUESTS = 0.2, 0.04
"""The rates of other requests, relative to that."""


class Process:
    """The faults of client ``number``, and its ``journal.connection.Connector``."""

    def __init__(self, world: World, number: int) -> None:
        self.world, self.place, self.name = world, -number, f"client-{number}"
        self.freezer = Freezer()
        self._rng = world.rng(self.name)
        self._faulty_until = 0.0
        self.has_read = False
        """True if the client has read a key since its last offer."""
        swarm = world.rng("client faults")
        self._rate = swarm.choice(RATES)
        kinds = [self._pause, self._lose_replies, self._delay_requests, self._crash_node]
        self._kinds = swarm.sample(kinds, swarm.randint(1, 3))

    async def connect(self, endpoint: str) -> Connection:
        await trio.lowlevel.checkpoint()
        return _Connection(self, next(host for host in self.world.hosts.values() if host.is_at(endpoint)))

    async def aclose(self) -> None:
        await trio.lowlevel.checkpoint()

    async def meet_fault(self, weight: float) -> None:
        """Maybe inject a fault, just before a request leaves."""
        world, rng = self.world, self._rng
        if world.is_storm and world.now >= self._faulty_until and rng.random() < weight * self._rate:
            lasts = rng.choice(DURATIONS_S) * rng.uniform(0.75, 1.25)
            self._faulty_until = world.now + lasts
            await rng.choice(self._kinds)(lasts)

    async def _pause(self, lasts: float) -> None:
        self.world.log(0, f"{self.name} is paused for {lasts:.2f} s")
        self.freezer.freeze()
        self.world.after(lasts, self.freezer.thaw)
        # The request is past the client's last check, so it leaves even if it is cancelled meanwhile.
        await trio.lowlevel.cancel_shielded_checkpoint()

    async def _lose_replies(self, lasts: float) -> None:
        self.world.log(0, f"replies to {self.name} are lost for {lasts:.2f} s")
        self.world.after(lasts, self.world.network.cut([(node, self.place) for node in self.world.hosts]))

    async def _delay_requests(self, lasts: float) -> None:
        self.world.log(0, f"requests of {self.name} are delayed for {lasts:.2f} s")
        for node in self.world.hosts:
            self.world.network.clog((self.place, node), self.world.now + lasts)

    async def _crash_node(self, _lasts: float) -> None:
        self.world.after(self._rng.random() * 4 * self.world.options.latency_s, self._crash_leader)

    def _crash_leader(self) -> None:
        if self.world.is_storm and (leader := faults.leader_of(self.world)):
            leader.kill(power=self._rng.random() < 0.3)
            leader.restart_later()


class _Connection(SimConnection):
    def __init__(self, process: Process, host: Host) -> None:
        super().__init__(process.world, process.place, host)
        self._process = process

    async def submit(self, data: bytes) -> list[Verdict]:
        has_read, self._process.has_read = self._process.has_read, False
        await self._process.meet_fault(1.0 if has_read else OTHER_OFFERS)
        return await super().submit(data)

    async def ask[T](self, call: Callable[[], Awaitable[T]]) -> T:
        await self._process.meet_fault(OTHER_REQUESTS)
        reply = await super().ask(call)
        if isinstance(reply, ScanReply) or (isinstance(reply, GetReply) and reply.records):
            self._process.has_read = True
        return reply
