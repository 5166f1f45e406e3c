"""Restores the lost copies of bundles, and deletes the records of those that no task can need any more."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from itertools import islice

from agent.store.manifest import StoreError
from api.bundles.copies import BUNDLES, add_copies
from cluster.controller import Context, Key, Result
from cluster.controller.runner import Runner
from cluster.controller.runtime import Calling, Surroundings
from cluster.kinds import Kind
from cluster.offers.common import delete_if
from cluster.records.bundles import Bundle
from cluster.state import ClusterState
from cluster.storage import bundles

DELETED_AT_ONCE = 500
COPIED_AT_ONCE = 4
_REFERRING = (Kind.JOB, Kind.JOB_STATUS, Kind.STEP, Kind.JOB_TEMPLATE, Kind.SCHEDULE)


class BundleUpkeep(Calling):
    """Its keys are (cluster,). A machine counts as lost if it is disconnected in two sweeps in a row."""

    name = "files"

    def __init__(self, interval_s: float) -> None:
        self.resync_s = interval_s
        self.runner = Runner(calls_max=COPIED_AT_ONCE, backoff_s=(interval_s, 10 * interval_s))
        self._away_since: dict[tuple[str, str], float] = {}
        self._excused: dict[str, set[str]] = {}

    def keys(self, context: Context) -> Iterable[Key]:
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
            if name in in_use or (bundle.saved_on and bundle.job in state.jobs(cluster)):
                if self._is_short(state, cluster, bundle, able):
                    self.runner.add((cluster, name.decode()), bundle.team)
            elif bundle.job or bundles.has_expired(bundle, context.now):
                expired[name.decode()] = delete_if(name, at.revision, "forget files")
        if expired and state.has_invalid(*_REFERRING):
            return Result()
        due = (item for item in expired.items() if item[0] not in context.held)
        return Result(parts=dict(islice(due, DELETED_AT_ONCE)))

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
        if bundle := await BUNDLES.get(around.journal, name):
            where, excused = (around.feed.state, cluster, name.encode()), self._excused.get(cluster, ())
            copies, why = await add_copies(around.journal, around.access, *where, bundle, excused=excused)
            if why:
                raise StoreError(f"{'one machine has' if copies else 'no machine has'} these files: {why}")
