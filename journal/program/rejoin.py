"""Rejoin of a node that lost its data: saves the plan, moves old files aside, and changes the membership."""

import json
import shutil
from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import NamedTuple

import trio
from structlog.typing import FilteringBoundLogger

from journal.client import ClientConfig, Journal, connect
from journal.client.members import is_change_applied
from journal.errors import DataFolderError, InvalidRequest, JournalError, StorageFailed
from journal.model.witness import mark_of
from journal.node import Node
from journal.paxos.changes import AddLearner, MemberChange, Promote
from journal.program.node_tls import IDENTITY
from journal.program.process import unless_signalled
from journal.program.rejoin_plan import Plan, RejoinRefused, begin, next_step, taken
from journal.security.access import Access, terms
from journal.security.audit import AUDIT_LOG_PATH
from journal.types import NodeId
from journal.util.files import exists, sync_path, write_synced

NOTE = "rejoin.json"
LOST = "lost"
"""Subdirectory to which a rejoining node moves its old files. They are kept only for inspection."""
RETRY_S = 1.0
SETTLE_S = 4.0
POLL_S = 0.2
CALL_TIMEOUT_S = 4.0
MARK_S = 2.0


class OtherNodes(NamedTuple):
    """The other nodes' endpoints, and the credentials to connect to them."""

    endpoints: Sequence[str]
    cluster: str
    access: Access | None = None

    def connect(self) -> AbstractAsyncContextManager[Journal]:
        config = ClientConfig(timeout_s=CALL_TIMEOUT_S)
        return connect(self.endpoints, cluster=self.cluster, config=config, **terms(self.access))

    async def mark(self) -> str:
        """Return the newest restore id (*mark*) that any node reports; some nodes may predate a restore."""
        marks = [""]

        async def ask(endpoint: str) -> None:  # one client each, since a client is pinned to one history
            with suppress(JournalError):
                async with self._replace(endpoints=[endpoint]).connect() as journal:
                    marks.append(mark_of((await journal.status(endpoint, timeout_s=MARK_S)).history))

        async with trio.open_nursery() as nursery:
            for endpoint in self.endpoints:
                nursery.start_soon(ask, endpoint)
        return max(marks)


def is_under_way(folder: Path) -> bool:
    """Return whether this directory has an unfinished rejoin."""
    return exists(folder / NOTE)


async def rejoin(plan: Plan, folder: Path, others: OtherNodes, log: FilteringBoundLogger) -> Plan | None:
    """Join the cluster under a new id; return the completed plan, or None if a signal interrupted it.
    Retries, logging the reason, while the cluster is unavailable.

    Raises ``DataFolderError`` if the node is no longer a member, or ``StorageFailed``.
    """
    return await unless_signalled("node.signal", partial(_rejoin, plan, folder, others, log), log)


async def wait_for_quorum(others: OtherNodes, log: FilteringBoundLogger) -> None:
    """Wait until the cluster serves a linearizable read without this node.

    Then a majority works without it, and its old files are not needed. Until then they may be the only data
    left, if the whole cluster was restored from old copies.
    """
    logged = ""
    async with others.connect() as journal:
        while True:
            try:
                await journal.revision()
                return
            except JournalError as error:
                if str(error) != logged:
                    logged = str(error)
                    log.warning("node.rejoin_waits", reason=f"until the others have a leader: {logged}")
                await trio.sleep(RETRY_S)


async def _rejoin(plan: Plan, folder: Path, others: OtherNodes, log: FilteringBoundLogger) -> Plan:
    plan = await trio.to_thread.run_sync(_start_or_resume, plan, folder)
    log.error("node.rejoins", reason=plan.reason, place=plan.node, number=plan.number)
    logged = ""
    step: Plan | None = plan
    async with others.connect() as journal:
        while step is not None:
            plan = step
            try:
                step = await _step(journal, plan, folder, log)
            except RejoinRefused as refused:
                raise DataFolderError(str(refused)) from None
            except StorageFailed:
                raise
            except JournalError as error:
                if str(error) != logged:
                    logged = str(error)
                    log.warning("node.rejoin_waits", reason=logged)
                await trio.sleep(RETRY_S)
    return plan


async def _step(journal: Journal, plan: Plan, folder: Path, log: FilteringBoundLogger) -> Plan | None:
    """Take the next step of a rejoin; return the updated plan, or None if the rejoin is complete."""
    members = await journal.members()
    if plan.number is None:
        plan = begin(plan, members)
        await _require_address_unused(journal, plan)
        await trio.to_thread.run_sync(_write_note, plan, folder)
        return plan
    step = next_step(plan, members)
    if step is None:
        return None
    try:
        await journal.change_members(step)
    except InvalidRequest:
        if not await _takes_effect(journal, step):  # an earlier attempt's response may have been lost
            if not isinstance(step, AddLearner):
                raise
            plan = taken(plan)
            await trio.to_thread.run_sync(_write_note, plan, folder)
    else:
        log.warning("node.rejoin_step", step=type(step).__name__, number=step.node)
        await _takes_effect(journal, step)
    return plan


async def _takes_effect(journal: Journal, change: MemberChange) -> bool:
    """Return whether ``change`` is in effect within ``SETTLE_S``; a committed one takes a moment to apply."""
    with trio.move_on_after(SETTLE_S):
        while True:
            if is_change_applied(change, await journal.members()):
                return True
            await trio.sleep(POLL_S)
    return False


async def _require_address_unused(journal: Journal, plan: Plan) -> None:
    """Raise ``RejoinRefused`` if a live node responds at this node's address: it must not be replaced."""
    try:
        status = await journal.status(plan.endpoint, timeout_s=RETRY_S)
    except JournalError:
        return
    raise RejoinRefused(f"node {status.node} is running at {plan.endpoint}: this node will not replace it")


def finish(folder: Path) -> None:
    """Delete the saved plan, now that the new data directory exists. Raises ``StorageFailed``."""
    try:
        (folder / NOTE).unlink(missing_ok=True)
        sync_path(folder)
    except OSError as error:
        raise StorageFailed(f"{folder}: {error}") from error


def _start_or_resume(plan: Plan, folder: Path) -> Plan:
    """Save a new plan or load an unfinished one, and move the old files aside. Raises ``StorageFailed``."""
    try:
        folder.mkdir(parents=True, exist_ok=True)
        if is_under_way(folder):
            saved = Plan.read(json.loads((folder / NOTE).read_text()))
            if (saved.node, saved.endpoint) != (plan.node, plan.endpoint):
                raise DataFolderError(
                    f"{folder / NOTE} is for node {saved.node} at {saved.endpoint}, not for node {plan.node}"
                    f" at {plan.endpoint}"
                )
            plan = saved
        else:
            # Discard the files that an earlier rejoin moved aside.
            shutil.rmtree(folder / LOST, ignore_errors=True)
            _write_note(plan, folder)
        lost = folder / LOST
        lost.mkdir(exist_ok=True)
        for path in sorted(folder.iterdir()):
            if path.name not in (NOTE, LOST, IDENTITY, AUDIT_LOG_PATH.parts[0]):
                path.rename(lost / path.name)
        sync_path(folder)
    except (KeyError, TypeError, ValueError) as error:
        raise DataFolderError(f"{folder / NOTE} cannot be read: {error}") from error
    except OSError as error:
        raise StorageFailed(f"{folder}: {error}") from error
    return plan


def _write_note(plan: Plan, folder: Path) -> None:
    try:
        write_synced(folder / NOTE, json.dumps(asdict(plan)).encode(), f"{NOTE}.tmp")
        sync_path(folder)
    except OSError as error:
        raise StorageFailed(f"{folder}: {error}") from error


async def request_promotion(node: Node, others: OtherNodes, log: FilteringBoundLogger) -> None:
    """Request promotion once the node has caught up. Returns when it is a voter."""
    number = node.config.node
    async with others.connect() as journal:
        while True:
            await trio.sleep(POLL_S)
            status = node.status()
            own = next((member for member in status.members if member.node == number), None)
            if own is not None and own.voter:
                return
            if own is None or status.leader is None or status.lag:
                continue
            try:
                await journal.change_members(Promote(NodeId(number)))
            except JournalError as error:
                log.info("node.promotion_waits", reason=str(error))
            else:
                log.info("node.votes_again", number=number)
