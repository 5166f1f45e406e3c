"""Handles another journal cluster appearing at the journal's address: restored from a snapshot, or recreated.

An agent never follows it by itself: what runs here was asked for by another history. It leaves its tasks as
they are, says so, and looks now and then whether an operator has said, once for all agents and in the new
journal itself, that this one takes the place of the old one (``synod agent adopt``). Then it moves, with its
container instance and its tasks: what both histories know runs on under the same processes. What the new one
does not know is stopped, as every task that the journal has forgotten, or taken in.

Where the id stays (``synod machine restore``), that word is in every later backup, and old nodes may still
have it. So there the agent moves only forwards: to a history with a later mark (``journal.model.witness``).
"""

from collections.abc import Callable
from contextlib import suppress

import trio
from structlog.typing import FilteringBoundLogger

from agent.decide.model import LocalTask
from agent.host.folder import NOTHING_SEEN, AgentFolder
from cluster import keys, offers
from cluster.codec import RecordInvalid
from cluster.records import Succession, UnknownTasks
from journal.client import Journal, OfferRejected, connect
from journal.connection import NotTrusted
from journal.errors import JournalError, WrongCluster
from journal.model.witness import mark_of
from journal.once import statuses
from journal.security.access import Access, terms

LOOK_S = 2.0
"""How often an agent that waits looks whether its journal has a successor."""
LOOKS_PER_S = 50
"""Of all agents together: an overloaded journal disconnects them all."""
SAY_S = 60.0
"""How often it says that it waits."""


async def find_successor(journal: Journal, followed: str, history: str = "") -> Succession | None:
    """Return the word that ``journal`` takes the place of ``followed``, directly or by way of others.

    ``history``: what the agent last heard of the one that it followed.
    """
    status = await journal.status()
    present = status.cluster
    if present == followed and _is_behind(status.history, history):
        return None
    passed: set[str] = set()
    while followed not in passed:
        passed.add(followed)
        record = await journal.get(keys.succession(followed))
        if record is None:
            return None
        try:
            said = Succession.unpack(record.value)
        except RecordInvalid:
            return None
        if said.successor == present:
            return said
        followed = said.successor
    return None


def _is_behind(found: str, followed: str) -> bool:
    """Whether a history cannot succeed another of the same id, by their marks."""
    return bool(mark_of(followed)) and mark_of(found) <= mark_of(followed)


async def move(journal: Journal, folder: AgentFolder, said: Succession) -> None:
    """Make the folder one that follows ``journal``: in one step, so that a crash leaves either."""
    identity = folder.identity
    registration = await journal.get(keys.instance(identity.cluster, identity.instance))
    folder.update(
        journal=said.successor,
        history=journal.history,
        registered=registration is not None,
        seen=NOTHING_SEEN,
        kept=tuple(folder.tasks()) if said.unknown_tasks is UnknownTasks.KEEP else (),
    )


async def succeed(
    endpoints: tuple[str, ...],
    folder: AgentFolder,
    access: Access | None,
    log: FilteringBoundLogger,
    *,
    waits: bool,
) -> bool:
    """Move to the journal at ``endpoints`` if it takes the place of the folder's; return whether it does.

    ``waits``: return only once it does. Raises ``FolderError``.
    """
    followed, history = folder.identity.journal, folder.identity.history
    say_at = trio.current_time()
    while True:
        found = "no node responds"
        try:
            latest = await _latest(endpoints, access, history)
            async with connect(endpoints, cluster=latest, **terms(access)) as journal:
                said = await find_successor(journal, followed, history)
                found = str(journal.cluster)
                if said is not None:
                    await move(journal, folder, said)
                    log.warning(
                        "agent.moved",
                        journal=said.successor,
                        before=followed,
                        unknown_tasks=str(said.unknown_tasks),
                    )
                    return True
        except JournalError as error:
            found = f"{found}: {error}"
        if not waits:
            return False
        if trio.current_time() >= say_at:
            log.error("agent.waits", reason=adoptable(followed, found), tasks="they keep running")
            say_at = trio.current_time() + SAY_S
        await trio.sleep(LOOK_S)


async def _latest(endpoints: tuple[str, ...], access: Access | None, followed: str) -> str | None:
    """Return the history at ``endpoints`` with the latest mark, if that is later than the one ``followed``.

    Old nodes may answer too, and a successor with an id of its own has no mark.
    """
    asked = await trio.to_thread.run_sync(statuses, endpoints, None, LOOK_S, access)
    histories = [each.history for each in asked.values() if not isinstance(each, str)]
    return max((each for each in histories if mark_of(each) > mark_of(followed)), key=mark_of, default=None)


async def until_adopted(
    journal: Journal,
    folder: AgentFolder,
    access: Access | None,
    is_connected: Callable[[], bool],
    log: FilteringBoundLogger,
) -> str:
    """Return an endpoint at which the successor of the folder's journal answers, as soon as there is one.

    The client gives up on its cluster only when no endpoint is left that might be the cluster's. A dead
    endpoint always might, so the operator's word is looked for here, while the agent is disconnected.
    """
    say_at = trio.current_time()
    while True:
        await trio.sleep(journal.fleet.interval_s(LOOK_S, LOOKS_PER_S))
        followed = folder.identity.journal
        if is_connected() or not followed:
            continue
        for endpoint, status in (await journal.statuses(timeout_s=LOOK_S)).items():
            if not isinstance(status, WrongCluster) or isinstance(status, NotTrusted):
                continue
            with suppress(JournalError):
                async with connect([endpoint], **terms(access)) as other:
                    if await find_successor(other, followed, folder.identity.history) is not None:
                        return endpoint
                    if trio.current_time() >= say_at:
                        reason = adoptable(followed, other.cluster)
                        if other.cluster == followed and _is_behind(other.history, folder.identity.history):
                            reason = f"the node at {endpoint} is from before a restore, and is ignored"
                        log.error("agent.waits", reason=reason, tasks="they keep running")
                        say_at = trio.current_time() + SAY_S


def adoptable(followed: str, found: object) -> str:
    """Return why an agent does not go on, and how it would: ``found`` is where its journal was."""
    return (
        f"this agent follows the journal {followed}, but found another at its address: {found}. If that"
        f" replaces {followed}, run this once for all agents: `synod agent adopt {followed} --endpoints …`"
    )


async def take_in(journal: Journal, folder: AgentFolder, local: LocalTask, now: float) -> None:
    """Enter a task that runs here into a journal that does not know it. Raises ``JournalError``."""
    identity = folder.identity
    with suppress(OfferRejected):  # there is one of that name
        await journal.offer(offers.take_in_definition(local.definition, now))
    await journal.offer(offers.take_in(identity.cluster, identity.instance, local.id, local.task))
    folder.update(kept=tuple(task for task in folder.identity.kept if task != local.id))
