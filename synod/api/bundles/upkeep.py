"""Restores the lost copies of bundles, and deletes the records of those that no task can need any more."""

import zlib
from collections import deque
from collections.abc import Iterable
from functools import partial
from itertools import islice

from agent.store.manifest import StoreError
from cluster.batch.jobs import ended_attempts
from cluster.controller import Context, Key, Result
from cluster.controller.runner import Runner
from cluster.controller.runtime import Calling, Surroundings
from cluster.kinds import Kind
from cluster.offers.common import delete_if
from cluster.records.bundles import Bundle
from cluster.state import ClusterState
from cluster.storage import bundles
from journal.client import Journal
from synod.api.bundles.copies import BUNDLES, add_copies, confirmed

DELETED_AT_ONCE = 500
COPIED_AT_ONCE = 4
CONFIRM_S = 3_600.0
"""How often machines are asked whether they still have their results: a low disk deletes copies."""


class BundleUpkeep(Calling):
    """Its keys are (cluster,). A machine counts as lost if it is disconnected in two sweeps in a row."""

    name = "files"

    def __init__(self, interval_s: float) -> None:
        self.resync_s = interval_s
        self.runner = Runner(calls_max=COPIED_AT_ONCE, backoff_s=(interval_s, 10 * interval_s))
        self._away_since: dict[tuple[str, str], float] = {}
        self._excused: dict[str, set[str]] = {}
        self._sweeps: deque[float] = deque(maxlen=2)

    def keys(self, context: Context) -> Iterable[Key]:
        self._sweeps.append(context.monotonic)
        clusters = context.state.cluster_names()
        views = (view for cluster in clusters for view in context.state.instances(cluster))
        away = ((view.cluster, view.id) for view in views if not view.connected)
        self._away_since = {it: self._away_since.get(it, context.monotonic) for it in away}
        self._excused = {}
        for (cluster, instance), since in self._away_since.items():
            if since == context.monotonic:
                self._excused.setdefault(cluster, set()).add(instance)
        return [(cluster,) for cluster in clusters]

    def reconcile(self, context: Context, key: Key) -> Result:
        state, (cluster,) = context.state, key
        if not (every := dict(bundles.all_of(state, cluster))):
            return Result()
        in_use, expired = bundles.in_use(state, cluster) | bundles.resumable(state, cluster), {}
        able: dict[bool, list[str]] = {}
        for name, at in every.items():
            bundle = at.record
            is_results = name.startswith(Kind.RESULTS.key(cluster))
            if name in in_use or (is_results and bundle.job in state.jobs(cluster)):
                is_due = (
                    is_results
                    and self._is_to_confirm(name)
                    and len(bundles.staying(state, cluster, bundle)) > 1
                )
                if is_due or self._is_short(state, cluster, bundle, able):
                    self.runner.add((cluster, name.decode()), bundle.team)
            elif bundle.job or bundles.has_expired(bundle, context.now):
                expired[name.decode()] = delete_if(name, at.revision, "forget files")
        if expired and state.has_invalid(*bundles.REFERRING):
            return Result()
        due = (item for item in expired.items() if item[0] not in context.held)
        return Result(parts=dict(islice(due, DELETED_AT_ONCE)))

    def _is_to_confirm(self, key: bytes) -> bool:
        """Each record has its own moment in the period."""
        return len({(at + zlib.crc32(key)) // CONFIRM_S for at in self._sweeps}) > 1

    def _is_short(
        self, state: ClusterState, cluster: str, bundle: Bundle, able: dict[bool, list[str]]
    ) -> bool:
        """``able`` remembers the candidates, which differ only in their order and for checkpoints."""
        copies = bundles.staying(state, cluster, bundle, self._excused.get(cluster, ()))
        if len(copies) >= bundles.COPIES or (
            bundle.saved_on and bundles.is_out_of_reach(state, cluster, bundle)
        ):
            return False
        if bundle.is_checkpoint not in able:
            able[bundle.is_checkpoint] = bundles.candidates(state, cluster, bundle)
        return any(instance not in copies for instance in able[bundle.is_checkpoint])

    async def shell(self, surroundings: Surroundings) -> None:
        warn = partial(surroundings.log.warning, "files.not_copied")
        copy = partial(self._copy, surroundings)
        await self.runner.run(copy, lambda key, error: warn(key=key[1], reason=str(error)))

    async def _copy(self, around: Surroundings, key: Key) -> None:
        cluster, name = key
        bundle, state = await BUNDLES.get(around.journal, name), around.feed.state
        if bundle is None or await _is_forged(around.journal, state, cluster, name, bundle):
            return
        call = around.journal, around.access, state, cluster, name.encode()
        if bundle.saved_on:
            bundle = await confirmed(*call, bundle)
        copies, why = await add_copies(*call, bundle, excused=self._excused.get(cluster, ()))
        if why:
            users = (user for used, user in bundles.uses(state, cluster) if used == name.encode())
            user = f"job {bundle.job}" if bundle.job else next(users, "removed work")
            raise StoreError(f"{'one' if copies else 'no'} machine has the files of {user}: {why}")


async def _is_forged(journal: Journal, state: ClusterState, cluster: str, name: str, bundle: Bundle) -> bool:
    """Agents write checkpoints' records. Copying a false one would let its writer read a team's blobs."""
    if not name.encode().startswith(Kind.CHECKPOINT.key(cluster)):
        return False
    *_, writer, task = name.split("/")
    view = state.job(cluster, bundle.job)
    if view is None or view.job.step(bundle.step) is None or bundle.saved_on:
        return True
    attempts = [view.open[task].record] if task in view.open else []
    own = range(bundle.index, bundle.index + 1)
    attempts += await ended_attempts(journal, cluster, view.id, bundle.step, own)
    return not any(bundles.is_genuine(bundle, writer, view.job, attempt) for attempt in attempts)
