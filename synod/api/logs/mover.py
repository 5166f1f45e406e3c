"""Moves the logs off the machines that their pools are about to stop, in every API process.

The scheduler marks a drained machine as empty, and waits until this has reported in the machine's record.
The lock on a machine only saves work (``synod.api.logs.handover``). It is held for one attempt, and the wait
for it is limited: another process may reach an agent that its holder cannot.
"""

from collections.abc import Iterator
from contextlib import AsyncExitStack, suppress
from functools import partial

from cluster import offers
from cluster.controller import Context, Key, Result
from cluster.controller.runner import Runner
from cluster.controller.runtime import Calling, Surroundings
from cluster.kinds import Kind
from cluster.offers.pools import logs_held, logs_moved
from cluster.pools import pool_names
from cluster.records import InstanceStatus
from cluster.state import ClusterState
from cluster.update import change
from journal.offers import Offer
from journal.recipes import NotInTime, lock
from schedulers.pools.provider_plan import Host
from synod.api.core.calls import Api
from synod.api.logs.agents import NotKept
from synod.api.logs.handover import hand_over

PAUSE_S = 1.0
HELD_PAUSE_S = 15.0
"""Between attempts, while logs have no machine to go to."""
LOCK_WAIT_S = 30.0
"""After this long, a process goes ahead without the lock."""
MACHINES_AT_ONCE = 16


def waiting(state: ClusterState) -> Iterator[Host]:
    """Yield the machines whose logs are to be moved."""
    for cluster in state.cluster_names():
        if state.instance_count(cluster, InstanceStatus.DRAINING):
            for pool in pool_names(state, cluster):
                for name, at in state.records(Kind.MACHINE, cluster, pool).items():
                    if at.record.awaits_handover:
                        yield Host(cluster, pool, name)


class Mover(Calling):
    name = "log-mover"
    kinds = (Kind.MACHINE, Kind.POOL_STATUS, Kind.INSTANCE)

    def __init__(self, api: Api) -> None:
        self._api = api
        self.runner = Runner(calls_max=MACHINES_AT_ONCE, backoff_s=(PAUSE_S, 2 * PAUSE_S))

    def keys(self, context: Context) -> Iterator[Key]:
        return waiting(context.state)

    def reconcile(self, context: Context, key: Key) -> Result:
        self.runner.add(key)
        return Result()

    async def shell(self, surroundings: Surroundings) -> None:
        warn = partial(surroundings.log.warning, "logs.not_moved")
        call = partial(self._lock_and_move, surroundings)
        await self.runner.run(call, lambda key, error: warn(machine=key[2], reason=str(error)))

    async def _lock_and_move(self, around: Surroundings, key: Key) -> float | None:
        host, name = Host(*key), Kind.LOG_MOVER.key("/".join(key)).removesuffix(b"/line/")
        if not (at := host.record(around.feed.state)) or not at.record.awaits_handover:
            return None
        async with AsyncExitStack() as held:
            with suppress(NotInTime):
                await held.enter_async_context(lock(self._api.journal, name, timeout_s=LOCK_WAIT_S))
            await self.move(host)
        at = host.record(self._api.live.state)
        return HELD_PAUSE_S if at and at.record.log_hold else PAUSE_S

    async def move(self, host: Host) -> None:
        """Try once to move a machine's logs, and report that. Raises ``LogsAway`` and ``JournalError``."""
        api = self._api
        at = host.record(await api.live.latest())
        source = api.live.state.instance(host.cluster, at.record.instance) if at else None
        if at is None or source is None or not at.record.awaits_handover:
            return
        outcome, hold = None, ""
        try:
            outcome = await hand_over(api, source)
        except NotKept as refusal:
            hold = str(refusal)

        def report(state: ClusterState) -> tuple[Offer | None, None]:
            if host.record(state) != at or (outcome and not outcome.holds_in(state)):
                return None, None
            if outcome is None:
                return logs_held(host.cluster, host.pool, at, hold), None
            moved = logs_moved(host.cluster, host.pool, at, "; ".join(sorted(outcome.losses)))
            return offers.together(moved, outcome.condition(state)), None

        await api.live.latest()
        await change(api.journal, api.live, report)
