"""What a client does differently as one of thousands (``ClientConfig.is_quiet``), as an agent is.

Only its offers go to the leader. All else goes to its *home*, a follower where there is a choice. While it
is idle it sends nothing but its lease's renewals, which that node passes on in batches
(``journal.node.renewals``). Their answers show that the node is well, so tails need no progress messages:
they move when the client leaves its home. Whatever else it does now and then, it does the more rarely the
larger the fleet is, so that the nodes' load from it has a bound; a renewal's answer says when there is
news of the members or the CAs.

Behind a balancer, a renewal may reach another node than a tail. So there, tails are as any client's.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

import trio

from journal.client.router import ANOTHER_NODE, NoAnswer, Router
from journal.connection import LINEARIZABLE, CanRenew
from journal.errors import JournalError, NotLeader, Overloaded, WrongCluster

if TYPE_CHECKING:
    from journal.status import NodeStatus

PROGRESS_S = 120.0
"""How often an idle tail hears how far the journal is, so that its position is not compacted."""
FOLLOWERS_MIN = 2
"""A single follower shares the clients with the leader."""
LAG_SLOTS_MAX = 100


async def renew_at_home(router: Router, lease: int, timeout_s: float) -> int | None:
    """Return a lease's new term in ms; None: ask the leader. Raises ``JournalError``."""
    endpoint = router.home
    try:
        with trio.move_on_after(timeout_s):
            # Also if the lease is in doubt: a new leader may just have given it a full term.
            connection = await router.connection(endpoint, is_urgent=True)
            if not isinstance(connection, CanRenew):
                return None
            ttl_ms, router.fleet.generation = await connection.lease_renew(lease)
            router.heard(endpoint)
            router.counters.answered()
            router.vouched_until = trio.current_time() + router.fleet.term_s(router.config.members_interval_s)
            return ttl_ms
        raise NoAnswer(f"{endpoint} did not answer within {timeout_s:g} s", timeout_s)
    except (Overloaded, WrongCluster):  # the latter also from an earlier release, which lacks the method
        return None
    except ANOTHER_NODE as error:
        if isinstance(error, NotLeader) and error.endpoint:
            return None
        router.leave(endpoint, error)
        router.check_replaced()
        raise


async def leave_the_leader(router: Router, home: NodeStatus) -> None:
    """If the client's home leads, move to the follower with the fewest tails."""
    if router.is_fleet_returning:  # the choice costs a handshake with each follower
        return
    well = {peer.node for peer in home.peers if peer.connected and peer.lag <= LAG_SLOTS_MAX}
    endpoints = [member.endpoint for member in home.members if member.node in well]
    if home.role != "leader" or len(endpoints) < FOLLOWERS_MIN:
        return
    tails: dict[str, int] = {}
    for endpoint in router.rng.sample(endpoints, len(endpoints)):
        with trio.move_on_after(router.config.attempt_timeout_s), suppress(JournalError):
            if not router.is_skipped(endpoint):
                status = await (await router.connection(endpoint)).status()
                if status.leader == home.node and status.lag <= LAG_SLOTS_MAX:
                    tails[endpoint] = status.tails
                    router.fleet.learn(status)
    for endpoint in sorted(tails, key=tails.__getitem__):
        with trio.move_on_after(router.config.attempt_timeout_s), suppress(JournalError):
            # It may be the very node that was left for being stuck, or unheard by the leader.
            await (await router.connection(endpoint)).get([], at=None, consistency=LINEARIZABLE)
            router.move_home(endpoint)
            return
