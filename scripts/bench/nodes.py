"""Checks on the measured Synod nodes: that they are idle before a measurement, and agree after it."""

import time
from collections.abc import Collection

import trio

from scripts.bench.loads import cpu_s
from synod.local import LocalCluster

IDLE_CORES = 0.1
"""A cluster whose nodes use less than this together has nothing left to do."""
LOOK_INTERVAL_S = 0.5
SETTLE_S_MAX = 60.0


async def settled(cluster: LocalCluster) -> None:
    """Wait until the nodes are idle, or have not been for long: LevelDB merges what was written for some
    seconds more."""
    await idle(cluster.running().values())


async def idle(pids: Collection[int]) -> None:
    """Like ``settled``, for any processes."""
    with trio.move_on_after(SETTLE_S_MAX):
        while True:
            before = cpu_s(pids)
            await trio.sleep(LOOK_INTERVAL_S)
            if cpu_s(pids) - before < IDLE_CORES * LOOK_INTERVAL_S:
                return


def check_nodes(cluster: LocalCluster) -> str:
    """Return the chain that all nodes agree on, once all have folded the same.

    Raises ``RuntimeError`` if they differ, or one is not running.
    """
    deadline = time.monotonic() + 20
    while True:
        if dead := [f"node-{node}" for node in cluster.nodes if cluster.pid(node) is None]:
            raise RuntimeError(f"not running after the run: {', '.join(dead)}")
        said = [view.said for view in cluster.status() if view.said is not None]
        if len(said) == len(cluster.nodes) and len({status.applied for status in said}) == 1:
            chains = {status.chain for status in said}
            if len(chains) != 1:
                raise RuntimeError(f"the nodes' chains differ after the run: {sorted(chains)}")
            return chains.pop()
        if time.monotonic() > deadline:
            raise RuntimeError("the followers did not catch up within 20 s of the run")
        time.sleep(0.1)
