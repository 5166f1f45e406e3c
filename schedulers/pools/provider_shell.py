"""Makes the world match the records of pools' machines, by calling the operator's programs.

It may be killed at any point. A machine's name is in the journal before its ``start``, and an outcome is
written only after the call: so the next scheduler repeats a call at worst, which the contract allows. A
``start`` that a dead scheduler left running can still finish after the ``stop``; ``list`` finds that machine.
"""

from __future__ import annotations

import random
import socket
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial

import trio

from cluster.access.admission import instance_for
from cluster.controller.runtime import Surroundings
from cluster.kinds import Kind
from cluster.offers.common import label_of
from cluster.offers.pools import ERROR_CHARACTERS_MAX, machine_failed, machine_started, machine_stopped
from cluster.pools import pool_view
from cluster.records.pools import JOIN_TIMEOUT_S_DEFAULT, Machine, MachineState
from cluster.records.providers import Provider
from cluster.state import At, ClusterState
from cluster.update import change
from journal.client.router import Backoff
from journal.errors import InvalidRequest, JournalError, PermissionDenied
from journal.offers import Delete, Offer, Put
from schedulers.pools import provider_tokens as tokens
from schedulers.pools.changes import MACHINES_PER_OFFER_MAX
from schedulers.pools.provider_list import differences
from schedulers.pools.provider_plan import (
    ANY_POOL,
    PROVIDER_CALLS_MAX,
    START,
    START_ATTEMPTS_MAX,
    STOP,
    Host,
    Timing,
    due,
    has_turn,
    hosts_of,
    orphans,
    served_pools,
)
from schedulers.pools.provider_program import ProviderFailed, call, read_description, read_machines


@dataclass(slots=True)
class _Pool:
    """What this process knows of a pool."""

    record: Provider = field(default_factory=lambda: Provider(host=socket.gethostname()))
    listed: set[Host] = field(default_factory=set)
    calls: trio.CapacityLimiter = field(default_factory=lambda: trio.CapacityLimiter(PROVIDER_CALLS_MAX))
    revoking: trio.Lock = field(default_factory=trio.Lock)
    """So that one of its revocations waits ahead of other pools' tokens, and not thousands."""
    look_again: trio.Event = field(default_factory=trio.Event)
    is_served: bool = True


class ProviderShell:
    """``notify`` makes the ``news`` that ``run`` is given return."""

    def __init__(
        self,
        commands: Mapping[str, Sequence[str]],
        timing: Timing,
        surroundings: Surroundings,
        notify: Callable[[], None],
    ) -> None:
        self._commands, self._timing, self._notify = commands, timing, notify
        self._journal, self._feed = surroundings.journal, surroundings.feed
        self._wall, self._log = surroundings.wall, surroundings.log
        self._rng = random.Random()
        self._pools: dict[str, _Pool] = {}
        self._busy: set[Host] = set()
        self._name = ""
        """Of its records. The names of older copies sort first."""
        self._to_publish = trio.Event()
        self._of_tokens = trio.Lock()
        """A revocation is conditional on all tokens, so those of one process take turns."""

    async def run(self, news: Callable[[], Awaitable[None]]) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._stay_published)
            while True:
                self._dispatch(nursery)
                await news()

    def _dispatch(self, nursery: trio.Nursery) -> None:
        state = self._feed.state
        served = served_pools(state, self._commands)
        for name in sorted(served - self._pools.keys()):
            self._pools[name] = _Pool()
            self._to_publish.set()
            nursery.start_soon(self._watch, name)
        for name, pool in self._pools.items():
            if pool.is_served and name not in served:
                pool.look_again.set()
            pool.is_served = name in served
            for host, machine in hosts_of(state, name):
                if due(machine) and host not in self._busy and self._has_turn(host):
                    self._busy.add(host)
                    nursery.start_soon(self._settle, host)

    def _has_turn(self, host: Host) -> bool:
        return has_turn(self._feed.state, host.cluster, host.pool, self._name)

    def _backoff(self) -> Backoff:
        return Backoff(self._timing.retry_s, self._timing.retry_s_max, self._rng)

    # -- the records of this provider -------------------------------------------------

    async def _stay_published(self) -> None:
        backoff = self._backoff()
        while True:
            try:
                # Not revoked: during a restart, waiting tasks should not take the pool for full.
                async with self._journal.lease(self._timing.lease_s, revoke=False) as lease:
                    self._name = f"{await self._journal.revision():020d}-{lease.id:x}"
                    await self._publish(lease.id)
            except PermissionDenied:
                raise
            except JournalError as error:
                self._log.warning("provider.unpublished", reason=str(error))
                await trio.sleep(backoff.next_s())

    async def _publish(self, lease: int) -> None:
        published: dict[str, Provider] = {}
        while True:
            self._to_publish = trio.Event()
            records = {name: pool.record for name, pool in self._pools.items()}
            for name in sorted(records.keys() | published.keys()):
                if (record := records.get(name)) != published.get(name):
                    key = Kind.PROVIDER.key(name, self._name)
                    mutation = Put(key, record.pack(), lease) if record else Delete(key)
                    await self._journal.offer(Offer((mutation,), label=label_of(f"provider of {name}")))
            published = records
            await self._to_publish.wait()

    # -- describe and list ----------------------------------------------------------------

    async def _watch(self, name: str) -> None:
        """Look at a pool now and then, until it is deleted and has no machines left."""
        pool, backoff = self._pools[name], self._backoff()
        while True:
            pool.look_again = trio.Event()
            record, pause_s = pool.record, self._timing.list_every_s
            try:
                pool.record = replace(pool.record, clusters=await tokens.own_clusters(self._journal))
                described = read_description(await self._call("describe", name))
                await tokens.require_grant(self._journal)
                record = described
                await self._list(name)
                backoff.reset()
            except (ProviderFailed, PermissionDenied) as error:
                record, pause_s = replace(record, error=str(error)), backoff.next_s()
                if pool.record.error != record.error:
                    self._log.error("provider.failed", pool=name, reason=record.error)
            except JournalError:
                pause_s = backoff.next_s()
            pool.record = replace(record, host=pool.record.host, clusters=pool.record.clusters)
            self._to_publish.set()
            if not (pool.is_served or pool.listed or any(host.pool == name for host in self._busy)):
                del self._pools[name]
                return
            with trio.move_on_after(pause_s):
                await pool.look_again.wait()

    async def _list(self, name: str) -> None:
        pool = self._pools[name]
        known = {host for host, _ in hosts_of(await self._newest(), name) if pool.record.serves(host.cluster)}
        lines = read_machines(await self._call("list", name))
        pool.listed = {Host(cluster, name, it) for cluster, it in lines if pool.record.serves(cluster)}
        state = await self._newest()
        for cluster in sorted({host.cluster for host in known | pool.listed}):
            await self._compare(cluster, name, known)
        failures: list[str] = []

        async def stop(host: Host) -> None:
            try:
                await self._stop(host)
                self._log.warning("provider.orphan_stopped", pool=name, machine=host.name)
                pool.listed.discard(host)
            except (ProviderFailed, JournalError) as error:
                failures.append(f"orphan {host.name}: {error}")

        async with trio.open_nursery() as nursery:
            for host in orphans(state, pool.listed):
                nursery.start_soon(stop, host)
        if self._journal.credentials is not None:
            joined = (
                host for host, it in hosts_of(self._feed.state, name) if it.instance and self._has_turn(host)
            )
            await tokens.delete_tokens(self._journal, {instance_for(*host) for host in joined})
        if failures:
            raise ProviderFailed(min(failures))

    async def _compare(self, cluster: str, pool: str, known: set[Host]) -> None:
        listed = {host.name for host in self._pools[pool].listed if host.cluster == cluster}
        names = {host.name for host in known if host.cluster == cluster}

        def decide(state: ClusterState) -> tuple[Offer | None, bool]:
            offer = differences(state, cluster, pool, listed=listed, known=names, now=self._wall())
            return offer, offer is not None

        # Bounded, because two schedulers whose lists differ undo each other's notes.
        for _ in range(0, len(listed | names), MACHINES_PER_OFFER_MAX):
            if not await change(self._journal, self._feed, decide):
                break

    def _describe_again(self, names: Iterable[str]) -> None:
        """Pools may share their provider's limit, so ``machinesMax`` changes with the others' machines."""
        for pool in (self._pools[name] for name in names):
            if pool.record.machines_max is not None:
                pool.look_again.set()

    # -- start and stop ---------------------------------------------------------------------

    async def _settle(self, host: Host) -> None:
        """Do what a machine's record asks for, one call at a time."""
        backoff, failed_starts = self._backoff(), 0
        while True:
            try:
                await self._newest()
                if not (verb := self._due(host)):
                    break
                try:
                    if verb == START:
                        async with self._pools[host.pool].calls:
                            if self._due(host) != START:  # it may have waited for long
                                continue
                            await self._start(host, await self._admit(host))
                        await self._report(host, partial(machine_started, now=self._wall()), _is_unstarted)
                    else:
                        await self._stop(host)
                        await self._report(host, partial(machine_stopped, now=self._wall()), _is_stopping)
                    continue
                except (ProviderFailed, PermissionDenied, InvalidRequest) as error:
                    reason = str(error)[:ERROR_CHARACTERS_MAX]
                self._log.error("provider.failed", pool=host.pool, machine=host.name, reason=reason)
                failed_starts += verb == START
                if verb == STOP or failed_starts >= START_ATTEMPTS_MAX:
                    is_news = partial(_is_news, verb, reason)
                    await self._report(host, partial(machine_failed, error=reason), is_news)
            except JournalError as error:
                self._log.warning("provider.delayed", pool=host.pool, machine=host.name, reason=str(error))
            await trio.sleep(backoff.next_s())
        self._busy.discard(host)
        if not any(it.pool == host.pool for it in self._busy):
            self._describe_again(self._pools.keys() - {host.pool})
        self._notify()

    def _due(self, host: Host) -> str:
        at = host.record(self._feed.state)
        return due(at.record) if at and self._has_turn(host) else ""

    async def _admit(self, host: Host) -> str:
        if self._journal.credentials is None:
            return ""
        await tokens.require_grant(self._journal)
        pool = pool_view(self._feed.state, host.cluster, host.pool).desired
        life_s = self._timing.change_s + (pool.record.join_timeout_s if pool else JOIN_TIMEOUT_S_DEFAULT)
        async with self._of_tokens:
            return str(await tokens.admit(self._journal, *host, life_s) or "")

    async def _start(self, host: Host, token: str) -> None:
        if not token and self._journal.credentials is not None:
            return  # it has joined already
        endpoints = ",".join(member.endpoint for member in await self._journal.members())
        await self._call(START, host.pool, host, SYNOD_ENDPOINTS=endpoints, SYNOD_JOIN_TOKEN=token)
        self._log.info("provider.started", pool=host.pool, machine=host.name)

    async def _stop(self, host: Host) -> None:
        """Revoke first, so that a machine that cannot be stopped is locked out; but stop it in any case."""
        refusal = None
        if self._journal.credentials is not None:
            try:
                async with self._pools[host.pool].revoking, self._of_tokens:
                    await tokens.revoke(self._journal, *host)
            except PermissionDenied as error:
                refusal = error
        async with self._pools[host.pool].calls:
            await self._call(STOP, host.pool, host)
        if refusal is not None:
            await tokens.require_grant(self._journal)
            raise refusal
        self._log.info("provider.stopped", pool=host.pool, machine=host.name)

    async def _report(
        self,
        host: Host,
        make: Callable[[str, str, At[Machine]], Offer],
        applies: Callable[[Machine], bool],
    ) -> None:
        def decide(state: ClusterState) -> tuple[Offer | None, None]:
            at = host.record(state)
            return make(host.cluster, host.pool, at) if at and applies(at.record) else None, None

        await change(self._journal, self._feed, decide)

    async def _newest(self) -> ClusterState:
        return await self._feed.reached(await self._journal.revision())

    async def _call(self, verb: str, pool: str, host: Host | None = None, **more: str) -> bytes:
        variables = {"SYNOD_JOURNAL": self._journal.cluster or "", "SYNOD_POOL": pool, **more}
        if host is not None:
            variables |= {"SYNOD_CLUSTER_NAME": host.cluster, "SYNOD_MACHINE": host.name}
        command = self._commands.get(pool) or self._commands[ANY_POOL]
        return await call(command, verb, variables, self._timing.change_s if host else self._timing.read_s)


def _is_unstarted(machine: Machine) -> bool:
    return machine.is_wanted and machine.started_at is None


def _is_stopping(machine: Machine) -> bool:
    return machine.state is MachineState.STOPPING


def _is_news(verb: str, error: str, machine: Machine) -> bool:
    return due(machine) == verb and machine.error != error
