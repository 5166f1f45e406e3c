"""The planned changes to one job: its pending requests, and the single offer a round makes for it. PURE."""

from collections import Counter, deque
from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import cache, cached_property
from itertools import islice
from math import ceil
from typing import NamedTuple

from cluster import keys, offers
from cluster.batch.sharing import priority_of
from cluster.fit.demands import JOB_DIRECTORIES, JOB_FILES, RELAYS
from cluster.fit.feasible import Judge, Need
from cluster.offers.common import put_if
from cluster.query import QueryInvalid
from cluster.records import ContainerOverride, InstanceStatus, KeyValue, Task, TaskDefinition, TaskOverride
from cluster.records.bundles import FilesUse
from cluster.records.jobs import Attempt, JobState, JobStatus, Step, When
from cluster.records.tasks import TAKEN_IN, JobTask
from cluster.state import ClusterState, JobView
from cluster.syntax.index_sets import members
from journal.offers import Offer
from schedulers.job import avoid, relays, room
from schedulers.job.pending import (
    PendingRequest,
    Source,
    Unplaceable,
    definition_of,
    need_of_run,
    placed_by_pool,
    placing,
    task_of_run,
    with_memory,
)
from schedulers.job.progress import SETTLING_OPERATIONS, Progress
from schedulers.job.steps import StepDraft
from schedulers.losses import Absences
from schedulers.placement import Plan

JOB = "job/"
RETRYING_MAX = 1_000
"""While this many tasks of a step wait for a retry, no other one begins."""
_STARTING_OPERATIONS = 13
"""The most that starting one task takes."""
_HOLDING_OPERATIONS, _FOLLOWING_OPERATIONS = 4, 3
_ADDRESS_BYTES = 64


def is_regrouping(state: ClusterState, cluster: str, claimant: str) -> bool:
    """Say whether a claimant is a gang that was given up, and waits for its other tasks to stop."""
    job, _, step = claimant.removeprefix(JOB).partition("/")
    view = state.job(cluster, job) if claimant.startswith(JOB) else None
    attempts = [at.record for at in view.open.values() if at.record.step == step] if view else []
    return any((task := state.task(cluster, each.task)) and task.task.abandoned for each in attempts)


class _Leader(NamedTuple):
    """A task that this round has placed, and that could have followers."""

    task: str
    instance: str
    pool: str


class JobDraft(Source):
    def __init__(
        self,
        state: ClusterState,
        view: JobView,
        now: float,
        absences: Absences,
        inherited: int = 0,
    ) -> None:
        """``inherited``: the highest priority of the jobs that wait for it."""
        super().__init__()
        self._state, self._view, self._now = state, view, now
        self.progress = Progress(state, view, now, absences, self)
        self.condition = (
            (keys.job(view.cluster, view.id), view.desired.revision),
            (keys.job_status(view.cluster, view.id), view.observed.revision if view.observed else 0),
        )
        self._retries: dict[tuple[str, Need], deque[Attempt]] = {}
        self._unreachable: dict[tuple[str, Need], deque[Attempt]] = {}
        self._templates: dict[tuple[str, int | None], tuple[Task, TaskDefinition, int]] = {}
        self._leaders: dict[str, list[_Leader]] = {}
        self._started: Counter[str] = Counter()
        """Both by step."""
        may_start = self.progress.advance()
        self.priorities = self._priorities(inherited)
        for name, step in self.progress.steps.items():
            if may_start and step.ready and not step.has_ended:
                self.families.add(step.step.run.task_definition.partition(":")[0])
                try:
                    self.requests += self._requests(step)
                    self.requests += self._replacements(step)
                except (Unplaceable, QueryInvalid) as error:
                    self.problems[name] = str(error)
            if step.running and step.step.preemptible:
                self.preemptible[name] = self.priorities[name]
            self.attempts += [attempt.task for attempt in step.running.values()]
        self.has_begun = view.observed is not None
        self.is_held = view.job.held_at is not None

    def _priorities(self, inherited: int) -> dict[str, int]:
        """A step is as urgent as the most urgent one that waits for it."""
        steps = self.progress.steps
        found = {name: max(inherited, priority_of(self._view.job, it.step)) for name, it in steps.items()}
        for name, step in reversed(steps.items()):
            for each in step.step.after:
                if not each.job and not step.has_ended:
                    found[each.step] = max(found.get(each.step, 0), found[name])
        return found

    def _requests(self, draft: StepDraft) -> Iterator[PendingRequest]:
        """Yield a request for each need of its ready tasks; retries go first."""
        step, now = draft.step, self._now
        waiting = [it for index, it in sorted(draft.retrying.items()) if draft.ready >> index & 1]
        fresh = (draft.fresh & draft.ready).bit_count() if len(draft.retrying) < RETRYING_MAX else 0
        if not waiting and not fresh:
            return
        suspects = avoid.suspected(draft.record.suspects, self._state.instance_count(self._view.cluster), now)
        self.wake(min(suspects.values(), default=self.wake_at))

        @cache
        def need_of(own: tuple[str, ...], memory: int | None) -> Need:
            return self._avoiding(self._need(step, memory), step, [(*own, *suspects), own])

        counts: Counter[Need] = Counter()
        for attempt in waiting:
            is_patient = now < attempt.ready_at + avoid.AVOIDED_FOR_S
            if is_patient:
                self.wake(attempt.ready_at + avoid.AVOIDED_FOR_S * (now >= attempt.ready_at))
            if now >= attempt.ready_at:
                own = attempt.avoid if is_patient else avoid.shunned(draft.record.suspects, step, attempt)
                need = need_of(own, attempt.memory)
                self._retries.setdefault((step.name, need), deque()).append(attempt)
                counts[need] += 1
        if fresh:
            counts[need_of((), None)] += fresh
        left = max(0, step.parallel - draft.slots) if step.parallel else step.count
        since = max(draft.ready_since, draft.record.placed_at or 0.0)
        if not fresh:
            since = max(since, min(attempt.ready_at for attempt in waiting))
        for need, count in counts.items():
            if (count := min(count, left)) and (not step.gang or count == step.count):
                left -= count
                yield self._request(draft, need, count, since, may_borrow=step.preemptible and not step.gang)

    def _replacements(self, draft: StepDraft) -> Iterator[PendingRequest]:
        """Yield a request for each need of its unreachable tasks.

        A gang asks for all its tasks but those that can start again in the room that they give back.
        Leases end at different moments, so tasks whose grace still runs count as unreachable.
        """
        step, unreachable = draft.step, [it for it in draft.unreachable if draft.ready >> it.index & 1]
        unreachable += draft.in_grace if unreachable else ()
        needs = {
            (own, memory): self._avoiding(self._need(step, memory or None), step, [own])
            for own, memory in sorted({(it.avoid, it.memory or 0) for it in unreachable})
        }
        for attempt in unreachable:
            need = needs[attempt.avoid, attempt.memory or 0]
            self._unreachable.setdefault((step.name, need), deque()).append(attempt)
        for need in dict.fromkeys(needs.values()):
            attempts = self._unreachable[step.name, need]
            since = max(draft.record.placed_at or 0.0, min(it.unreachable_at or self._now for it in attempts))
            others = [each for each in draft.running.values() if each not in attempts] if step.gang else []
            tasks = (self._state.task(self._view.cluster, each.task) for each in others)
            running = [task.instance for task in tasks if task and not task.stopped]
            survivors = tuple(instance for instance in running if self._takes_back(need, instance))
            count = len(attempts) + len(others) - len(survivors)
            request = self._request(draft, need, count, since, replaces=True)
            request.survivors, request.finished = survivors, len(others) - len(running)
            yield request

    def _takes_back(self, need: Need, instance: str) -> bool:
        """Say whether a task could start again in the room that it gives back on an instance."""
        view, judge = self._state.instance(self._view.cluster, instance), Judge(self._state, need)
        return view is not None and view.status is InstanceStatus.ACTIVE and not judge.trouble(view)

    def _request(
        self,
        draft: StepDraft,
        need: Need,
        count: int,
        since: float,
        *,
        may_borrow: bool = False,
        replaces: bool = False,
    ) -> PendingRequest:
        step, job, running = draft.step, self._view.job, (it.task for it in draft.running.values())
        return PendingRequest(
            source=JOB + self._view.id,
            step=step.name,
            team=job.team,
            owner=job.owner,
            priority=self.priorities[step.name],
            rank=job.rank,
            submitted_at=job.submitted_at,
            waiting_since=min(since, self._now),
            need=need,
            strategy=step.run.placement_strategy,
            placed=placed_by_pool(self._state, self._view.cluster, need, running),
            count=count,
            gang=step.gang,
            may_borrow=may_borrow,
            replaces=replaces,
        )

    def _need(self, step: Step, memory: int | None) -> Need:
        need = need_of_run(
            with_memory(step.run, memory), definition_of(self._state, step.run), self._view.job.team
        )
        more = [JOB_DIRECTORIES] * step.directories + [JOB_FILES] * (step.files is FilesUse.ASKED)
        return replace(need, demands=(*need.demands, *more)) if more else need

    def _avoiding(self, need: Need, step: Step, choices: list[tuple[str, ...]]) -> Need:
        """Return the need with the first of these sets of instances that it can do without."""
        for avoided in filter(None, choices):
            if room.has_other(self._state, self._view.cluster, need, avoided, step.count if step.gang else 1):
                return replace(need, avoid=frozenset(avoided))
        return need

    def capacity(self, request: PendingRequest) -> int:
        operations, size = _STARTING_OPERATIONS, self._template(request.step)[2]
        if request.replaces:
            operations, size = operations + SETTLING_OPERATIONS, 2 * size
            operations += ceil(_HOLDING_OPERATIONS * len(request.survivors) / request.unit)
        fit = self.room_for(operations, size)
        return max(fit, request.unit) if not self.parts else fit

    def start(self, request: PendingRequest, plan: Plan, lender: str = "") -> None:
        view, now, draft = self._view, self._now, self.progress.steps[request.step]
        retries = self._retries.get((request.step, request.need), deque())
        if request.replaces:
            retries = deque(self._give_up(request, len(plan.placements)))
        attempts = [retries.popleft() for _ in range(min(len(retries), len(plan.placements)))]
        attempts += (fresh := self._fresh(draft, len(plan.placements) - len(attempts)))
        # After a restore, an agent may have entered the attempt's task already.
        found = filter(None, (self._state.task(view.cluster, it.task) for it in attempts))
        known = {task.id: task.instance for task in found if task.task.started_by == TAKEN_IN}
        new = {it: at for it, at in zip(attempts, plan.placements, strict=True) if it.task not in known}
        instances = {it: known.get(it.task) or new[it] for it in attempts}
        shared = self._of_gang(request, instances) if draft.step.gang else {}
        tasks = [(it.task, self._task(draft, it, lender, shared)) for it in new]
        pools = tuple(pool for it, pool in zip(attempts, plan.pools, strict=False) if it in new)
        rest = replace(plan, placements=tuple(new.values()), pools=pools)
        self.add(*placing(view.cluster, rest, tasks) if new else ())
        for attempt, instance in instances.items():
            draft.begun |= 1 << attempt.index
            self.add(self.progress.opening(replace(attempt, instance=instance, placed_at=now)))
        record, status = draft.record, self.progress.status
        highest = max(record.highest_attempt, *(each.number for each in attempts))
        draft.record = replace(
            record,
            highest_attempt=highest,
            placed_at=now,
            started_at=record.started_at or now,
            starved_at=None,
        )
        if status.state is JobState.WAITING:
            self.progress.status = replace(status, state=JobState.RUNNING, started_at=now)
        self.progress.did["start"] += len(attempts)
        self._started[request.step] += len(attempts)
        if not lender and relays.allows_relays(draft.step, self._template(request.step)[1], request, plan):
            of_pools = dict(zip(new, pools, strict=False))
            leaders = (_Leader(it.task, new[it], of_pools.get(it, "")) for it in fresh if it in new)
            self._leaders.setdefault(request.step, []).extend(leaders)

    def _fresh(self, draft: StepDraft, count: int) -> list[Attempt]:
        """Return the first attempts of a step's next tasks."""
        job, name = self._view.id, draft.step.name
        firsts = ((it, draft.first_attempt(it)) for it in islice(members(draft.fresh & draft.ready), count))
        return [
            Attempt(step=name, index=index, number=number, task=keys.attempt_task(job, name, index, number))
            for index, number in firsts
        ]

    def _place_followers(self, draft: StepDraft, leaders: list[_Leader]) -> None:
        """After all turns, so that only tasks follow for which there was no room."""
        cluster, name = self._view.cluster, draft.step.name
        waiting = (draft.fresh & draft.ready).bit_count()
        each = draft.pace.followers(waiting, draft.slots + self._started[name])
        if not each:
            return
        for leader in leaders:
            instance = self._state.instance(cluster, leader.instance)
            if instance is None or RELAYS not in instance.attributes:
                continue
            count = min(each, self.room_for(_FOLLOWING_OPERATIONS, self._template(name)[2]))
            for attempt in self._fresh(draft, count):
                if self._state.task(cluster, attempt.task):  # taken in after a restore
                    break
                task = self._task(draft, attempt, "", {}, leader.task)
                task = replace(task, capacity_provider_name=leader.pool) if leader.pool else task
                ahead = replace(attempt, instance=leader.instance, placed_at=self._now, is_ahead=True)
                key = keys.task(cluster, leader.instance, attempt.task)
                self.add(put_if(key, 0, task), self.progress.opening(ahead))
                draft.begun |= 1 << attempt.index
                if attempt.number > draft.record.highest_attempt:
                    draft.record = replace(draft.record, highest_attempt=attempt.number)
                self.progress.did["place ahead"] += 1

    def _of_gang(self, request: PendingRequest, instances: Mapping[Attempt, str]) -> dict[str, str]:
        """Return the variables by which the tasks of a gang find each other."""
        in_order = sorted(instances, key=lambda attempt: attempt.index)
        if request.need.networks:
            hosts = [attempt.task for attempt in in_order]
        else:
            views = (self._state.instance(self._view.cluster, instances[attempt]) for attempt in in_order)
            hosts = [view.record.reached_at or view.record.host if view else "" for view in views]
        return {"SYNOD_GANG_LEADER": hosts[0], "SYNOD_GANG_HOSTS": ",".join(hosts)}

    def give_up(self, request: PendingRequest) -> None:
        self._give_up(request, len(self._unreachable[request.step, request.need]) if request.gang else 1)

    def _give_up(self, request: PendingRequest, count: int) -> list[Attempt]:
        """Return the attempts that follow."""
        step, unreachable = (
            self.progress.steps[request.step],
            self._unreachable[request.step, request.need],
        )
        return [it for _ in range(count) if (it := self.progress.give_up(step, unreachable.popleft()))]

    def _template(self, name: str, memory: int | None = None) -> tuple[Task, TaskDefinition, int]:
        """Return what the tasks of a step have in common, their definition, and the most bytes of one."""
        if (name, memory) not in self._templates:
            view, step = self._view, self.progress.steps[name].step
            definition = definition_of(self._state, step.run)
            run = step.run if step.run.started_by else replace(step.run, started_by=JOB + view.id)
            task = task_of_run(with_memory(run, memory), definition, view.cluster, view.job.team, self._now)
            variables = 700 + sum(len(name) + len(value) + 30 for name, value in step.variables.items())
            variables += _ADDRESS_BYTES * (step.count + 2) * step.gang
            variables += 4 * max(map(len, step.values), default=0)
            variables += sum(len(f"{name}{it}".encode()) + 30 for name, it in view.job.environment.items())
            size = len(task.pack()) + variables * len(definition.container_definitions)
            size += sum(len(each.step) + 5 for each in step.after)
            self._templates[name, memory] = task, definition, size + 1_000
            self.spend(1)
        return self._templates[name, memory]

    @cached_property
    def _intermediate(self) -> set[str]:
        """The steps that others go on from. A clean-up or a failure's handler does not count."""
        steps = (step for step in self._view.job.steps if step.when is When.SUCCESS)
        return {each.step for step in steps for each in step.after if not each.job}

    def _task(
        self, draft: StepDraft, attempt: Attempt, lender: str, shared: Mapping[str, str], claim_of: str = ""
    ) -> Task:
        step, (task, definition, _) = draft.step, self._template(draft.step.name, attempt.memory)
        index, number = str(attempt.index), str(attempt.number)
        variables = {
            **{
                name: it.replace("{index}", index).replace("{attempt}", number)
                for name, it in step.variables.items()
            },
            **self._view.job.environment,
            **shared,
            "SYNOD_JOB": self._view.id,
            "SYNOD_STEP": step.name,
            "SYNOD_TASK_INDEX": index,
            "SYNOD_TASK_COUNT": str(step.count),
            "SYNOD_ATTEMPT": number,
        }
        if (value := step.value(attempt.index)) is not None:
            variables["SYNOD_TASK_VALUE"] = value
        added = tuple(KeyValue(name=name, value=value) for name, value in variables.items())
        overrides = task.overrides or TaskOverride()
        given = {each.name: each for each in overrides.container_overrides}
        containers = tuple(
            replace(given[it.name], environment=given[it.name].environment + added)
            if it.name in given
            else ContainerOverride(name=it.name, environment=added)
            for it in definition.container_definitions
        )
        inputs = [it for it in step.after if not it.job and self.progress.steps[it.step].record.outputs]
        link = JobTask(
            job=self._view.id,
            step=step.name,
            index=attempt.index,
            attempt=attempt.number,
            directories=step.directories,
            inputs=tuple(it.step for it in inputs if not it.each),
            paired_inputs=tuple(it.step for it in inputs if it.each),
            is_result=(step.directories and step.name not in self._intermediate) or None,
            script=(step.script or "") if step.directories else None,
            lender=lender,
            files=step.files if self._view.job.files else None,
            files_bytes=self._view.job.files.size if self._view.job.files and step.files else None,
            checkpoint_every_s=step.checkpoint_every_s,
            claim_of=claim_of,
        )
        return replace(task, overrides=replace(overrides, container_overrides=containers), job=link)

    def offer(self) -> Offer | None:
        while self._leaders:
            name, leaders = self._leaders.popitem()
            self._place_followers(self.progress.steps[name], leaders)
        view, status, records = self._view, self.progress.status, self.progress.records()
        stored = view.observed.record if view.observed else JobStatus()
        if (
            not self.parts
            and not records
            and (status.retries, status.state) == (stored.retries, stored.state)
        ):
            return None
        did = [f"{what} {number}" for what, number in self.progress.did.items()]
        did += [str(status.state)] * status.state.has_ended
        job, own = self.condition
        written = put_if(*own, status, "", job)
        return offers.together(
            written, *self.parts, *records, label=f"job {view.id}: {', '.join(did) or 'update'}"
        )
