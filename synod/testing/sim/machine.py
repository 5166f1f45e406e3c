"""A simulated machine as the network sees it: its node's process, which may be down or paused."""

from collections.abc import Callable

import trio

from journal.node import Node
from journal.paxos.messages import Envelope
from journal.types import NodeId
from synod.testing.sim.agenda import Agenda
from synod.testing.sim.clock import SimClock
from synod.testing.sim.disk import SimDisk


class Life:
    """One lifetime of a node's process, from start to exit."""

    def __init__(self, host: Machine, number: int, disk: SimDisk) -> None:
        self.host = host
        self.number = number
        self.disk = disk
        self.is_alive = True
        self.is_ready = False
        """True once the ``Node`` is constructed. That may first need a corrupt key space to be rebuilt."""
        self.node: Node
        self.scope = trio.CancelScope()
        self.deliver: Callable[[Envelope], None] | None = None
        self.hung_up: Callable[[NodeId], None] = lambda _node: None
        self.peers: dict[NodeId, str] = {}
        self.callers: set[int] = set()
        """Peers that opened a stream and gave their address. They can be answered even if not members."""
        self.peer_clocks: dict[int, int] = {}
        """For each peer that was heard, how far its wall clock then was ahead of the right time, in ms."""


class Machine:
    """A clock, and a node process that can be paused. ``Host`` starts and kills that process."""

    def __init__(self, world: Agenda, number: int) -> None:
        self.world = world
        self.number = number
        self.life: Life | None = None
        self.is_disk_damaged = False
        """True if this host's disk was corrupted or lost. That happens to at most a minority of the hosts."""
        self.stays_faulty = False
        """True if this host is in the minority whose faults are not healed."""
        self.bad_block: tuple[bytes, bytes] | None = None
        """The first and last key of an unreadable block."""
        self._resumed: trio.Event | None = None
        self._held: list[Callable[[], None]] = []
        self._rng = world.rng(f"host/{number}")
        spread = world.options.clock_rates
        rate = 1.0 + self._rng.uniform(-spread, spread)
        self.clock = SimClock(world, rate, self._rng.randrange(0, 1_000_000) // 100_000)
        self.config = world.options.node_config(number)
        self.incarnation = b""

    @property
    def node(self) -> Node | None:
        """The running node, or None while it is down or starting."""
        life = self.life
        return life.node if life is not None and life.is_ready else None

    @property
    def is_up(self) -> bool:
        return self.life is not None and self.life.is_ready

    # -- pauses ----------------------------------------------------------------------------

    @property
    def is_paused(self) -> bool:
        return self._resumed is not None

    def pause(self) -> None:
        """Suspend the process: no message is delivered, no write completes, no timer fires."""
        if self.life is not None and self._resumed is None:
            self._resumed = trio.Event()
            self.clock.pause()
            self.world.log(self.number, "PAUSED")

    def end_pause(self) -> None:
        if not self.stays_faulty:
            self.resume()

    def resume(self) -> None:
        if self._resumed is None:
            return
        self._resumed.set()
        self._resumed = None
        self.world.log(self.number, "RESUMED")
        held, self._held = self._held, []
        for act in held:
            act()
        self.clock.resume()

    def release_waiters(self) -> None:
        """Wake the tasks that wait for the end of a pause, because the run is over."""
        if self._resumed is not None:
            self._resumed.set()

    def hold(self, act: Callable[[], None]) -> None:
        """Defer ``act`` until the node resumes."""
        self._held.append(act)

    async def wait_resumed(self) -> None:
        """Wait until the node resumes or dies."""
        if self._resumed is not None:
            await self._resumed.wait()
