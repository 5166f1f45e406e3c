"""Idempotent steps of membership changes: adding, removing and replacing nodes.

A step looks first whether it is made already. So a command that was interrupted, or whose answer was
lost, is simply run again, and goes on from where things are.
"""

from collections.abc import Callable, Iterable

import trio

from journal.client import Journal
from journal.client.members import is_change_applied
from journal.errors import ChangeRefused, InvalidRequest, JournalError, Unavailable, WrongCluster
from journal.paxos.changes import AddLearner, MemberChange, Move, Promote, Remove
from journal.program.exposure import is_public
from journal.status import NodeMember, NodeStatus
from journal.types import NodeId
from journal.util.endpoints import endpoint_of, host_of
from journal.util.transports import GRPCIO

LOOK_INTERVAL_S = 0.2
LOOK_TIMEOUT_S = 1.0
STEP_TIMEOUT_S = 30.0

REMOVED_BEFORE = "was removed before"
"""How ``journal.paxos.changes`` says that a member is gone already; for others it is unknown."""


Tell = Callable[[str], None]


class NotCaughtUp(Unavailable):
    """A node that was added did not catch up in the time that it was given."""


async def ensure(journal: Journal, change: MemberChange) -> bool:
    """Make ``change`` unless it is made already; return whether it was made now. Errors as
    ``Journal.change_members``."""
    if not isinstance(change, Remove) and is_change_applied(change, await journal.members()):
        return False
    try:
        await journal.change_members(change)
    except InvalidRequest as error:
        # Made, but not ruling yet when the members were looked at; or asked for by somebody else.
        if isinstance(change, Remove):
            made = REMOVED_BEFORE in str(error)
        else:
            made = is_change_applied(change, await journal.members())
        if not made:
            raise
        return False
    return True


def is_refusal(error: Unavailable) -> bool:
    """Say whether a change was refused. After an attempt whose outcome is unknown, that is only the cause."""
    return isinstance(error, ChangeRefused) or isinstance(error.__cause__, ChangeRefused)


async def promote(journal: Journal, node: int, endpoint: str, patience_s: float, tell: Tell) -> None:
    """Promote a learner as soon as it has caught up, and say meanwhile how far it is.

    Raises ``NotCaughtUp`` after ``patience_s`` (without any ``ChangeRefused``, at once); errors as
    ``Journal.change_members``.
    """
    deadline = trio.current_time() + patience_s
    while True:
        try:
            await ensure(journal, Promote(NodeId(node)))
            return
        except Unavailable as refused:
            if not (patience_s and is_refusal(refused)):
                raise
            tell(await _how_far(journal, node, endpoint))
            if trio.current_time() >= deadline:
                raise NotCaughtUp(
                    f"node {node} did not catch up within {patience_s:g} s: {refused}"
                ) from None
        await trio.sleep(LOOK_INTERVAL_S)


async def _how_far(journal: Journal, node: int, endpoint: str) -> str:
    """Say what a node that joins is up to."""
    try:
        status = await journal.status(endpoint, timeout_s=1.0)
    except JournalError:
        return f"node {node} does not respond at {endpoint}: is it running?"
    if status.node != node:
        return f"the node at {endpoint} is node {status.node}, not node {node}"
    if status.lag:
        return f"node {node} has {status.applied} of {status.applied + status.lag} slots"
    return f"node {node} is at slot {status.applied}: {status.health}"


async def replace(
    journal: Journal,
    old: int,
    new: int,
    endpoint: str,
    patience_s: float,
    tell: Tell,
    start: Callable[[], None],
) -> tuple[NodeMember, ...]:
    """Put node ``new`` at ``endpoint`` in the place of ``old``; return the members then.

    ``start`` is called when the new node may be started. The old one goes last, so that the cluster
    is at no time weaker than before; it goes first only where the new one takes over its address.
    """
    if old == new:
        raise InvalidRequest("new", f"node {new} needs a new number: {old} is never reused")
    members = {member.node: member for member in await journal.members()}
    there = members.get(NodeId(old))
    if there is None and NodeId(new) not in members:
        raise InvalidRequest("old", f"node {old} is not a member")
    if there is None:  # an interrupted run has removed it; this raises for a node that never was a member
        await ensure(journal, Remove(NodeId(old)))
    if there is not None and there.endpoint == endpoint:
        tell(f"removing node {old} first: node {new} takes over its address")
        await ensure(journal, Remove(NodeId(old)))
        there = None
    tell(f"adding node {new}")
    await ensure(journal, AddLearner(NodeId(new), endpoint))
    start()
    await promote(journal, new, endpoint, patience_s, tell)
    if there is not None:
        tell(f"removing node {old}")
        await ensure(journal, Remove(NodeId(old)))
    return await settled(journal, Remove(NodeId(old)))


async def settled(journal: Journal, change: MemberChange) -> tuple[NodeMember, ...]:
    """Wait until the members that rule are those after ``change``, and return them."""
    with trio.move_on_after(STEP_TIMEOUT_S):
        while True:
            members = await journal.members()
            if is_change_applied(change, members):
                return members
            await trio.sleep(LOOK_INTERVAL_S / 4)
    raise Unavailable("the change is committed, but the new membership is not in effect yet")


async def move(journal: Journal, node: int, endpoint: str) -> tuple[str, bool]:
    """Have the cluster reach ``node`` at ``endpoint``; return where it was before, and whether it answers at
    the new place already. Errors as ``Journal.change_members``."""
    there = await _who(journal, endpoint)
    if there not in (None, node):
        raise InvalidRequest("endpoint", f"the node at {endpoint} is node {there}, not node {node}")
    was = next((member.endpoint for member in await journal.members() if member.node == node), endpoint)
    await ensure(journal, Move(NodeId(node), endpoint))
    return was, there == node


async def _who(journal: Journal, endpoint: str) -> int | None:
    """Return which node answers at ``endpoint``; None: none does. Raises ``WrongCluster``."""
    try:
        return int((await journal.status(endpoint, timeout_s=LOOK_TIMEOUT_S)).node)
    except WrongCluster:
        raise
    except JournalError:
        return None


async def statuses_of(
    journal: Journal, members: Iterable[NodeMember], timeout_s: float = LOOK_TIMEOUT_S
) -> list[tuple[NodeMember, NodeStatus | str]]:
    """Return each member, in order, with its status or the reason why that is unavailable."""
    statuses: dict[NodeMember, NodeStatus | str] = {}

    async def ask(member: NodeMember) -> None:
        try:
            status = await journal.status(member.endpoint, timeout_s=timeout_s)
        except JournalError as error:
            statuses[member] = str(error)
        else:
            stranger = f"the node at {member.endpoint} is node {status.node}, not node {member.node}"
            statuses[member] = status if status.node == member.node else stranger

    async with trio.open_nursery() as nursery:
        for member in members:
            nursery.start_soon(ask, member)
    return sorted(statuses.items())


def start_words(node: int, endpoint: str, folder: str, like: NodeStatus) -> list[str]:
    """Return the command that starts a node. Its other ports have the same offsets as those of ``like``."""
    host, _colon, port = endpoint.rpartition(":")
    offset = int(port) - int(like.endpoint.rpartition(":")[2])
    words = ["synod", "node", "--node", str(node), "--dir", folder, "--listen", endpoint]
    for option, other in (("--direct-listen", like.direct_port), ("--http-listen", like.http_port)):
        if other and 0 < other + offset < 65_536:
            words += [option, f"{host}:{other + offset}"]
    if like.tls == "off" and is_public(endpoint) and is_public(like.endpoint):  # the cluster is open already
        words += ["--tls", "off"]
    if like.transport == GRPCIO:
        words += ["--transport", GRPCIO]
    return [*words, "--cluster", like.cluster]


async def join_words(journal: Journal) -> list[str]:
    """Return the options needed to redeem a token: grpcio's port takes no caller without a certificate."""
    endpoints, is_needed = [], False
    for member, status in await statuses_of(journal, await journal.members()):
        if isinstance(status, str):
            continue
        is_on_grpcio = status.transport == GRPCIO
        is_needed |= is_on_grpcio
        endpoints.append(
            endpoint_of(host_of(member.endpoint), status.direct_port) if is_on_grpcio else member.endpoint
        )
    return ["--join-endpoints", ",".join(endpoints)] if is_needed else []
