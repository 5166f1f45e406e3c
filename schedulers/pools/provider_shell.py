"""Starts and stops pools' machines to match their records, by calling the operator's provider programs.

It may be killed at any point. A machine's name is in the journal before its ``start``, and an outcome is
written only after the call: so the next scheduler repeats a call at worst, which the contract allows. A
``start`` that a dead scheduler left running can still finish after the ``stop``; ``list`` finds that machine.
"""

import random
import socket
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import field, replace
from functools import partial

import trio

from cluster.access.admission import instance_for
from cluster.controller import Key
from cluster.controller.runner import Runner
from cluster.controller.runtime import Surroundings
from cluster.kinds import Kind
from cluster.offers.common import label_of
from cluster.offers.pools import ERROR_CHARACTERS_MAX, machine_failed, machine_started, machine_stopped
from cluster.pools import pool_view
from cluster.records.pools import JOIN_TIMEOUT_S_DEFAULT, Machine, MachineState
from cluster.records.providers import Provider
from cluster.state import At, ClusterState
from cluster.update import change
from journal.errors import InvalidRequest, JournalError, PermissionDenied
from journal.offers import Delete, Offer, Put
from journal.util.backoff import Backoff
from journal.util.lazy import dataclass
from schedulers.pools import provider_tokens as tokens
from schedulers.pools.changes import MACHINES_PER_OFFER_MAX
from schedulers.pools.provider_list import differences
from schedulers.pools.provider_plan import (
    ANY_POOL,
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

_REFUSALS = (ProviderFailed, PermissionDenied, InvalidRequest)


@dataclass(slots=True)
class _Pool:
    """What this process knows of a pool."""

    record: Provider = field(default_factory=lambda: Provider(host=socket.gethostname()))
    listed: set[Host] = field(default_factory=set)
    revoking: trio.Lock = field(default_factory=trio.Lock)
    """So that one of its revocations waits ahead of other pools' tokens, and not thousands."""
    is_served: bool = True


class ProviderShell:
    def __init__(
        self, commands: Mapping[str, Sequence[str]], timing: Timing, around: Surroundings, runner: Runner
    ) -> None:
        self._commands, self._timing, self._runner = commands, timing, runner
        self._journal, self._feed = around.journal, around.feed
        self._wall, self._log = around.wall, around.log
        self._pools: dict[str, _Pool] = {}
        self._failed_starts: Counter[Host] = Counter()
        self._name = ""
        """Of its records. The names of older copies sort first."""
        self._to_publish = trio.Event()
        self._of_tokens = trio.Lock()
        """A revocation is conditional on all tokens, so those of one process take turns."""

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._stay_published)
            await self._runner.run(self._serve, self._log_failure)

    def dispatch(self, served: set[str]) -> None:
        for name, pool in self._pools.items():
            if pool.is_served and name not in served:
                self._runner.hurry((name,))
            pool.is_served = name in served
            for host, machine in hosts_of(self._feed.state, name):
                if due(machine) and host not in self._runner.keys and self._has_turn(host):
                    self._runner.add(host)  # without its pool's limit, for which no revocation must wait

    async def _serve(self, key: Key) -> float | None:
        return await (self._settle(key) if isinstance(key, Host) else self._watch(*key))

    def _log_failure(self, key: Key, error: Exception) -> None:
        where = {"pool": key.pool, "machine": key.name} if isinstance(key, Host) else {"pool": key[0]}
        if isinstance(error, JournalError) and not isinstance(error, _REFUSALS):
            self._log.warning("provider.delayed", **where, reason=str(error))
        else:
            bug = {} if isinstance(error, _REFUSALS) else {"exc_info": error}
            self._log.error("provider.failed", **where, **bug, reason=str(error))

    def _is_busy(self, pool: str, besides: Host | None = None) -> bool:
        return any(isinstance(key, Host) and key.pool == pool and key != besides for key in self._runner.keys)

    def _has_turn(self, host: Host) -> bool:
        return has_turn(self._feed.state, host.cluster, host.pool, self._name)

    # -- the records of this provider -------------------------------------------------

    async def _stay_published(self) -> None:
        backoff = Backoff(self._timing.retry_s, self._timing.retry_s_max, random.Random())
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

    async def _watch(self, name: str) -> float | None:
        """Look at a pool now and then, until it is deleted and has no machines left."""
        if name not in self._pools:
            if name not in served_pools(self._feed.state, self._commands):
                return None
            self._pools[name] = _Pool()
            self._to_publish.set()
        pool, failure = self._pools[name], None
        record = pool.record
        try:
            pool.record = replace(pool.record, clusters=await tokens.own_clusters(self._journal))
            described = read_description(await self._call("describe", name))
            await tokens.require_grant(self._journal)
            record = described
            await self._list(name)
        except (ProviderFailed, JournalError) as error:
            failure = error
        if isinstance(failure, (ProviderFailed, PermissionDenied)):
            record = replace(record, error=str(failure))
        pool.record = replace(record, host=pool.record.host, clusters=pool.record.clusters)
        self._to_publish.set()
        if not (pool.is_served or pool.listed or self._is_busy(name)):
            del self._pools[name]
            return None
        if failure:
            raise failure
        return self._timing.list_every_s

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
        self._runner.hurry(*((name,) for name in names if self._pools[name].record.machines_max is not None))

    # -- start and stop ---------------------------------------------------------------------

    async def _settle(self, host: Host) -> float | None:
        """Make the call that a machine's record asks for, if any; then look at the record again."""
        await self._newest()
        if not (verb := self._due(host)):
            del self._failed_starts[host]
            if not self._is_busy(host.pool, besides=host):
                self._describe_again(self._pools.keys() - {host.pool})
            return None
        try:
            if verb == START:
                async with self._runner.slot(host.pool):
                    if self._due(host) != START:  # it may have waited for long
                        return 0.0
                    await self._start(host, await self._admit(host))
                await self._report(host, partial(machine_started, now=self._wall()), _is_unstarted)
            else:
                await self._stop(host)
                await self._report(host, partial(machine_stopped, now=self._wall()), _is_stopping)
        except _REFUSALS as error:
            reason = str(error)[:ERROR_CHARACTERS_MAX]
            self._failed_starts[host] += verb == START
            if verb == STOP or self._failed_starts[host] >= START_ATTEMPTS_MAX:
                is_news = partial(_is_news, verb, reason)
                await self._report(host, partial(machine_failed, error=reason), is_news)
            raise
        return 0.0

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
        async with self._runner.slot(host.pool):
            await self._call(STOP, host.pool, host)
        if refusal is not None:
            await tokens.require_grant(self._journal)
            raise refusal
        self._log.info("provider.stopped", pool=host.pool, machine=host.name)

    async def _report(
        self, host: Host, make: Callable[[str, str, At[Machine]], Offer], applies: Callable[[Machine], bool]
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
