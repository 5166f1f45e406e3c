"""Follows an instance's backup and restore runs in the journal; cancels any that ends or is deleted there."""

from contextlib import suppress
from dataclasses import replace
from functools import partial
from math import inf

import trio

from agent.backups import staging
from agent.backups.restic import Restic, variables_of
from agent.backups.restoring import Restore
from agent.backups.saving import Backup
from agent.backups.work import Listing, Order, Site, Work, through_outages
from agent.repeat import repeat
from agent.sessions.command import CannotRun
from agent.volumes.store import VolumeError
from cluster.codec import RecordInvalid
from cluster.keys import Kind
from cluster.records.backups import Action, BackupRun, Step
from cluster.secrets import store
from cluster.secrets.policies import BACKUP, why_denied
from cluster.secrets.references import FAILED, SecretMissing, find, parse, text_of
from cluster.storage.backups import BackupRefused
from journal.client import SnapshotPage
from journal.errors import JournalError
from journal.program.process import leaves
from journal.util.lazy import dataclass

RETRY_S = 1.0
FOLLOW_AGAIN_S = 10.0
CACHE = "restic-cache"
"""In the agent's directory."""
EXPECTED = (VolumeError, BackupRefused, SecretMissing, CannotRun, JournalError, OSError, RecordInvalid)
WORK: dict[Action, type[Work]] = {Action.BACKUP: Backup, Action.RESTORE: Restore, Action.LIST: Listing}


@dataclass
class Orders:
    site: Site

    def __post_init__(self) -> None:
        self._keeper = self.site.keeper
        self._prefix = Kind.BACKUP_RUN.key(self._keeper.cluster, self._keeper.instance)
        self._orders: dict[bytes, tuple[Order, trio.CancelScope]] = {}
        self._working: set[bytes] = set()
        """The report keys of the runs whose tasks have not returned, even if they were cancelled."""
        self._must_clean = trio.Event()

    async def run(self) -> None:
        """Carry out this instance's runs until cancelled. A tail that fails is opened again."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._clean)
            log = partial(self._keeper.log.info, "backups.not_followed")
            await repeat(partial(self._follow, nursery), FOLLOW_AGAIN_S, JournalError, log)

    async def _clean(self) -> None:
        """Delete what runs have staged. The first time is when the unfinished runs are known."""

        async def step() -> None:
            is_any_left = False
            while True:
                with trio.move_on_after(FOLLOW_AGAIN_S if is_any_left else inf):  # its volume may be removed
                    await self._must_clean.wait()
                self._must_clean = trio.Event()
                try:
                    is_any_left = await staging.remove_unused(self._keeper, self._working)
                except VolumeError, OSError:
                    self._must_clean.set()
                    raise

        log = partial(self._keeper.log.warning, "restore.staging_not_removed")
        await repeat(step, FOLLOW_AGAIN_S, (VolumeError, OSError), log)

    async def _follow(self, nursery: trio.Nursery) -> None:
        values: dict[bytes, bytes | None] = {}
        async with self._keeper.journal.tail(None, [self._prefix], snapshot=True) as tail:
            async for message in tail:
                if isinstance(message, SnapshotPage):
                    values = dict.fromkeys(self._orders) if message.first else values
                    values |= {key: record.value for key, record in message.items}
                    if not message.last:
                        continue
                    self._must_clean.set()
                else:
                    values = {change.key: change.value for it in message.commits for change in it.changes}
                for key, value in values.items():
                    self._hear(nursery, key, value)

    def _hear(self, nursery: trio.Nursery, key: bytes, value: bytes | None) -> None:
        run = None
        with suppress(RecordInvalid):
            run = BackupRun.unpack(value) if value else None
        if run is None or run.ended_at is not None:
            if key in self._orders:
                self._orders.pop(key)[1].cancel()
        elif key in self._orders:
            self._orders[key][0].hear(run)
        else:
            report_key = Kind.BACKUP_REPORT.key(self._keeper.cluster, self._keeper.instance)
            order = Order(self._keeper.journal, report_key + key.removeprefix(self._prefix), run)
            self._orders[key] = order, trio.CancelScope()
            self._working.add(order.report_key)
            nursery.start_soon(self._run, key, *self._orders[key])

    async def _run(self, key: bytes, order: Order, scope: trio.CancelScope) -> None:
        with scope:
            await self._carry_out(key, order)
        self._working.discard(order.report_key)
        self._must_clean.set()

    async def _carry_out(self, key: bytes, order: Order) -> None:
        run, error = order.run, ""
        log = self._keeper.log.bind(volume=run.plan.volume, action=str(run.action))
        try:
            await through_outages(order.begin)
            if order.report.step is Step.DONE:
                return None
            await WORK[run.action](self.site, order, partial(self._restic, key, run)).do()
        except Exception as raised:  # whatever a repository or a task's command does, the agent goes on
            cause = leaves(raised)[0] if isinstance(raised, ExceptionGroup) else raised
            error = str(cause).removeprefix(FAILED)[:800] or type(cause).__name__
            log.warning("backup.failed", reason=error, exc_info=not isinstance(cause, EXPECTED))
        order.note(error=error)
        while True:
            with suppress(JournalError):
                return await order.tell(Step.DONE)
            await trio.sleep(RETRY_S)

    async def _restic(self, key: bytes, run: BackupRun) -> Restic:
        journal, name = self._keeper.journal, run.plan.secret
        read = await store.reading(journal, [name])
        place = find(parse(name), read)
        if place and (why := why_denied(place.record, read, BACKUP)):
            raise VolumeError(why)
        value = await store.read(journal, place.record, place.version, key) if place else None
        if value is None:
            raise VolumeError(f"there is no secret {name}")
        variables = variables_of(text_of(name, value), name)
        plan = replace(run.plan, volume=run.source or run.plan.volume)
        return Restic(self._keeper.cluster, plan, variables, self._keeper.folder / CACHE)
