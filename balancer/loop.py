"""The balancer's main loop: follows the cluster state, reconciles HAProxy with it, and reports target health.

Each round begins with what HAProxy and the journal say, so a kill at any point leaves nothing that the next
balancer does not see. HAProxy is served first and the journal last: it may be away.
"""

import os
import resource
import socket
import time
from collections import defaultdict
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import trio
from structlog.typing import FilteringBoundLogger

from balancer import https
from balancer.aliases import with_aliases
from balancer.aside import with_set_aside
from balancer.certificates import Certificates
from balancer.clients import client_files
from balancer.config import FILES_MAX, config_of
from balancer.groups import Machine, with_groups
from balancer.haproxy import Haproxy, HaproxyError, Running
from balancer.holds import Holds, place_of
from balancer.meter import Meter
from balancer.network import own_addresses, source_for, tunnelled_subnets, why_not_free
from balancer.probes import Probes
from balancer.seen import see
from balancer.shifts import Shifts
from balancer.slots import Address, Place, Slot, arrange, fitting, grown
from balancer.tunnels import Tunnels
from balancer.wanted import Wanted, reachable, wanted_of
from cluster import keys
from cluster.feed import SharedFeed
from cluster.network.targets import Target
from cluster.records import BalancerProcess, SeenTarget
from cluster.records.balancing import TLS_PROTOCOLS
from cluster.reports.invalid import logging_invalid
from journal.client import Journal, LeaseLost, OfferRejected
from journal.client.reachability import delayed
from journal.errors import JournalError, PermissionDenied
from journal.offers import Offer, Put
from journal.security.owner_ports import marked
from journal.util.files import write_synced
from journal.util.lazy import dataclass

LOOK_S = 1.0
"""HAProxy says nothing by itself: it is asked so often how its targets are..."""
DRAINING_LOOK_S = 0.1
"""...and so often while one drains."""
IDLE_SHARE, LOOK_S_MAX = 0.01, 5.0
"""With many slots it is asked less often, so that watching them takes about this share of a core."""
BUSY_SHARE, REST_S_MAX = 0.1, 0.1
RETRY_S = 2.0
JOURNAL_S = 5.0
"""How long a round waits for the journal."""
FIRST_CHECKS_S = 3.0
"""How long a reload waits at most for the first checks of a new group's targets."""
TTL_S = 10.0
TROUBLES_MAX = 20
EXEMPT = "machines-without-tunnel"
"""The ``exempt`` of ``Tunnels.judge``, which only shrinks. Data of 1.0.0: its folder lacks this file."""


@dataclass(eq=False)
class Balancing:
    """One balancer process. ``run`` ends by cancellation, or with what the feed raises."""

    journal: Journal
    feed: SharedFeed
    folder: Path
    name: str
    bind: str
    log: FilteringBoundLogger
    meter: Meter
    usage_address: str = ""
    source: str = ""

    def __post_init__(self) -> None:
        self.running = Running()
        self.troubles: tuple[str, ...] = ()
        self.reloads = 0
        self._haproxy = Haproxy(self.folder)
        self._certificates = Certificates(self.journal, self._haproxy, self.folder)
        self._changed = trio.Event()
        self._shifts = Shifts()
        self._answers: tuple[str, ...] = ()
        self._secures: tuple[str, ...] = ()
        self._listeners_revision = 0
        self._lease = 0
        self._told: tuple[int, BalancerProcess] | None = None
        self._leaving_since: dict[Place, float] = {}
        self._refused = ("", 0.0)
        """Why HAProxy did not take the last configuration, and when to try again."""
        self._checked_by: float | None = None
        self._is_warm = False
        """Whether every target was tried since HAProxy started."""
        self._exempt: frozenset[str] | None = None
        with suppress(FileNotFoundError):
            self._exempt = frozenset((self.folder / EXEMPT).read_text(errors="replace").split())
        self._tunnels = Tunnels(self.feed.state, own_addresses, None)
        self._tunnelled: frozenset[str] = frozenset()
        self._owner_ports = marked()
        self._wanted = Wanted((), {}, {}, ())
        self._learn()

    def set_addresses(self, source: str, usage_address: str) -> None:
        self.source, self.usage_address = source, usage_address
        self._wake()

    def not_ready(self) -> str:
        """Return why no traffic should be sent here; "" where it may."""
        if not self.running.structure:
            return self.troubles[0] if self.troubles else "HAProxy is not running yet"
        return "" if self._is_warm else "its targets are being checked"

    def health(self) -> str:
        """Return "ok", or what is not served."""
        return f"degraded: {'; '.join(self.troubles)}" if self.troubles else "ok"

    async def run(self, came_round: Callable[[], None]) -> None:
        async with trio.open_nursery() as nursery:
            self._probes = Probes(nursery, self._wake)
            nursery.start_soon(self._certificates.follow, self._wake)
            nursery.start_soon(self._follow)
            nursery.start_soon(self._stay_alive)
            while True:
                self._changed, began = trio.Event(), time.process_time()
                if await self._round():
                    came_round()
                cost_s = time.process_time() - began
                idle_s = min(LOOK_S_MAX, max(LOOK_S, cost_s / IDLE_SHARE))
                # However busy the cluster: half a core at most, and less where that delays nothing much.
                await trio.sleep(max(cost_s, min(cost_s / BUSY_SHARE, REST_S_MAX)))
                with trio.move_on_after(DRAINING_LOOK_S if self._holds.leaving else idle_s):
                    await self._changed.wait()

    def _wake(self) -> None:
        self._changed.set()

    def _learn(self) -> None:
        state = self.feed.state
        wanted = with_aliases(state, https.without_unissued(wanted_of(state), self._certificates.has))
        wanted = with_set_aside(state, wanted, self._wanted, self.name)
        wanted = reachable(wanted, self._owner_ports)
        machine = Machine(socket.gethostname(), own_addresses, source_for, self.name)
        self._tunnels = Tunnels(state, own_addresses, self._tunnels)
        self._tunnelled = self._read_routes()
        exempt = self._tunnels.lacking
        if self._exempt is not None:
            exempt &= self._exempt
        if exempt != self._exempt:
            with suppress(OSError):  # it is tried again
                write_synced(self.folder / EXEMPT, "\n".join(sorted(exempt)).encode(), f"{EXEMPT}.new")
                self._exempt = exempt
        wanted = with_groups(state, wanted, machine)
        self._wanted = self._tunnels.judge(wanted, self._tunnelled, exempt)
        self._holds = Holds(state, self._wanted, self.name)

    def _read_routes(self) -> frozenset[str]:
        return tunnelled_subnets() if self._tunnels.is_used else frozenset()

    async def _follow(self) -> None:
        with logging_invalid(self.feed, self.log):
            while True:
                await self.feed.reached(self.feed.revision + 1)
                self._wake()

    async def _stay_alive(self) -> None:
        while True:
            try:
                # Not revoked at the end: deployments wait for a balancer that is only being restarted.
                async with self.journal.lease(TTL_S, revoke=False) as lease:
                    self._lease = lease.id
                    self._wake()
                    await trio.sleep_forever()
            except PermissionDenied:
                raise
            except (LeaseLost, JournalError) as error:
                self._lease = 0
                self.log.warning("balancer.lease_lost", reason=str(error))
                await trio.sleep(RETRY_S)

    async def _round(self) -> bool:
        """Come one step nearer to what is wanted; return whether that went without a fault."""
        owner_ports, self._owner_ports = self._owner_ports, marked()
        is_machine_changed = owner_ports != self._owner_ports or self._tunnelled != self._read_routes()
        if self._holds.revision != self.feed.revision or is_machine_changed:
            self._learn()
        troubles = list(self._wanted.troubles)
        offers: list[Offer] | None = None
        try:
            await self._look()
            await self._haproxy.admit(client_files(self._wanted))  # before a stricter task gets a slot
            await self._arrange()
            await self._cut_unhealthy()
            try:
                await self._configure(troubles)
            except OSError as error:  # such as a full disk: targets can still come and go in its slots
                troubles.insert(0, f"HAProxy's files cannot be updated: {error.strerror or error}")
                await self._look()
            offers = self._news(await self._drain())
        except (HaproxyError, OSError) as error:
            self.running = Running()
            troubles.insert(0, str(error))
        said = tuple(trouble[:500] for trouble in troubles[:TROUBLES_MAX])
        for trouble in sorted(set(said) - set(self.troubles)):
            self.log.error("balancer.troubled", reason=trouble)
        self.troubles = said
        return await self._tell(offers or []) and offers is not None

    # -- towards HAProxy ----------------------------------------------------------------------------

    async def _look(self) -> None:
        running = await self._haproxy.look()
        self.running = replace(running, slots=self._tunnels.from_gateways(running.slots, self._holds.held))

    def _open(self) -> dict[Place, Slot]:
        slots = self.running.slots
        return {(group, slot.address): slot for group in slots for slot in slots[group] if slot.is_open}

    async def _arrange(self) -> None:
        """Open the slots of targets that have passed their checks, and close those of targets that leave."""
        holds, groups, opened = self._holds, self._wanted.groups, self._open()
        out = {place for place, probed in self._probes.found.items() if probed.is_out}
        out.update(self._wanted.refused)
        self._probes.refused, self._probes.gateways = self._wanted.refused, self._wanted.gateways
        ready = _by_group(
            place
            for place, probed in self._probes.found.items()
            if place in holds.admitted
            and place not in out
            and probed.passes >= (groups[place[0]].healthy_threshold_count if place in opened else 1)
        )
        wanted, held = _by_group(holds.wanted - out), _by_group(holds.held)
        refused = _by_group(self._wanted.refused)
        untried = {group for group, _ in holds.wanted - opened.keys() - self._probes.found.keys()}
        untried -= {group for group, _ in out & opened.keys()}  # what is barred is closed at once
        is_changed = False
        for group, slots in self.running.slots.items():
            if group not in groups and not self._refused[0]:
                continue  # listeners send to it until the reload that takes it away
            is_warm = self._is_warm and group not in untried
            kept = held[group] if is_warm else held[group] - refused[group]
            after = arrange(slots, wanted[group], ready[group], kept, is_warm=is_warm)
            changes = [
                new
                for old, new in zip(slots, after, strict=True)
                if new != old or (new.is_open and not new.is_up and new.address in ready[group])
            ]
            await self._haproxy.change(group, self._tunnels.to_gateways(changes))
            is_changed |= bool(changes)
        if is_changed:
            await self._look()
        up = {place for place, slot in self._open().items() if slot.is_up}
        serving = {place for place in holds.admitted & up if groups[place[0]].has_grpc_check}
        self._probes.watch({place: groups[place[0]] for place in (holds.admitted - up) | serving}, serving)
        failing = {place for place, probed in self._probes.found.items() if not probed.passes}
        self._is_warm = bool(self.running.structure) and (self._is_warm or holds.wanted <= up | failing)

    async def _cut_unhealthy(self) -> None:
        """HAProxy's own ``on-marked-down`` would also cut off the targets that drain."""
        groups = self._wanted.groups
        for place, slot in self._open().items():
            probed = self._probes.found.get(place)  # of a TCP group: only what is wanted and not up
            if slot.sessions and probed and not probed.passes and groups[place[0]].cuts_unhealthy:
                await self._haproxy.cut(place[0], slot, ())

    async def _configure(self, troubles: list[str]) -> None:
        """Start or reload HAProxy where listeners, groups or the number of slots have changed."""
        try:
            with trio.move_on_after(JOURNAL_S):
                await self._certificates.refresh(self._wanted.listeners)
        except JournalError as error:
            delayed(self.log, self.journal, "certificates.delayed", error)
        troubles += self._certificates.troubles.values()
        wanted = https.with_redirects(self._servable(troubles))
        wanted = https.with_supplied_narrowed(wanted, self._certificates.hosts_in)
        slots = self._slots()
        if slots is None:
            return
        files = min(FILES_MAX, resource.getrlimit(resource.RLIMIT_NOFILE)[1])
        fit = fitting(slots, self.running.slots, files)
        short = (name for name in slots if len(fit[name]) < len(slots[name]))
        troubles += (f"group {name} lacks HAProxy slots: the open file limit is {files}" for name in short)
        config = config_of(wanted, {name: self._tunnels.to_gateways(fit[name]) for name in fit}, self.bind)
        if config.structure == self.running.structure:
            self._haproxy.write(config)
            self._refused = ("", 0.0)
        elif trio.current_time() >= self._refused[1]:
            await self.meter.read()
            try:
                await self._haproxy.serve(config)
            except HaproxyError as error:
                self._refused = (str(error), trio.current_time() + RETRY_S)
            else:
                self.log.info("haproxy.reloaded" if self.running.structure else "haproxy.started")
                self._refused = ("", 0.0)
                self.reloads += 1
                self._haproxy.keep_clients(client_files(self._wanted))
                await self.meter.read()
                self._wake()
            await self._look()
        if config.structure == self.running.structure:
            self._shifts.served = wanted.splits
            self._answers, self._secures = https.answered(wanted), https.secured(wanted)
            self._listeners_revision = wanted.listeners_revision
        if self._refused[0]:
            troubles.insert(0, self._refused[0])

    def _slots(self) -> dict[str, list[Slot]] | None:
        """Return the slots for the configuration; None while the targets of a new group are first checked.

        A new group begins with those that passed, so a listener that is switched over to it loses nothing.
        """
        holds, found, now = self._holds, self._probes.found, trio.current_time()
        new = self._wanted.groups.keys() - self.running.slots.keys()
        if not any(place[0] in new and place not in found for place in holds.wanted):
            self._checked_by = None
        elif self._checked_by is None or now < self._checked_by:
            self._checked_by = self._checked_by or now + FIRST_CHECKS_S
            return None
        needed = _by_group(holds.wanted | holds.held)
        allowed = holds.admitted - self._wanted.refused.keys()
        ready = _by_group(place for place in allowed if place in found and found[place].passes)
        slots = {
            name: grown(self.running.slots.get(name, ()), len(needed[name])) for name in self._wanted.groups
        }
        return slots | {name: arrange(slots[name], ready[name], ready[name], set()) for name in new}

    def _servable(self, troubles: list[str]) -> Wanted:
        """Leave out the listeners that cannot be served here: HAProxy would refuse all for one of them."""
        listeners = []
        for listener in self._wanted.listeners:
            certificates = tuple(filter(self._certificates.has, listener.certificates))
            port, shared = listener.port, any(each.port == listener.port for each in self._wanted.aliases)
            why = "" if port in self.running.ports else why_not_free(self.bind, port, shared=shared)
            if listener.protocol in TLS_PROTOCOLS and not certificates:
                why = "it has no certificate"
            if why:
                troubles.append(f"port {listener.port} is not served: {why}")
            else:
                listeners.append(replace(listener, certificates=certificates))
        aliases = []
        for alias in self._wanted.aliases:  # the address for containers is there once an agent has routed it
            whys = {each: why_not_free(each, alias.port, shared=True) for each in alias.addresses}
            if free := tuple(each for each, why in whys.items() if not why):
                aliases.append(alias._replace(addresses=free))
            else:
                troubles.append(f"alias {alias.name}:{alias.port} is not served: {whys[alias.addresses[0]]}")
        return self._wanted._replace(listeners=tuple(listeners), aliases=tuple(aliases))

    async def _drain(self) -> set[Place]:
        """Return the leaving targets that are still talked to, and cut off those whose delay is over."""
        leaving, now = self._holds.leaving, trio.current_time()
        self._leaving_since = {place: self._leaving_since.get(place, now) for place in leaving}
        if not leaving:
            return set()
        slots = {(group, slot.address): slot for group, of in self.running.slots.items() for slot in of}
        lingering = defaultdict(list)
        for each in await self._haproxy.lingering():
            # Of a group that is gone nobody knows any more which slot was whose.
            lingering[each.group, each.slot if each.group in self.running.slots else ""].append(each)
        busy = set()
        for place, delay_s in leaving.items():
            slot = slots.get(place)
            old = lingering[place[0], slot.name if slot else ""]
            if slot is not None and slot.is_open:  # it still gets requests, so its delay has not begun
                busy.add(place)
                self._leaving_since[place] = now
            elif old or (slot is not None and slot.sessions):
                busy.add(place)
                if now >= self._leaving_since[place] + delay_s:
                    await self._haproxy.cut(place[0], slot, old)
        return busy

    # -- towards the journal ------------------------------------------------------------------------

    def _news(self, busy: set[Place]) -> list[Offer]:
        opened = self._open()

        def health(target: Target) -> SeenTarget:
            place = place_of(target)
            return see(
                self._wanted.groups[target.group], target, opened.get(place), self._probes.found.get(place)
            )

        return list(self._holds.offers(health, busy, self.source))

    async def _tell(self, offers: list[Offer]) -> bool:
        """Offer the news, and this process's own record; return whether the journal answered in time."""
        empty = {
            group for group, slots in self.running.slots.items() if not any(slot.is_up for slot in slots)
        }
        self._shifts.pass_time(trio.current_time(), empty if self.running.structure else self._wanted.groups)
        about = BalancerProcess(
            host=socket.gethostname(),
            address="" if self.bind in ("::", "0.0.0.0") else self.bind,
            source=self.source,
            serves=self._haproxy.runs(),
            ports=tuple(sorted(self.running.ports)),
            troubles=self.troubles,
            usage=self.usage_address,
            enforces_groups=True,
            answers=self._answers,
            secures=self._secures,
            listeners_revision=self._listeners_revision,
            shifts=self._shifts.report(self.meter.totals),
            uid=os.geteuid(),
        )
        try:
            with trio.move_on_after(JOURNAL_S):
                for offer in offers:
                    await self._offer(offer)
                if self.name not in self.feed.state.balancer_processes:
                    self._told = None
                if (lease := self._lease) and self._told != (lease, about):
                    put = Put(keys.balancer_process(self.name), about.pack(), lease)
                    await self._offer(Offer((put,), label=f"balancer {self.name}"))
                    self._told = (lease, about)
                return True
        except PermissionDenied:
            raise
        except JournalError as error:
            delayed(self.log, self.journal, "targets.delayed", error)
        return False

    async def _offer(self, offer: Offer) -> None:
        try:
            await self.feed.reached(await self.journal.offer(offer))
        except OfferRejected as rejected:  # the tail brings what was newer, and with it the next round
            self.log.debug("targets.rejected", reason=str(rejected))


def _by_group(places: Iterable[Place]) -> defaultdict[str, set[Address]]:
    found = defaultdict(set)
    for group, address in places:
        found[group].add(address)
    return found
