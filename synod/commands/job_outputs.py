"""Streams the files that a job's tasks left in ``SYNOD_OUTPUT`` from agents to ``synod job fetch``."""

import base64
from collections.abc import Mapping, Sequence
from dataclasses import field
from itertools import chain, islice
from typing import Annotated

from agent.client.reach import AgentAway
from agent.directories.client import download
from agent.directories.model import Source, batches, is_array_of_one, place_of
from agent.directories.sources import job_outputs, step_outputs
from cluster.fit.demands import JOB_DIRECTORIES, SHARED_DIRECTORIES
from cluster.records import InstanceStatus
from cluster.records.jobs import JobState, Step, When
from cluster.state import ClusterState, InstanceView, JobView
from cluster.storage.bundles import results_name, results_of
from cluster.syntax import index_sets
from journal.util.lazy import dataclass
from synod.commands.job_lookup import require_reading, selected, shown_job
from synod.commands.session import Json, Misused, Session

PART_BYTES = 192 * 1024
LISTED_AT_ONCE = 500
LEFT_OUT_MAX = 20
"""Steps."""
SCANS_MAX = 20
"""More steps are read in one pass over the job's attempts, if most of those are wanted."""
STAND_INS_MAX = 2
"""Agents with the shared file system that are asked for what another one has saved."""


async def get_job_outputs(
    session: Session,
    *,
    cluster: str,
    job: str,
    step: str = "",
    index: Annotated[int | None, range(index_sets.COUNT_MAX)] = None,
    more_index: tuple[int, ...] = (),
    only_list: bool = False,
    skip: Mapping[str, str] | None = None,
    with_failed: bool = False,
) -> Json:
    """Send each output's archive, as ``data`` in Base64, or the ``trouble`` with it.

    With ``only_list``, send pages of ``outputs`` instead: the attempt that made each, by its place; and
    return how many of the tasks are ``unfinished``, and what was ``not_kept`` or ``left_out``. Pages of
    ``failed`` list what failed and cancelled tasks left, which is sent only ``with_failed``.
    ``skip``: by the top of their places, the tasks whose outputs the caller has, as ``index_sets``.
    """
    view = await shown_job(session, cluster, job)
    await session.narrow(cluster, lambda excerpt: excerpt.add_results(view.id))
    state = (await session.shown()).state
    result, chosen = {"job": view.id, "state": str(view.state)}, []
    steps = selected(view, step, index, *more_index)
    await require_reading(session, state, view, (each for each, _ in steps))
    # Read first: then the newest success of each of these tasks is the one that counts.
    succeeded = {each.name: view.progress(each.name).succeeded for each, _ in steps}
    lacking = _lacking(view, steps)
    if problem := next(filter(None, (index_sets.problem(skip=it) for it in (skip or {}).values())), None):
        raise Misused(problem)
    had = {top: index_sets.unpacked(indexes) for top, indexes in (skip or {}).items()}
    failed = await _of_failed(session, view, steps, had) if only_list or with_failed else []
    is_most = 2 * sum(len(indexes) for _, indexes in steps) >= sum(each.count for each in view.job.steps)
    by_step = (
        await job_outputs(session.journal, cluster, view.id) if is_most and len(steps) > SCANS_MAX else None
    )
    for each, indexes in steps:
        wanted = index_sets.unpacked(succeeded[each.name]) & ~had.get(each.name, 0)
        if by_step is None:
            sources = await step_outputs(session.journal, cluster, view.id, each.name, indexes)
        else:
            sources = [
                source for source in by_step.get(each.name, ()) if source.archive.task_index in indexes
            ]
        chosen.append((each, [it for it in sources if wanted >> it.archive.task_index & 1]))
    away: dict[str, str] = {}
    for key, by_kind in (("outputs", chosen), ("failed", failed)):
        if only_list:
            places = (
                (place_of(it.archive, each.count, has_failed=key == "failed"), it.archive.number)
                for each, some in by_kind
                for it in some
            )
            while page := dict(islice(places, LISTED_AT_ONCE)):
                await session.send({"outputs": {}, key: page})
            continue
        for each, sources in by_kind:
            for batch in batches(sources):
                await _Transfer(session, state, cluster, each, away, key == "failed").send(batch)
    return result | lacking if only_list else result


async def _of_failed(
    session: Session, view: JobView, steps: Sequence[tuple[Step, range]], had: Mapping[str, int]
) -> list[tuple[Step, list[Source]]]:
    """Return what the tasks left that have ended without success, but for what the caller has."""
    found = []
    for step, indexes in steps:
        progress = view.progress(step.name)
        ended = index_sets.unpacked(progress.failed) | index_sets.unpacked(progress.cancelled)
        if ended and progress.highest_attempt:
            left = await step_outputs(
                session.journal, view.cluster, view.id, step.name, indexes, of_failed=True
            )
            wanted = ((it, ended & ~had.get(place_of(it.archive, 1, has_failed=True), 0)) for it in left)
            found.append((step, [it for it, tasks in wanted if tasks >> it.archive.task_index & 1]))
    return found


def _lacking(view: JobView, steps: Sequence[tuple[Step, range]]) -> Json:
    """Count the tasks that have not succeeded, other than handlers of a failure that did not happen."""
    unfinished, not_kept = 0, ""
    for step, indexes in steps:
        progress, selection = view.progress(step.name), index_sets.below(len(indexes)) << indexes.start
        done = index_sets.unpacked(progress.succeeded)
        if step.when is When.FAILURE or view.state is JobState.SUCCEEDED:
            done |= index_sets.unpacked(progress.skipped)
        unfinished += (selection & ~done).bit_count()
        if progress.not_kept and not not_kept:
            not_kept = f"step {step.name} used a private directory, and {progress.not_kept}"
    left_out = ((step.name, view.progress(step.name).left_out) for step, _ in steps)
    first = dict(islice(((name, names) for name, names in left_out if names), LEFT_OUT_MAX))
    return {"unfinished": unfinished, "not_kept": not_kept, "left_out": first}


@dataclass
class _Transfer:
    """Of one batch."""

    session: Session
    state: ClusterState
    cluster: str
    step: Step
    away: dict[str, str]
    """Why instances did not answer. They are not asked again."""
    has_failed: bool = False
    _sent: set[Source] = field(default_factory=set)

    async def send(self, batch: Sequence[Source]) -> None:
        owner = self._registered(batch[0].instance)
        keepers = {copy: self._keepers(batch[0], copy) for copy in dict.fromkeys(it.copy for it in batch)}
        copies = map(self._registered, dict.fromkeys(chain(*keepers.values())))
        holders = filter(None, (owner, *copies, *self._stand_ins(batch[0].instance)))
        for instance in sorted(holders, key=lambda it: not it.connected):
            pending = [each for each in batch if each not in self._sent]
            if pending and instance.id not in self.away:
                access, address = self.session.agent_access(), instance.record.logs
                try:
                    await download(access, instance.id, address, self.cluster, pending, self._pass_on)
                except AgentAway as error:
                    self.away[instance.id] = str(error)
        why = "no longer has it, or it is damaged" if owner else "was deregistered"
        gone = f"instance {batch[0].instance} {why}"
        for source in (each for each in batch if each not in self._sent):
            unreachable = next(filter(None, map(self.away.get, (source.instance, *keepers[source.copy]))), "")
            place = self._place(source)
            await self.session.send({"place": place, "trouble": unreachable or gone, "lost": not unreachable})

    def _place(self, source: Source) -> str:
        return place_of(source.archive, self.step.count, has_failed=self.has_failed)

    def _keepers(self, source: Source, copy: str) -> list[str]:
        """Return the instances that took the copies of its step which went to ``copy``, or came later."""
        name = results_name(source.archive.step, source.instance, copy)
        results = results_of(self.state, self.cluster, source.archive.job, name)
        return [it for it in (copy, *(results.homes if results else ())) if it and it != source.instance]

    def _registered(self, instance: str) -> InstanceView | None:
        view = self.state.instance(self.cluster, instance)
        return None if view is None or view.status is InstanceStatus.INACTIVE else view

    def _stand_ins(self, owner: str) -> list[InstanceView]:
        others = (it for it in self.state.instances(self.cluster) if it.id != owner and it.connected)
        sharing = (
            it for it in others if it.record.attribute(JOB_DIRECTORIES.attribute) == SHARED_DIRECTORIES
        )
        return [it for it in sharing if it.id not in self.away][:STAND_INS_MAX]

    async def _pass_on(self, source: Source, offset: int, piece: bytes) -> None:
        about = {"place": self._place(source), "size": source.size}
        about["attempt"] = source.archive.number
        if is_array_of_one(self.step):
            about["is_array"] = True
        for start in range(0, len(piece), PART_BYTES):
            data = base64.b64encode(piece[start : start + PART_BYTES]).decode()
            await self.session.send({**about, "offset": offset + start, "data": data})
        if offset + len(piece) == source.size:
            self._sent.add(source)
