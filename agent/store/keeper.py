"""Gets bundles from other agents, sends them checkpoints, and deletes what nothing refers to.

It goes by consistent reads only: while the journal is unreachable nothing is deleted. Methods raise
``StoreError``, ``JournalError``, ``RecordInvalid`` and ``OSError``.
"""

import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from weakref import WeakValueDictionary

import trio

from agent.client.bulk import Remote
from agent.client.instances import registered
from agent.store import transfer
from agent.store.blobs import Owner
from agent.store.bundles import Bundles
from agent.store.client import Away, asking, put
from agent.store.manifest import Manifest, StoreError
from agent.store.request import IMAGES, PATH, Name, Operation
from cluster import keys
from cluster.codec import RecordInvalid
from cluster.kinds import NAME, Kind
from cluster.records import ContainerInstance, InstanceStatus
from cluster.records.bundles import Bundle
from cluster.records.jobs import JobStatus
from cluster.records.shares import Share
from cluster.storage.bundles import TRIED_MAX, ranked
from journal.client import Journal
from journal.security.access import Access

RETRY_S = 0.5
CACHED_S = 86_400.0
"""How long files stay that no job needs, so that the next job need not send them again."""
LAYERS_CACHED_S = 30 * CACHED_S
"""The same for a service's last built image."""
UNRECORDED_S = 120.0
"""How long a checkpoint waits for its record."""
READ_KEYS_MAX = 500
LISTED_S = 2.0
"""How long the list of other machines is used: an array may end hundreds of tasks a second."""
SLOW_FAILURE_S, SHUNNED_S = 2.0, 30.0
"""A machine that took longer to fail is sent nothing for a while, or each task's end would wait for it."""


class BundleKeeper:
    """Of one agent. Creating it blocks."""

    def __init__(
        self, root: Path, journal: Journal, cluster: str, instance: str, access: Access | None
    ) -> None:
        self.journal, self.cluster, self.instance, self.access = journal, cluster, instance, access
        self.bundles = Bundles(root, self.owner, self._make_room)
        self.blobs = self.bundles.blobs
        self.prefixes = Kind.BUNDLE.key(cluster), Kind.CHECKPOINT.key(cluster)
        self._turns: WeakValueDictionary[Name, trio.Lock] = WeakValueDictionary()
        self._failed_at: dict[str, float] = {}
        """Instances that have failed are asked last: one that is gone costs a timeout."""
        self._shunned_until: dict[str, float] = {}
        self._others: dict[str, ContainerInstance] = {}
        self._listed_at, self._listing = float("-inf"), trio.Lock()

    async def owner(self, team: str) -> Owner:
        record = await self.journal.get(Kind.SHARE.key(self.cluster, team)) if team else None
        return Owner(team, Share.unpack(record.value).files_bytes_max if record else None)

    async def owner_at_end(self, team: str, task: str) -> Owner:
        """The same for what an ended task saves: that supersedes its running checkpoint."""
        owner, key = await self.owner(team), Kind.CHECKPOINT.key(self.cluster, self.instance, task)
        if owner.quota is None:
            return owner
        names = [name for name in self.bundles.used_at if name.key == key]
        return Owner(team, owner.quota + await trio.to_thread.run_sync(self.bundles.size_of, names))

    # -- transfers ------------------------------------------------------------------------

    async def receive(self, end: transfer.End, name: Name, *, is_kept: bool) -> Manifest:
        arriving = partial(self.bundles.arriving, name, is_kept=is_kept)
        return await transfer.receive(end, arriving, partial(self.blobs.add, name.team))

    async def fetch(
        self,
        name: Name,
        *,
        is_kept: bool = False,
        job: str = "",
        service: str = "",
        task: str = "",
        wait_s: float = 0.0,
    ) -> Manifest:
        """Have a bundle here, once for all who ask. Call it within ``Bundles.using``."""
        until = trio.current_time() + wait_s
        while True:
            try:
                async with self._turns.setdefault(name, trio.Lock()):
                    manifest = await trio.to_thread.run_sync(self.bundles.whole, name)
                    return manifest or await self._download(name, job, service, task, is_kept=is_kept)
            except Away:
                if trio.current_time() >= until:
                    raise
            await trio.sleep(RETRY_S)

    async def _download(self, name: Name, job: str, service: str, task: str, *, is_kept: bool) -> Manifest:
        record = await self.journal.get(name.key)
        if record is None or (bundle := Bundle.unpack(record.value)).digest != name.digest:
            raise StoreError("they have been deleted")
        others = [it for it in reversed(bundle.copies) if it != self.instance]  # a checkpoint's own is first
        wanted = [keys.instance(self.cluster, it) for it in others]
        records = (await self.journal.get_many(wanted)).records if wanted else ()
        known = {it: ContainerInstance.unpack(at.value) for it, at in zip(others, records, strict=True) if at}
        failure = StoreError("no machine has them any more")
        for instance in self.likeliest(it for it in known if known[it].status is not InstanceStatus.INACTIVE):
            remote = Remote.at(self.access, instance, known[instance].logs, PATH)
            try:
                async with asking(remote, name.request(Operation.GET, instance, job, task, service)) as end:
                    manifest = await self.receive(end, name, is_kept=is_kept)
            except StoreError as error:
                self.note_failure(instance)
                failure = failure if isinstance(failure, Away) else error
            else:
                self._failed_at.pop(instance, None)
                return manifest
        raise failure

    def note_failure(self, instance: str) -> None:
        self._failed_at[instance] = trio.current_time()

    def likeliest(self, instances: Iterable[str]) -> list[str]:
        return sorted(instances, key=lambda instance: self._failed_at.get(instance, float("-inf")))

    async def pass_on(self, name: Name, manifest: Manifest, job: str, task: str) -> list[str]:
        """Send a task's checkpoint to another machine; return that, or none if there is no other."""

        async def send(instance: str, address: str) -> None:
            remote = Remote.at(self.access, instance, address, PATH)
            request = name.request(Operation.PUT, instance, job, task)
            await put(remote, request, manifest, partial(self.blobs.copy, name.team))

        # By task: the team's first machines are for its jobs' files.
        other = await self.to_another(task, send, pools_too=True)
        return [other] if other else []

    async def to_another(
        self, rank_by: str, send: Callable[[str, str], Awaitable[None]], *, pools_too: bool
    ) -> str:
        """Call ``send`` with an instance and its address until one succeeds; return it. "": there is none."""
        async with self._listing:
            if trio.current_time() > self._listed_at + LISTED_S:
                self._others = await registered(self.journal, self.cluster)
                self._others.pop(self.instance, None)
                self._listed_at = trio.current_time()
        others = self._others
        failure: StoreError | None = None
        for instance in self.likeliest(ranked(rank_by, others.items(), pools_too=pools_too))[:TRIED_MAX]:
            began = trio.current_time()
            if began < self._shunned_until.get(instance, began):
                failure = failure or Away(f"instance {instance} has not answered lately")
                continue
            try:
                await send(instance, others[instance].logs)
            except StoreError as error:
                self._failed_at[instance], failure = (now := trio.current_time()), failure or error
                if isinstance(error, Away) and now - began > SLOW_FAILURE_S:
                    self._shunned_until[instance] = now + SHUNNED_S
            else:
                return instance
        if failure:
            raise failure
        return ""

    # -- collection -----------------------------------------------------------------------

    async def before_adding(self, name: Name) -> None:
        """Delete the checkpoints of the same task that its record has left behind."""
        if earlier := {
            it: at for it, at in self.bundles.used_at.items() if it.key == name.key and it != name
        }:
            [bundle] = await self._records([name])
            await self.bundles.drop({it: at for it, at in earlier.items() if not _is_of(bundle, it)})

    async def _make_room(self, team: str | None) -> None:
        """What one team sends must not cost another a checkpoint that `job retry` could resume from."""
        await self.collect(team, is_urgent=True, spares_ended=team is None)

    async def collect(
        self, team: str | None = None, *, is_urgent: bool = False, spares_ended: bool = False
    ) -> None:
        """Of one team, or all. ``is_urgent``: what is cached goes too, and the checkpoints of ended jobs."""
        held = {name: at for name, at in self.bundles.used_at.items() if team in (None, name.team)}
        now, doomed = time.time(), {}
        bundles = await self._records([*held])
        jobs = {it.job for it in bundles if it and it.job} if is_urgent and not spares_ended else ()
        ended = await self._ended(jobs)
        for (name, used_at), bundle in zip(held.items(), bundles, strict=True):
            if bundle is not None and _is_of(bundle, name) and self.instance in bundle.homes:
                if bundle.job in ended:
                    doomed[name] = used_at
                continue
            is_checkpoint = name.key.startswith(self.prefixes[1])
            cached_s = 0 if is_urgent else LAYERS_CACHED_S if name.key.startswith(IMAGES) else CACHED_S
            if not 0 <= now - used_at < (UNRECORDED_S if is_checkpoint else cached_s):
                doomed[name] = used_at
        await self.bundles.drop(doomed)

    async def _ended(self, jobs: Collection[str]) -> set[str]:
        """A job that has run has a status until it is deleted."""
        names, ended = [job for job in jobs if NAME.fullmatch(job)], set()
        for start in range(0, len(names), READ_KEYS_MAX):
            page = names[start : start + READ_KEYS_MAX]
            records = (
                await self.journal.get_many([keys.job_status(self.cluster, it) for it in page])
            ).records
            for job, record in zip(page, records, strict=True):
                with suppress(RecordInvalid):
                    if record is None or JobStatus.unpack(record.value).state.has_ended:
                        ended.add(job)
        return ended

    async def repair(self) -> None:
        """Fetch the damaged blobs of the bundles that this machine keeps."""
        teams = self.blobs.take_damaged()
        try:
            names = [name for name in self.bundles.used_at if name.team in teams]
            for name, bundle in zip(names, await self._records(names), strict=True):
                if bundle is not None and _is_of(bundle, name) and self.instance in bundle.copies:
                    with self.bundles.using(name):
                        await self.fetch(name)
        except BaseException:
            self.blobs.note_damage(teams)
            raise

    async def _records(self, names: Sequence[Name]) -> list[Bundle | None]:
        bundles: list[Bundle | None] = []
        for start in range(0, len(names), READ_KEYS_MAX):
            page = names[start : start + READ_KEYS_MAX]
            wanted = [name.key for name in page if not name.key.startswith(IMAGES)]
            records = (await self.journal.get_many(wanted)).records if wanted else ()
            by_key = dict(zip(wanted, records, strict=True))
            for name in page:
                record = by_key.get(name.key)
                try:
                    bundles.append(Bundle.unpack(record.value) if record else None)
                except RecordInvalid:  # in doubt, it stays
                    bundles.append(Bundle(digest=name.digest, homes=(self.instance,)))
        return bundles


def _is_of(bundle: Bundle | None, name: Name) -> bool:
    return bundle is not None and bundle.digest == name.digest
