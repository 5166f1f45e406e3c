"""Member discovery, and the client side of membership changes.

A change whose response was lost is retried. If the first attempt succeeded, the leader rejects the retry as
invalid, and the client confirms the change by reading the member list.

If the retry is refused as unsafe, the first attempt may still take effect: it may be in flight, or accepted
under a deposed leader. So a refusal is final only if each earlier attempt was never proposed, or proposed in
a slot that is chosen by now.
"""

import math
from collections.abc import Iterable
from contextlib import suppress

import trio

from journal.client.quiet import leave_the_leader
from journal.client.router import Router
from journal.connection import LINEARIZABLE, CanForward, Connection, NotSent
from journal.errors import (
    ChangeRefused,
    InvalidRequest,
    JournalError,
    NotLeader,
    Overloaded,
    Unavailable,
    Unfinished,
)
from journal.paxos.changes import AddLearner, MemberChange, Move, Promote
lazy from journal.status import NodeMember, NodeStatus

FIRST_POLL_S = 1.0
"""Delay before a client first polls the member list, so that short-lived ones (the CLI) never do."""
POLLS_PER_S = 10
"""Limit on member list polls per second, for all quiet (low-traffic) clients together."""


def is_change_applied(change: MemberChange, members: Iterable[NodeMember]) -> bool:
    target = next((member for member in members if member.node == change.node), None)
    if isinstance(change, AddLearner | Move):
        return target is not None and target.endpoint == change.endpoint
    if isinstance(change, Promote):
        return target is not None and target.voter
    return target is None


async def follow_members(router: Router) -> None:
    """Poll the member list for the router until cancelled, whatever else the client does or omits."""

    async def ask(connection: Connection) -> NodeStatus:
        status = await connection.status()
        if router.config.is_quiet and trio.current_time() > router.home_healthy_until:
            router.learn_members(status.applied, [member.endpoint for member in status.members])
            await connection.get([], at=None, consistency=LINEARIZABLE)  # fails if it is cut off or stuck
        return status

    interval_s, fleet = router.config.members_interval_s, router.fleet
    status: NodeStatus | None
    await _until_first_poll(router)
    while True:
        await router.close_retired()
        router.began_forwarding, leader, generation = trio.Event(), None, fleet.generation
        try:
            status = await router.anywhere(ask, fleet.scaled_ttl_s(interval_s), leader_first=True)
        except JournalError:
            status, generation = None, 0  # the application's own calls report errors; just poll again
        else:
            router.learn_members(status.applied, [member.endpoint for member in status.members])
            leader = _leader_endpoint(status) if router.is_forwarding else None
            if router.config.is_quiet:
                fleet.learn(status, is_proxied=router.may_be_proxy(router.home))
                router.learn_leader(_leader_endpoint(status))
        if unconfirmed := {*router.unverified_members(), *filter(None, [leader])}:
            async with trio.open_nursery() as nursery:
                for endpoint in sorted(unconfirmed):
                    nursery.start_soon(_probe_member, router, endpoint)
        if status is not None and router.config.is_quiet:
            await leave_the_leader(router, status)
        elif status is not None and _may_be_outdated(status):
            async with trio.open_nursery() as nursery:
                for endpoint in router.endpoints:
                    nursery.start_soon(_learn_members_from, router, endpoint)
        await _until_next_poll(router, generation)


async def _until_first_poll(router: Router) -> None:
    """Wait for a first response, so that the poll adds nothing to the search for a node, but not for ever: a
    client may make its first call long after its configured nodes are gone."""
    config = router.config
    delay_s = min(FIRST_POLL_S, config.members_interval_s)
    with trio.move_on_after(config.members_interval_s if config.is_quiet else delay_s):
        await router.reached.wait()
    if router.reached.is_set() and not config.is_quiet:
        await trio.sleep(delay_s)


def _may_be_outdated(status: NodeStatus) -> bool:
    """Return whether a node may miss changes of members: it answers, but is cut off or has been removed."""
    return not status.leader or all(member.node != status.node for member in status.members)


async def _learn_members_from(router: Router, endpoint: str) -> None:
    with trio.move_on_after(router.config.attempt_timeout_s), suppress(JournalError):
        status = await (await router.connection(endpoint)).status()
        router.learn_members(status.applied, [member.endpoint for member in status.members])


async def _until_next_poll(router: Router, generation: int) -> None:
    """Sleep until the member list should be polled again. With many quiet (low-traffic) clients, polls are
    skipped for as long as the responses to lease renewals show that the members have not changed."""
    fleet, home, interval_s = router.fleet, router.home, router.config.members_interval_s
    due = trio.current_time() + fleet.interval_s(0, POLLS_PER_S)
    while True:
        with trio.move_on_after(fleet.scaled_ttl_s(interval_s)):
            await router.began_forwarding.wait()
            await trio.sleep(FIRST_POLL_S)
            return
        is_same = (fleet.generation, router.home) == (generation, home)
        if not is_same or trio.current_time() >= min(due, router.home_healthy_until):
            return


async def _probe_member(router: Router, endpoint: str) -> None:
    """Probe whether a member is reachable, so that application calls need not find out by timing out."""
    with trio.move_on_after(router.config.attempt_timeout_s), suppress(JournalError):
        status = await (await router.connection(endpoint)).status()
        router.note_response(endpoint)
        if status.role == "leader":
            router.stop_forwarding()
        return
    router.note_failed_probe(endpoint)


def _leader_endpoint(status: NodeStatus) -> str | None:
    return next((member.endpoint for member in status.members if member.node == status.leader), None)


async def leader_status(router: Router, timeout_s: float | None) -> NodeStatus:
    """Return the status of the leader, or of a follower that forwards to it and has just caught up with it.
    Raises ``Unavailable``."""

    async def call(connection: Connection) -> NodeStatus:
        if forwards := isinstance(connection, CanForward) and connection.forwards:
            await connection.get([], at=None, consistency=LINEARIZABLE)
        status = await connection.status()
        if status.role != "leader" and not (forwards and status.leader):
            raise NotLeader(status.leader, _leader_endpoint(status))
        return status

    limit = math.inf if timeout_s is None else timeout_s
    with trio.move_on_after(limit):
        while True:
            try:
                return await router.at_leader(call, router.config.attempt_timeout_s)
            except Unavailable:
                if router.closed:
                    raise
    raise Unavailable(f"no leader answered within {limit:g} s; last error: {router.last_failure}")


async def change_members(
    router: Router, change: MemberChange, timeout_s: float | None
) -> tuple[NodeMember, ...]:
    """Make one membership change and return the new members. See ``Journal.change_members``."""

    async def call(connection: Connection) -> tuple[NodeMember, ...]:
        return await connection.change_members(change)

    limit = math.inf if timeout_s is None else timeout_s
    backoff = router.backoff()
    last_error: JournalError | None = None
    may_be_made = False
    last_slot = 0.0  # the highest slot in which an earlier attempt can take effect
    with trio.move_on_after(limit):
        while True:
            try:
                # Twice the timeout: the leader tests the disks first, and a missed refusal is not final.
                return await router.at_leader(call, 2 * router.config.attempt_timeout_s)
            except ChangeRefused as refusal:
                if refusal.slot >= last_slot:
                    raise
                raise Unavailable(
                    f"an earlier attempt may still change the members, but its retry was refused: {refusal}"
                ) from refusal
            except InvalidRequest:
                if may_be_made:
                    members = (await leader_status(router, None)).members
                    if is_change_applied(change, members):
                        return members
                raise
            except (NotLeader, NotSent, Overloaded) as error:
                last_error = error
            except Unavailable as error:  # a change is in progress, or this one's outcome is unknown
                last_error = error
                may_be_made = True
                last_slot = max(last_slot, error.slot if isinstance(error, Unfinished) else math.inf)
            if router.closed:
                if may_be_made:
                    raise Unavailable("this client is closed, but its attempt may still change the members")
                raise NotSent("this client is closed")
            await trio.sleep(backoff.next_s())
    raise Unavailable(f"the change was not confirmed within {limit:g} s; last error: {last_error}")
