"""Collects and serves what containers write (``agent.logs``)."""

from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Self

import trio

from agent.decide.model import ContainerState, LocalTask
from agent.features import Context, Feature
from agent.features.store import Store
from agent.logs.engine import of_engine
from agent.logs.handover import Handover
from agent.logs.intake import Intake
from agent.logs.keeper import RULES_S, LogKeeper
from agent.logs.kept import Kept
from agent.logs.lines import Lines, Wanted
from agent.logs.packing import parcel_of
from agent.logs.preface import with_preface
from agent.logs.rules import read_rules
from agent.logs.serve import PATHS, answering
from agent.repeat import repeat
from agent.runtimes import store_limits
from agent.serve.listener import Route
from agent.store.job_logs import OF_JOBS_PART, JobLogs, Origin
from cluster import keys
from cluster.records.logs import GroupRules, group_of
from journal.errors import JournalError

KEEP_TRIES = 5
JOBS_S, JOBS_A_READ = 600.0, 500
"""How often it looks which jobs are gone."""


class Logs(Feature):
    def __init__(self, context: Context, keeper: LogKeeper) -> None:
        super().__init__(context)
        self._keeper = keeper
        bytes_max = store_limits(context.options).nominal_bytes // OF_JOBS_PART
        self._of_jobs = JobLogs(context.folder.path, bytes_max, context.feature(Store).keeper.blobs)
        handover = Handover(
            keeper=keeper,
            read=self._read,
            of_jobs=self._of_jobs,
            with_job=self._with_job,
            read_rules=partial(read_rules, context.journal),
            others=answering(self._read, keeper.kept),
            cluster=context.agent.cluster,
            instance=context.agent.instance,
            is_secure=context.access is not None,
            keeps_logs=context.options.kept_logs_bytes_max != 0,
        )
        self._intake = Intake(
            parts=keeper.parts,
            others=handover.respond,
            instance=handover.instance,
            is_secure=handover.is_secure,
            keeps_logs=handover.keeps_logs,
            status=lambda: context.agent.presence.status,
        )

    @classmethod
    async def open(cls, context: Context) -> Self:
        options, agent, folder = context.options, context.agent, context.folder.path
        limits = store_limits(options)
        context.watched.unsafe.extend(limits.unsafe())
        source = None if context.engine is None else with_preface(folder, of_engine(context.engine))
        states, adopted, log = agent.machine.containers, agent.machine.adopted, context.log
        create = partial(LogKeeper, folder, source, lambda: agent.local, states, limits, adopted, log=log)
        keeper = await trio.to_thread.run_sync(partial(create, wall=context.watched.clock.earliest))
        await context.nursery.start(keeper.run, partial(_rules, context))  # reads and removals need it
        return cls(context, keeper)

    async def run(self) -> None:
        failed = partial(self.context.log.warning, "logs.not_pruned")
        self.context.nursery.start_soon(repeat, self._forget_jobs, JOBS_S, (JournalError, OSError), failed)
        self.context.nursery.start_soon(repeat, self._warn_if_full, RULES_S, OSError, failed)
        try:
            await self._intake.run(self.context.journal, self.context.log)
        finally:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(self._of_jobs.close)

    async def _warn_if_full(self) -> None:
        warning = await trio.to_thread.run_sync(self._keeper.warning)
        self.context.agent.presence.set_warning(warning, source="logs", lacks_room=bool(warning))

    async def _forget_jobs(self) -> None:
        """A job that has run has a status, which is much smaller than the job."""
        await self.context.agent.presence.has_connected.wait()  # until then another journal may answer
        for cluster in await trio.to_thread.run_sync(self._of_jobs.clusters):
            await self._forget_jobs_of(cluster)

    async def _forget_jobs_of(self, cluster: str) -> None:
        jobs, gone = await trio.to_thread.run_sync(self._of_jobs.jobs, cluster), list[str]()
        for start in range(0, len(jobs), JOBS_A_READ):
            page = jobs[start : start + JOBS_A_READ]
            wanted = [keys.job_status(cluster or self.context.agent.cluster, job) for job in page]
            records = (await self.context.journal.get_many(wanted)).records
            gone += (job for job, record in zip(page, records, strict=True) if record is None)
        await trio.to_thread.run_sync(self._of_jobs.drop, gone, cluster)

    def routes(self) -> Mapping[str, Route]:
        return dict.fromkeys(PATHS, Route(self._intake.respond))

    async def before_removal(self, local: LocalTask) -> None:
        if local.task.job is not None and self.context.options.kept_logs_bytes_max != 0:
            for tries in range(1, KEEP_TRIES + 1):  # each read collects more of a large log of Docker's
                try:
                    await self._keep(local, local.task.job.job)
                    break
                except OSError as error:
                    if tries == KEEP_TRIES:  # the task's own files may be what fills the disk
                        self.context.log.warning("logs.not_kept", task=local.id, reason=str(error))
        await self._keeper.leave(local)

    def _states(self, local: LocalTask) -> list[ContainerState | None]:
        return [self.context.agent.machine.containers.get((local.id, each.name)) for each in local.containers]

    def _has_failed(self, local: LocalTask) -> bool:
        return any(state is None or state.exit_code != 0 or state.reason for state in self._states(local))

    def _with_job(self, kept: Kept) -> Kept:
        local = None if kept.cluster or kept.group else self.context.agent.local.get(kept.task)
        if local is None or local.task.job is None:
            return kept
        return replace(kept, job=local.task.job.job, has_failed=self._has_failed(local))

    async def _keep(self, local: LocalTask, job: str) -> None:
        states, has_failed = self._states(local), self._has_failed(local)
        for container, state in zip(local.containers, states, strict=True):
            if state and state.started_at and not group_of(container):  # a group has its own retention
                parcel = await parcel_of(partial(self._keeper.read, local.id, container.name))
                ended_ms = round(1000 * (state.stopped_at or state.started_at))
                origin = Origin(local.id, container.name, job, local.task.team, has_failed, ended_ms)
                await trio.to_thread.run_sync(self._of_jobs.put, origin, parcel)

    def knows(self, task: str, name: str) -> bool:
        """Say whether a container is, or was, of a task here."""
        if (local := self.context.agent.local.get(task)) is None:
            return self._keeper.has(task, name)
        return any(container.name == name for container in local.definition.container_definitions)

    async def _read(self, task: str, container: str, wanted: Wanted) -> Lines | None:
        host = self.context.agent.host_of(task)
        if self.knows(task, container):
            # The task's removal may overtake the read, which then finds nothing, or a part.
            try:
                page = await self._keeper.read(host, container, wanted)
                if not self._keeper.has_dropped(host, container):
                    return page
            except OSError:
                if not self._keeper.has_dropped(host, container):
                    raise
        return await trio.to_thread.run_sync(self._of_jobs.read, task, container, wanted)


async def _rules(context: Context, groups: list[str]) -> Mapping[str, GroupRules]:
    await context.watched.clock.compared.wait()  # nothing expires by a clock that may be wrong
    return await read_rules(context.journal, groups)
