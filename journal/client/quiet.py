"""Low-traffic mode (``ClientConfig.is_quiet``), for a *fleet* of thousands of clients such as agents.

Only offers go to the leader. Everything else goes to the client's *home* node, a follower if possible. An
idle client sends only lease renewals, which that node forwards in batches (``journal.node.lease.renewals``).
Their responses show that the node is healthy, so tails need no frequent progress messages: they move when
the client changes its home. Other periodic requests become rarer as the fleet grows, which bounds the load
on the nodes; a renewal's response signals when the members or the CAs have changed.

Behind a load balancer, renewals and tails may reach different nodes, so tails work as for any other client.
"""

from contextlib import suppress

import trio

from journal.client.router import FAILOVER_ERRORS, AttemptTimeout, Router
from journal.connection import LINEARIZABLE, CanRenew
from journal.errors import JournalError, NotLeader, Overloaded, WrongCluster
lazy from journal.status import NodeStatus

PROGRESS_S = 120.0
"""Interval between progress messages on an idle tail, which keep its position from being compacted."""
FOLLOWERS_MIN = 2
"""Clients move their reads off the leader only if this many healthy followers can share that load."""
LAG_SLOTS_MAX = 100


async def renew_at_home(router: Router, lease: int, timeout_s: float) -> int | None:
    """Renew a lease through the node that serves this client's reads. Return the TTL in ms, or None if the
    caller should renew at the leader instead. Raises ``JournalError``."""
    endpoint = router.home
    try:
        with trio.move_on_after(timeout_s):
            # Urgent even if the lease is in doubt: a new leader may just have given it a full TTL.
            connection = await router.connection(endpoint, is_urgent=True)
            if not isinstance(connection, CanRenew):
                return None
            ttl_ms, router.fleet.generation = await connection.lease_renew(lease)
            router.note_response(endpoint)
            router.counters.answered()
            router.home_healthy_until = trio.current_time() + router.fleet.scaled_ttl_s(
                router.config.members_interval_s
            )
            return ttl_ms
        raise AttemptTimeout(f"{endpoint} did not answer within {timeout_s:g} s", timeout_s)
    except Overloaded, WrongCluster:
        return None
    except FAILOVER_ERRORS as error:
        if isinstance(error, NotLeader) and error.endpoint:
            return None
        router.leave(endpoint, error)
        router.check_replaced()
        raise


async def leave_the_leader(router: Router, home: NodeStatus) -> None:
    """If this client's reads and tails go to the leader, move them to the follower with the fewest tails."""
    if router.is_fleet_reconnecting:  # the choice costs a handshake with each follower
        return
    healthy = {peer.node for peer in home.peers if peer.connected and peer.lag <= LAG_SLOTS_MAX}
    endpoints = [member.endpoint for member in home.members if member.node in healthy]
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
            # Check it first: it may be the node that was just left as stuck or cut off from the leader.
            await (await router.connection(endpoint)).get([], at=None, consistency=LINEARIZABLE)
            router.move_home(endpoint)
            return
