"""Keeps a container instance registered, and alive by a lease.

A lost lease changes nothing for the tasks: the agent takes a new one and is alive again.
What an operator decided (DRAINING) stays as it is through restarts of the agent; a
deregistered instance does not come back.
"""

import random
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack, suppress
from dataclasses import replace

import trio
from structlog.typing import FilteringBoundLogger

from agent.control.succession import adoptable
from agent.decide.subnets import instances_of, overlap
from agent.host.folder import AgentFolder
from cluster import keys, offers
from cluster.codec import RecordInvalid
from cluster.keys import Kind
from cluster.offers.instances import change_alive
from cluster.records import Alive, ContainerInstance, InstanceStatus, attributes, resources
from cluster.records.instances import Tunnel
from journal.client import Journal, Lease, OfferRejected, OfferUnknown
from journal.client.reachability import delayed
from journal.connection import NotTrusted
from journal.errors import JournalError, PermissionDenied, SpaceFull, WrongCluster
from journal.offers import Offer, Reason, prefix_range
from journal.types import Revision
from journal.util.backoff import Backoff
from journal.util.lazy import dataclass

BACKOFF_S_MIN = 0.2
BACKOFF_S_MAX = 5.0
FILLERS_MAX = 100


class AgentError(Exception):
    """The agent cannot go on, and the text says why. Tasks go on running."""


class StaleState(AgentError):
    """The journal stands before what this agent has acted on."""


class Foreign(AgentError):
    """Another journal is where this agent's was."""

    def __init__(self, why: str, *, has_followed: bool) -> None:
        super().__init__(why)
        self.has_followed = has_followed
        """Whether this agent process was connected to its own before."""


class TakenOver(AgentError):
    """Another agent lives under this one's name."""


class Deregistered(AgentError):
    """The container instance was deregistered, or the journal does not know it."""


class ResourcesTaken(AgentError):
    """The agent was given less than its tasks hold."""


class SubnetTaken(AgentError):
    """Another machine has addresses of the subnet that this agent was told."""


def _newest(*workloads: str) -> tuple[str, ...]:
    return tuple(dict.fromkeys(workloads))[-FILLERS_MAX:]


@dataclass(eq=False)
class Presence:
    """The registration and the lease of one instance."""

    journal: Journal
    folder: AgentFolder
    wanted: ContainerInstance
    incarnation: str
    wall: Callable[[], float]
    rng: random.Random
    log: FilteringBoundLogger
    ttl_s: float
    """The least; see ``Fleet.scaled_ttl_s``."""
    before_connecting: Callable[[], Awaitable[None]]
    measured: Collection[str] = ()
    """Has "cpu", "memory", or both, where nobody said how much there is: it was found so."""
    on_engine_away: Callable[[], None] = lambda: None

    def __post_init__(self) -> None:
        self.room = (self.wanted.cpu, self.wanted.memory)
        """CPU units and MiB that the instance is registered with, or is to be."""
        self.lease: Lease | None = None
        """What shows that this agent lives; None before the first."""
        self.has_connected = trio.Event()
        self.connected_at: Revision | None = None
        """The revision of this agent's latest sign of life; None before the first."""
        self.is_leaving = False
        """Whether this is a pool's machine that is drained or deregistered."""
        self.status: InstanceStatus | None = None
        """Of the instance, as last heard."""
        self._cluster, self._instance = self.folder.identity.cluster, self.folder.identity.instance
        self._alive = Alive(incarnation=self.incarnation)
        self._troubles: dict[str, tuple[str, bool]] = {}
        """By source: the reason, and whether processes can still start."""
        self._warnings: dict[str, str] = {}
        self._lacks_room: dict[str, bool] = {}
        self._trouble_changed, self._writing_alive = trio.Event(), trio.Lock()
        self._fillers: tuple[str, ...] | None = None
        """To add to ``ContainerInstance.filled_by``. None: the disks have room, so that is to be empty."""
        self._registration_changed, self._registration_told = trio.Event(), trio.Event()

    @property
    def is_engine_away(self) -> bool:
        return "engine" in self._troubles

    def set_trouble(self, why: str, *, source: str = "engine", takes_processes: bool = False) -> None:
        """Have no task placed here, or only processes, for this reason; "": ``source`` has none any more.

        Each source, such as the disk or the network, sets and clears only its own reason.
        """
        if why and source == "engine" and not self.is_engine_away:
            self.on_engine_away()
        if why:
            self._troubles[source] = why, takes_processes
        else:
            self._troubles.pop(source, None)
        troubles = [self._troubles[name] for name in sorted(self._troubles)]
        alive = replace(
            self._alive,
            trouble="; ".join(reason for reason, _ in troubles),
            takes_processes=bool(troubles) and all(takes for _, takes in troubles),
            takes_pinned=self._troubles.keys() == {"disk"} or None,
        )
        if alive != self._alive:
            self._alive = alive
            self._trouble_changed.set()

    def set_warning(self, why: str, *, source: str, lacks_room: bool = False) -> None:
        """As ``set_trouble``, but tasks are still placed here. ``lacks_room`` raises the disk's alarm."""
        self._warnings[source], self._lacks_room[source] = why, lacks_room
        warning = "; ".join(filter(None, map(self._warnings.get, sorted(self._warnings))))
        alive = replace(
            self._alive, warning=warning, lacks_room=any(self._lacks_room.values()) if warning else None
        )
        if alive != self._alive:
            self._alive = alive
            self._trouble_changed.set()

    def set_refused_services(self, services: tuple[str, ...]) -> None:
        if services != self._alive.refused_services:
            self._alive = replace(self._alive, refused_services=services)
            self._trouble_changed.set()

    def set_tunnel(self, tunnel: Tunnel) -> None:
        """Have this in the registration."""
        if tunnel != self.wanted.tunnel:
            self.wanted = replace(self.wanted, tunnel=tunnel)
            self._registration_changed.set()

    def set_disk_short(self, is_short: bool) -> None:
        """Who has filled a disk stays in the registration, through restarts too, until it has room."""
        if is_short == (self._fillers is None):
            self._fillers = () if is_short else None
            self._registration_changed.set()

    async def tell_filler(self, workload: str) -> None:
        """Return when the registration says that a workload has filled a disk, or the disk has room.

        Also if the journal is full: then it takes no placement either, and stopping tasks must work.
        """
        if self._fillers is not None:
            self._fillers = _newest(*self._fillers, workload)
            self._registration_changed.set()
            await self._registration_told.wait()

    def _with_own_changes(self, present: ContainerInstance) -> ContainerInstance:
        fillers = () if self._fillers is None else _newest(*present.filled_by, *self._fillers)
        return replace(present, tunnel=self.wanted.tunnel, filled_by=fillers)

    def is_rival(self, alive: Alive, revision: Revision) -> bool:
        """Say whether a sign of life is of another agent that came after this one."""
        return (
            self.connected_at is not None
            and revision > self.connected_at
            and alive.incarnation != self._alive.incarnation
        )

    @property
    def is_connected(self) -> bool:
        """Whether the cluster surely takes this agent for alive."""
        return self.connected_at is not None and self.lease is not None and self.lease.sure

    def foreign(self, error: WrongCluster) -> AgentError:
        """Return what ends this agent where another journal is in the place of its own, or where agent and
        nodes do not accept each other's certificates."""
        if isinstance(error, NotTrusted):
            return AgentError(str(error))
        why = adoptable(self.folder.identity.journal, error.__cause__ or error)
        return Foreign(why, has_followed=self.connected_at is not None)

    def is_release(self, error: BaseException) -> bool:
        """Say whether an error is a pool's doing: it deregisters and revokes a machine before it stops it."""
        return self.is_leaving and isinstance(error, (Deregistered, PermissionDenied))

    def not_ready(self) -> str:
        """Return why tasks, or those of one runtime, are not placed here; "" if all may be."""
        if self.is_connected:
            return self._alive.trouble
        return "not registered yet" if self.connected_at is None else "the agent's lease may have expired"

    def health(self) -> str:
        """Return what ``/readyz`` says while the agent is ready."""
        return f"degraded: {self._alive.warning}" if self._alive.warning else "ok"

    async def run(self, more: Mapping[str, str]) -> None:
        """Stay registered, with ``more`` attributes, and alive until cancelled. Raises ``AgentError``."""
        own = {attribute.name: attribute.value or "" for attribute in self.wanted.attributes}
        self.wanted = replace(self.wanted, attributes=attributes({**own, **more}))
        backoff = Backoff(BACKOFF_S_MIN, BACKOFF_S_MAX, self.rng)
        while True:
            try:
                registration = await self._register()
                await self.before_connecting()
                async with AsyncExitStack() as held:
                    lease = await held.enter_async_context(self._new_lease())
                    await self._connect(lease, registration)
                    self.lease = lease
                    backoff.reset()
                    async with trio.open_nursery() as nursery:
                        nursery.start_soon(self._tell_trouble)
                        nursery.start_soon(self._tell_registration)
                        with suppress(OfferUnknown):
                            await self._until_lost(held)
                        nursery.cancel_scope.cancel()
                self.log.warning("lease.lost", lease=self.lease.id)
            except WrongCluster as error:
                raise self.foreign(error) from error
            except OfferRejected as rejected:
                self.log.info("registration.conflict", reason=str(rejected))
            except JournalError as error:
                delayed(self.log, self.journal, "registration.delayed", error)
            await trio.sleep(backoff.next_s())

    def _new_lease(self) -> AbstractAsyncContextManager[Lease]:
        return self.journal.lease(self.journal.fleet.scaled_ttl_s(self.ttl_s), cancel_on_loss=False)

    async def _until_lost(self, held: AsyncExitStack) -> None:
        """Keep a lease in ``held`` whose term suits the number of machines."""
        while (lease := self.lease) and not lease.is_lost:
            if lease.sure and not self.journal.fleet.suits(lease.ttl_s, self.ttl_s):
                await self._replace_lease(held)
                lease = self.lease or lease
            with trio.move_on_after(lease.ttl_s):
                await lease.lost.wait()

    async def _replace_lease(self, held: AsyncExitStack) -> None:
        """Raises ``OfferUnknown`` if the sign of life may be on either lease: then neither is kept."""
        async with AsyncExitStack() as unneeded:
            lease = None
            try:
                lease = await unneeded.enter_async_context(self._new_lease())
                is_moved = await self._write_alive(lease)
            except (JournalError, RecordInvalid) as error:
                if lease and isinstance(error, OfferUnknown):
                    raise
                return
            if is_moved:
                former = held.pop_all()
                held.push_async_exit(unneeded.pop_all())
                unneeded.push_async_exit(former)
                self.log.info("lease.replaced", lease=lease.id, ttl_s=round(lease.ttl_s))

    async def _tell_trouble(self) -> None:
        while True:
            await self._trouble_changed.wait()
            self._trouble_changed = trio.Event()
            try:
                await self._write_alive()
            except JournalError, RecordInvalid:
                self._trouble_changed.set()
                await trio.sleep(BACKOFF_S_MAX)

    async def _write_alive(self, new_lease: Lease | None = None) -> bool:
        """Bring the sign of life up to date. False: it is gone, or a rival's."""
        async with self._writing_alive:
            record = await self.journal.get(keys.alive(self._cluster, self._instance))
            if record is None or record.value is None or not self.lease or record.lease != self.lease.id:
                return False
            alive = replace(self._alive, connected_at=Alive.unpack(record.value).connected_at)
            lease = new_lease or self.lease
            offer = change_alive(self._cluster, self._instance, alive, record.mod, lease=lease.id)
            await self.journal.offer(offer, timeout_s=None)
            self.lease = lease
            return True

    async def _tell_registration(self) -> None:
        """Keep the registration up to date. Changes are paced: every agent hears of each."""
        if self._fillers:  # somebody may wait since the last lease
            self._registration_changed.set()
        while True:
            await self._registration_changed.wait()
            self._registration_changed, must_pause, is_journal_full = trio.Event(), False, False
            try:
                record = await self.journal.get(keys.instance(self._cluster, self._instance))
                if record is not None and record.value is not None:
                    present = ContainerInstance.unpack(record.value)
                    wanted = self._with_own_changes(present)
                    if wanted != present and present.status is not InstanceStatus.INACTIVE:
                        await self.journal.offer(
                            offers.change_instance(self._cluster, self._instance, present, wanted, record.mod)
                        )
                        must_pause = True
            except (JournalError, RecordInvalid) as error:
                self._registration_changed.set()
                must_pause, is_journal_full = True, isinstance(error, SpaceFull)
            if is_journal_full or not self._registration_changed.is_set():
                self._registration_told.set()
                self._registration_told = trio.Event()
            await trio.sleep(BACKOFF_S_MAX if must_pause else 0)

    async def _register(self) -> Revision:
        """Register, or bring the registration up to date; return the revision of its record."""
        if not self.folder.identity.journal:
            status = await self.journal.status()
            self.folder.update(journal=status.cluster)
        self.folder.update(history=self.journal.history)
        key = keys.instance(self._cluster, self._instance)
        record = await self.journal.get(key)
        if record is None or record.value is None:
            return await self._register_new()
        try:
            present = ContainerInstance.unpack(record.value)
        except RecordInvalid as error:
            # Nothing new is placed here until it is repaired; the tasks that run are still looked after.
            self.log.warning("record.invalid", what=key.decode(), reason=str(error))
            return record.mod
        if present.status is InstanceStatus.INACTIVE:
            raise Deregistered(
                f"container instance {self._instance} was deregistered; its directory {self.folder.path}"
                " cannot be used again: start the agent on a new one"
            )
        self.folder.update(registered=True)
        wanted = replace(
            self._with_own_changes(present),
            registered_resources=self.wanted.registered_resources,
            attributes=self.wanted.attributes,
            version_info=self.wanted.version_info,
            host=self.wanted.host,
            ec2_instance_id=present.ec2_instance_id or self.wanted.ec2_instance_id,
            folder=self.wanted.folder,
            logs=self.wanted.logs,
            task_subnet=self.wanted.task_subnet,
            address=self.wanted.address,
        )
        if wanted == present:
            return record.mod
        offer = offers.change_instance(self._cluster, self._instance, present, wanted, record.mod)
        try:
            is_subnet_new = wanted.task_subnet != present.task_subnet
            return await (self._offer(offer) if is_subnet_new else self.journal.offer(offer))
        except OfferRejected as rejected:
            if rejected.receipt.reason not in (Reason.BOUNDS, Reason.SET):
                raise
            if self._keep_size(present):
                return await self._register()
            raise ResourcesTaken(
                f"container instance {self._instance} was registered with {present.cpu} CPU units and"
                f" {present.memory} MiB, and its tasks hold more than the {wanted.cpu} CPU units and"
                f" {wanted.memory} MiB that it has now (or another resource, or a port that is now reserved):"
                " stop tasks first, or start the agent with its previous resources"
            ) from rejected

    async def _offer(self, offer: Offer) -> Revision:
        """Register. Where that takes a subnet, nobody else may have, or take meanwhile, addresses of it."""
        if self.wanted.task_subnet:
            found = await self.journal.scan(*prefix_range(keys.within(self._cluster, Kind.INSTANCE)))
            taken = overlap(self.wanted.task_subnet, instances_of(found.items), self._instance)
            if taken:
                raise SubnetTaken(f"{taken}: give this agent another one, or remove that instance")
            offer = offers.together(offer, offers.nobody_registered(self._cluster, found.revision))
        return await self.journal.offer(offer)

    def _keep_size(self, present: ContainerInstance) -> bool:
        """Go on with what the instance was registered with, where less was found: its tasks hold more.

        False: no less was found, only told.
        """
        cpu = max(present.cpu, self.room[0]) if "cpu" in self.measured else self.room[0]
        memory = max(present.memory, self.room[1]) if "memory" in self.measured else self.room[1]
        if (cpu, memory) == self.room:
            return False
        self.log.warning(
            "instance.size_kept",
            registered=f"{cpu} CPU units, {memory} MiB",
            found=f"{self.room[0]} CPU units, {self.room[1]} MiB",
            why="its tasks hold more than the measured size of this machine",
        )
        wanted, self.room = self.wanted, (cpu, memory)
        kept = resources(cpu, memory, ports=wanted.ports, ports_udp=wanted.ports_udp, named=wanted.named)
        self.wanted = replace(wanted, registered_resources=kept)
        return True

    async def _register_new(self) -> Revision:
        if self.folder.identity.registered:
            raise Deregistered(
                f"the journal does not know container instance {self._instance} any more; its directory"
                f" {self.folder.path} cannot be used again: start the agent on a new one"
            )
        with suppress(OfferRejected):  # it exists
            await self.journal.offer(offers.create_cluster(self._cluster))
        record = replace(self.wanted, registered_at=self.wall())
        revision = await self._offer(offers.register_instance(self._cluster, self._instance, record))
        self.folder.update(registered=True)
        self.log.info("instance.registered", cluster=self._cluster, cpu=record.cpu, memory=record.memory)
        return revision

    async def _connect(self, lease: Lease, registration: Revision) -> None:
        alive = replace(self._alive, connected_at=self.wall())
        revision = await self.journal.offer(
            offers.connect(
                self._cluster,
                self._instance,
                alive,
                lease=lease.id,
                ttl_ms=round(lease.ttl_s * 1000),
                registration=registration,
                at=registration,
                grant=False,
            )
        )
        self.connected_at = revision
        self.has_connected.set()
        self.log.info("agent.connected", lease=lease.id, revision=revision)
