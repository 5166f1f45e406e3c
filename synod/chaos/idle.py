"""The ``idle`` fault: clients only renew leases, and write nothing, while the leader changes twice.

A deposed leader may hold a value that it accepted but that was never chosen. Under load the next write takes
that slot; in an idle cluster the value stays. Here the leader is partitioned just before a lease expires, so
only it accepts the expiry. The lease is then renewed at the new leader, and the old leader is re-elected. If
it now commits the stale expiry, the checker reports a lease that ended within its TTL.
"""

from contextlib import ExitStack

import trio

from journal.offers import LeaseGrant, Offer, Put
from synod.chaos.harness import PROGRESS_TIMEOUT_S, SAMPLE_INTERVAL_S, Harness
from synod.chaos.network import between
from synod.chaos.schedule import Fault
from synod.history.client import RecordingClient
from synod.history.workloads import LEASE_TTL_MS

TTL_S = max(LEASE_TTL_MS) / 1000 + 2
"""The TTL of the lease with which the ``idle`` fault provokes a stale expiry. It is longer than the TTLs of
the workloads' leases, so that those expire first."""
CUT_BEFORE_EXPIRY_S = 0.5
"""How long before the lease expires the leader is partitioned. Less than an election timeout, so that it
still considers itself the leader when the lease expires."""
RENEW_INTERVAL_S = 0.3


async def idle_period(harness: Harness, fault: Fault, _nodes: list[int]) -> None:
    text = "idle: only leases are renewed, while the leader is cut off and then elected again"
    with harness.fault(fault.kind, text, ()) as number, ExitStack() as pauses:
        for process in harness.clients:
            pauses.enter_context(harness.client_paused(process))
        async with harness.recording_client() as client, trio.open_nursery() as nursery:
            renewed, neglected = fault.facts["leases"]
            await _grant(client, renewed)
            nursery.start_soon(_renew, client, renewed)
            await _grant(client, neglected)
            nursery.start_soon(client.tail, client.journal.seen)  # timestamps any expiry for the checker
            await trio.sleep(TTL_S - CUT_BEFORE_EXPIRY_S)
            leader = harness.leader() or harness.nodes[0]
            await harness.cut(number, between([leader], harness.nodes))
            await _await_successor(harness, leader)
            nursery.start_soon(_renew, client, neglected)
            await trio.sleep(fault.for_s)
            await harness.cut(number, {})
            await _elect(harness, leader)
            await trio.sleep(fault.for_s)
            nursery.cancel_scope.cancel()


async def _grant(client: RecordingClient, lease: int) -> None:
    await client.offer(Offer((LeaseGrant(lease, int(TTL_S * 1000)), Put(b"idle/%d" % lease, b"held", lease))))


async def _renew(client: RecordingClient, lease: int) -> None:
    while await client.keep_alive(lease) is not False:  # noqa: ASYNC110  # periodic renewal, not polling
        await trio.sleep(RENEW_INTERVAL_S)


async def _await_successor(harness: Harness, leader: int) -> None:
    with trio.move_on_after(PROGRESS_TIMEOUT_S):
        while harness.leader() in (None, leader):  # noqa: ASYNC110  # sampled
            await trio.sleep(SAMPLE_INTERVAL_S)
        return
    harness.late(
        f"an idle cluster has no new leader {PROGRESS_TIMEOUT_S:g} s after node {leader} was cut off"
    )


async def _elect(harness: Harness, node: int) -> None:
    with trio.move_on_after(PROGRESS_TIMEOUT_S):
        while harness.leader() != node:
            await harness.transfer(node)
            await trio.sleep(2 * SAMPLE_INTERVAL_S)
        return
    harness.late(f"an idle cluster did not transfer leadership to node {node} in {PROGRESS_TIMEOUT_S:g} s")
