"""A simulated cluster: its hosts, their network, and the history of its clients."""

from collections.abc import Awaitable, Callable, Sequence

import trio

from journal.paxos.membership import Member, Membership
from journal.types import NodeId
from synod.testing.sim.agenda import Agenda
from synod.testing.sim.host import Host
from synod.testing.sim.network import Network
from synod.testing.sim.observer import Observer
from synod.testing.sim.recorder import MemoryRecorder
from synod.testing.sim.settings import Settings, endpoint

RUN_ENDS = "a run ends"
VIRTUAL_S_MAX = 2_000.0
"""A run that has not ended after this many virtual seconds is considered hung."""


def membership_of(options: Settings) -> Membership:
    return Membership(
        tuple(Member(NodeId(number), endpoint(number)) for number in range(1, options.nodes + 1))
    )


class World(Agenda):
    """One run's shared state."""

    network: Network

    def __init__(self, options: Settings, *, trace: bool = False, digest: bool = False) -> None:
        super().__init__(options, trace=trace, digest=digest)
        self.hosts: dict[int, Host] = {}
        self.watch = Observer()
        self.recorder = MemoryRecorder(self.clock_ns, keep_events=self.records_details)

    async def run(self, main: Callable[[], Awaitable[None]], limit_s: float = VIRTUAL_S_MAX) -> float:
        """Start the cluster, and run ``main`` to its end or the first violation. Return the virtual time."""
        began = trio.current_time()
        self.network = Network(self, self.hosts, self.watch)
        membership = membership_of(self.options)
        try:
            with self.scope:
                self.at(limit_s, lambda: self.violate(RUN_ENDS, f"not after {limit_s:g} virtual s"))
                async with trio.open_nursery() as self.nursery:
                    self.nursery.start_soon(self.run_agenda)
                    self.nursery.start_soon(self.watch.run)
                    for number in range(1, self.options.nodes + 1):
                        self.hosts[number] = Host(self.network, number, membership)
                    for host in self.hosts.values():
                        host.start()
                    try:
                        await main()
                    finally:  # or a shielded write would hide the exception behind a hang
                        self.end()
        except BaseException as error:
            if not self.violations:
                raise
            self.log(0, f"ended by {error!r}")
        return trio.current_time() - began

    def heal(self, faulty: Sequence[Host] = ()) -> None:
        """Repair everything at once, except the ``faulty`` nodes and their links."""
        self.is_storm = False
        numbers = [host.number for host in faulty]
        self.log(0, f"HEALED, except {numbers}" if faulty else "HEALED")
        self.network.heal(numbers)
        for host in self.hosts.values():
            host.stays_faulty = host in faulty
            if host.stays_faulty:
                continue
            host.resume()
            host.make_space()
            host.is_in_outage = False
            if host.life is not None:
                host.life.disk.heal()
            host.start_if_down()

    def end(self) -> None:
        """Stop everything. The nodes' writers are shielded from cancellation, so release them explicitly."""
        for host in self.hosts.values():
            if host.life is not None:
                host.life.is_alive = False
                host.life.disk.abandon()
            host.release_waiters()
        super().end()
