"""The simulated network between nodes and clients. It loses, duplicates, delays and reorders messages.

An address (*place*) is a node's id, or a negative number for a client. Links are directed, so one may be
cut in one direction only.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial

import trio

from journal.entries import NOOP
from journal.paxos.messages import Accept, Envelope
from journal.types import NodeId
from synod.testing.sim.agenda import Agenda
from synod.testing.sim.links import Streams
from synod.testing.sim.machine import Life, Machine
from synod.testing.sim.observer import Observer
from synod.testing.sim.thin_links import ThinLink


class Network:
    """The simulated network: all links between nodes and clients, and their current faults."""

    def __init__(self, world: Agenda, hosts: Mapping[int, Machine], watch: Observer) -> None:
        self.world = self._world = world
        self.hosts, self.watch = hosts, watch
        self.streams = Streams(watch)
        self._options = world.options
        self._rng = world.rng("network")
        self._cut: dict[tuple[int, int], int] = {}
        """By link, the number of partitions that currently cut it."""
        self._clogged: dict[tuple[int, int], float] = {}
        """By link, the time until which messages are held back."""
        self._last: dict[tuple[int, int], float] = {}
        """By link, the arrival time of its last message. A stream preserves order unless it breaks."""
        self._type_filters: list[tuple[frozenset[tuple[int, int]], frozenset[type]]] = []
        """Links that drop only certain message types."""
        self.thin_links: dict[tuple[Life, int], ThinLink] = {}
        self._proposed, self._proposer = trio.Event(), 0
        self.is_faulty = True
        self.sent = 0

    # -- fault injection -----------------------------------------------------------------

    def cut(self, links: Sequence[tuple[int, int]]) -> Callable[[], None]:
        """Cut links (from, to); return a function that restores them."""
        for link in links:
            self._cut[link] = self._cut.get(link, 0) + 1

        def mend() -> None:
            if not self.is_faulty:
                return  # faults that ``heal`` left in place are permanent
            for link in links:
                if self._cut.get(link, 0) > 1:
                    self._cut[link] -= 1
                else:
                    self._cut.pop(link, None)

        return mend

    def lose_kinds(self, links: Sequence[tuple[int, int]], kinds: Sequence[type]) -> Callable[[], None]:
        """Drop all messages of some types on ``links``; return a function that restores them."""
        rule = (frozenset(links), frozenset(kinds))
        self._type_filters.append(rule)

        def mend() -> None:
            if not self.is_faulty:
                return  # faults that ``heal`` left in place are permanent
            if rule in self._type_filters:
                self._type_filters.remove(rule)

        return mend

    async def next_proposer(self) -> int:
        """Wait until a leader sends an Accept that is not a no-op, and return that node before delivery."""
        self._proposed = trio.Event()
        await self._proposed.wait()
        return self._proposer

    def clog(self, link: tuple[int, int], until: float) -> None:
        self._clogged[link] = max(until, self._clogged.get(link, 0.0))

    def heal(self, faulty: Collection[int] = ()) -> None:
        """Repair all links, except those between a node of ``faulty`` and another node."""

        def stays(link: tuple[int, int]) -> bool:
            return min(link) > 0 and any(end in faulty for end in link)

        self._cut = {link: 1 for link in self._cut if stays(link)}
        self._type_filters = [
            (frozenset(filter(stays, links)), kinds) for links, kinds in self._type_filters if faulty
        ]
        self._clogged.clear()
        self.is_faulty = False

    def is_cut(self, sender: int, to: int) -> bool:
        return (sender, to) in self._cut

    # -- messages ---------------------------------------------------------------------------

    def arrival(self, sender: int, to: int, *, in_order: bool = True) -> float:
        """Draw the arrival time of a message that is sent now."""
        options, rng = self._options, self._rng
        now = trio.current_time()
        link = (sender, to)
        due = now + options.latency_s * (0.5 + rng.random())
        clogged = self._clogged.get(link)
        if clogged is not None:
            if clogged <= now:
                del self._clogged[link]
            else:
                due += clogged - now
        if self.is_faulty and options.reorder and rng.random() < options.reorder:
            return due + rng.random() * options.reorder_s
        if in_order:
            due = max(due, self._last.get(link, 0.0))
            self._last[link] = due
        return due

    def is_lost(self, sender: int, to: int) -> bool:
        if (sender, to) in self._cut:
            return True
        return self.is_faulty and self._options.loss > 0 and self._rng.random() < self._options.loss

    def post(self, life: Life, envelopes: Sequence[Envelope]) -> None:
        """Send a node process's messages through the network, applying the links' current faults."""
        world, options = self._world, self._options
        for envelope in envelopes:
            self.watch.sent(life, envelope)
            if not life.is_alive:
                continue
            sender, to = int(envelope.sender), int(envelope.to)
            self.sent += 1
            if type(envelope.message) is Accept and envelope.message.value != NOOP:
                self._proposer = sender
                self._proposed.set()
            if world.records_details:
                world.trace(sender, f"-> {to} {envelope.message}")
            if self.is_lost(sender, to):
                continue
            if self._type_filters:
                link, kind = (sender, to), type(envelope.message)
                if any(link in links and kind in kinds for links, kinds in self._type_filters):
                    continue
            if options.link_mbit:
                self._thin_link(life, to).put(envelope)
                continue
            self._send(life, envelope)
            if self.is_faulty and options.repeat and self._rng.random() < options.repeat:
                self._send(life, envelope, in_order=False)

    def _thin_link(self, life: Life, to: int) -> ThinLink:
        if (life, to) not in self.thin_links:
            self.thin_links[life, to] = ThinLink(life, to, partial(self._send, life))
        return self.thin_links[life, to]

    def _send(self, life: Life, envelope: Envelope, *, in_order: bool = True) -> None:
        sender, to = int(envelope.sender), int(envelope.to)
        due = self.arrival(sender, to, in_order=in_order)
        self._world.at(due, lambda: self._deliver(life, envelope))

    def hang_up(self, node: int) -> None:
        """Notify every reachable node that the connections of ``node`` have closed."""
        for number, host in sorted(self.hosts.items()):
            life = host.life
            if life is not None and number != node and not self.is_lost(node, number):
                self._world.at(self.arrival(node, number, in_order=True), partial(self._hung_up, life, node))

    @staticmethod
    def _hung_up(life: Life, node: int) -> None:
        if life.is_alive and not life.host.is_paused:
            life.hung_up(NodeId(node))

    def _deliver(self, sender: Life, envelope: Envelope) -> None:
        to = int(envelope.to)
        if self.is_cut(int(envelope.sender), to):
            return
        host = self.hosts.get(to)
        if host is None:
            return
        life = host.life
        if life is None or life.deliver is None:
            return
        if host.is_paused:
            host.hold(lambda: self._deliver(sender, envelope))
            return
        life.peer_clocks[sender.host.number] = sender.host.clock.wall_offset_ms
        self.streams.pass_on(sender, life, envelope)


class SimTransport:
    """Implements ``journal.ports.Transport`` for one process lifetime of a node."""

    def __init__(self, network: Network, life: Life) -> None:
        self._network = network
        self._life = life
        self._members: frozenset[int] | None = None

    def start(self, deliver: Callable[[Envelope], None], hung_up: Callable[[NodeId], None]) -> None:
        self._life.deliver = deliver
        self._life.hung_up = hung_up

    def send(self, envelopes: Sequence[Envelope]) -> None:
        peers, callers = self._life.peers, self._life.callers
        known = [envelope for envelope in envelopes if envelope.to in peers or envelope.to in callers]
        self._network.post(self._life, known)

    def set_peers(self, endpoints: Mapping[NodeId, str]) -> None:
        members = frozenset(int(node) for node in endpoints)
        if self._members is not None:
            for node in sorted(members ^ self._members):
                self._network.streams.close(node, self._life)
        self._members = members
        self._life.peers = dict(endpoints)
