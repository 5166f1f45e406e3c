"""Brings a job up to date with its tasks: outcomes, retries, stops, skipped steps, its end. PURE."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from math import inf

from cluster import keys
from cluster.fit.demands import JOB_DIRECTORIES, SHARED_DIRECTORIES
from cluster.keys import Kind
from cluster.offers.common import put_if
from cluster.offers.tasks import abandoning, stopping
from cluster.query import QueryInvalid
from cluster.records import DesiredStatus, StopCode, TaskStatus
from cluster.records.jobs import (
    PLAIN_STEPS_MAX,
    Attempt,
    Awaited,
    Dependency,
    JobData,
    JobState,
    JobStatus,
    Outcome,
    When,
)
from cluster.records.pools import MACHINE_ATTRIBUTE
from cluster.records.usage import Usage, by_month
from cluster.state import ClusterState, JobView, TaskView
from cluster.storage.bundles import KEEPS_FILES, results_name, results_of, with_result
from cluster.syntax.index_sets import below, lowest, unpacked
from journal.offers import Delete, Offer, Put
from schedulers.job import avoid, outcomes, relays, room
from schedulers.job.frontier import steps_to_decide
from schedulers.job.pending import Source, Unplaceable, definition_of, need_of_run
from schedulers.job.steps import Ended, StepDraft
from schedulers.losses import UNREACHABLE_S_MAX, Absences

GPU = "GPU"
SETTLING_OPERATIONS = 14
"""The most that the end of one attempt takes."""


class Progress:
    """Adds the offers for all that to ``into``. What does not fit is left for the next round."""

    def __init__(
        self, state: ClusterState, view: JobView, now: float, absences: Absences, into: Source
    ) -> None:
        self._state, self._view, self._now, self._absences, self._into = state, view, now, absences, into
        self.status = view.observed.record if view.observed else JobStatus()
        self.steps = {it.name: StepDraft(it, view.progress(it.name)) for it in steps_to_decide(view)}
        self.did: Counter[str] = Counter()
        self._data: dict[str, JobData] = {}
        self._results: dict[tuple[str, str, str], Attempt] = {}
        """The last of this round for each step and pair of machines."""
        self._failures = sum(step.failures for step in self.steps.values())
        for attempt in (at.record for at in view.open.values()):
            if (step := self.steps.get(attempt.step)) and attempt.index < step.step.count:
                (step.running if attempt.instance else step.retrying)[attempt.index] = attempt
                if not attempt.instance:
                    step.begun |= 1 << attempt.index

    def advance(self) -> bool:
        """Return whether tasks may be started in the same offer."""
        job = self._view.job
        if self.status.retries != job.retries:
            self._retry()
            return False
        for step in self.steps.values():  # all first: a lost input sets an earlier step back
            if step.running:
                self._watch(step)
        self._failures = sum(step.failures for step in self.steps.values())
        for step in self.steps.values():
            if not self._into.room_for(3):
                return False
            self._decide(step)
        if len(self.steps) == len(job.steps) and all(step.has_ended for step in self.steps.values()):
            self._end()
        return job.cancellation is None and job.held_at is None

    def _retry(self) -> None:
        """Set back what has not succeeded, and what ran because of that: its result is about to be stale."""
        job, redone = self._view.job, dict[str, int]()
        for name, step in self.steps.items():
            again = step.failed | step.cancelled | (0 if step.step.when is When.FAILURE else step.skipped)
            if job.retried:
                again &= unpacked(job.retried.get(name, ""))
            if again and step.step.sequential:
                again |= step.skipped & ~below(lowest(again))
            for each in step.step.after:
                if before := 0 if each.job else redone[each.step]:
                    again |= before if each.each else step.all
            redone[name] = step.all if again and step.step.gang else again
            if redone[name] & step.over:  # in a job that has not ended, what runs is left to finish
                step.set_back(redone[name] & step.over)
                reason = step.record.reason if step.failed | step.cancelled else ""
                step.record = replace(step.record, reason=reason, suspects=())
            step.record = replace(step.record, earlier_failures=step.failed.bit_count() or None)
        self.did["retry"] = 1
        changed = [name for name, step in self.steps.items() if step.progress() != step.stored]
        if len(changed) > PLAIN_STEPS_MAX:
            # Several offers, the last steps first: what is to be redone follows from the steps before.
            self.steps = {name: self.steps[name] for name in changed[-PLAIN_STEPS_MAX:]}
            return
        status = JobStatus(usage=self.status.usage) if self.status.state.has_ended else self.status
        self.status = replace(status, retries=job.retries)

    # -- attempts that run ----------------------------------------------------------------

    def _watch(self, step: StepDraft) -> None:
        seen = [(attempt, self._task(attempt)) for attempt in step.running.values()]
        if step.slots < len(seen):
            changed = self._follow_relays(step, seen)
            seen = [(attempt, task) for attempt, task in seen if attempt.task not in changed]
        for group in [seen] if step.step.gang else ([each] for each in seen):
            ends = [self._ending(step, *each) for each in group]
            if not self._has_room(len(group)):
                return
            if all(ends):
                self._settle(step, [it for it in ends if it], [task for _, task in group if task])
                continue
            is_broken = any(end and end.outcome is not Outcome.SUCCEEDED for end in ends)
            for (attempt, task), end in zip(group, ends, strict=True):
                if task is not None and end is None:
                    self._stop_if_due(step, attempt, task, is_broken)
                    if task.task.desired_status is DesiredStatus.RUNNING and not (
                        is_broken or task.task.claim_of
                    ):
                        self._note_reach(step, attempt)

    def _follow_relays(self, step: StepDraft, seen: Sequence[tuple[Attempt, TaskView | None]]) -> set[str]:
        """Take back what agents have handed back, and pass claims on. Return the tasks not to touch now."""
        cluster, changed = self._view.cluster, set[str]()
        for attempt, task in seen:
            if not attempt.is_ahead or self._state.is_set_aside(cluster, attempt.task):
                continue
            if task is None and self._absences.away_s(attempt.instance) != inf:  # else it may have run
                changed.add(attempt.task)
                if self._has_room():
                    del step.running[attempt.index]
                    step.begun &= ~(1 << attempt.index)
                    self._into.add(self._closing(attempt))
                    self.did["take back"] += 1
            holder = self._holder_to_relieve(attempt, task) if task else None
            if task and holder and holder.id not in changed and self._has_room():
                step.running[attempt.index] = placed = replace(attempt, is_ahead=None)
                self._into.add(relays.passing_claim(holder, task, self._now), self.opening(placed))
                changed |= {holder.id, task.id}
                self.did["pass claim"] += 1
        return changed

    def _holder_to_relieve(self, attempt: Attempt, task: TaskView) -> TaskView | None:
        """Return the task whose claim is due to a follower. Until it has passed, that one is not reported."""
        if task.status is None or task.stopped or task.task.abandoned:
            return None
        holder = self._state.task(self._view.cluster, task.task.claim_of)
        if holder is None or holder.stopped or holder.task.abandoned or holder.task.claim_of:
            return None
        left_s = (attempt.placed_at or 0.0) + relays.PASS_AFTER_S - self._now
        return holder if holder.is_to_stop or self._is_due(left_s) else None

    def _has_room(self, attempts: int = 1) -> bool:
        """Say whether the offer can take the end of so many attempts; otherwise wake up at once."""
        if not (has_room := bool(self._into.room_for(SETTLING_OPERATIONS * attempts))):
            self._into.wake(self._now)
        return has_room

    def _task(self, attempt: Attempt) -> TaskView | None:
        task = self._state.task(self._view.cluster, attempt.task)
        return task if task is not None and task.instance == attempt.instance else None

    def _ending(self, step: StepDraft, attempt: Attempt, task: TaskView | None) -> Attempt | None:
        """Return an attempt with its outcome; None if it goes on."""
        if self._state.is_set_aside(self._view.cluster, attempt.task):
            return None
        if task is None:
            return outcomes.lost(attempt, "The records of its task were deleted", self._now)
        if task.status is not None and task.stopped and not task.task.abandoned:
            found = self._state.definition(task.task.task_definition)
            has_other = task.status.stop_code is StopCode.TASK_FAILED_TO_START and self._fits(
                step, (*attempt.avoid, attempt.instance)
            )
            return outcomes.ended(
                attempt, task.status, found.record if found else None, self._now, has_other=has_other
            )
        if task.task.abandoned or self._is_overdue(step, attempt, task):
            return self._lost(attempt, task)
        return None

    def _lost(self, attempt: Attempt, task: TaskView) -> Attempt:
        started = replace(attempt, started_at=task.status.started_at if task.status else None)
        ended = outcomes.lost(started, _given_up(attempt.instance), self._now)
        return replace(ended, outcome=outcomes.asked(task.task.stop_code, task.task.stopped_reason))

    def _fits(self, step: StepDraft, avoided: Sequence[str]) -> bool:
        try:
            need = need_of_run(step.step.run, definition_of(self._state, step.step.run), self._view.job.team)
            return room.has_other(self._state, self._view.cluster, need, avoided)
        except Unplaceable, QueryInvalid:
            return False

    def _called_off(self, step: StepDraft) -> tuple[int, str]:
        """Return the tasks of a step that are to be cancelled while their job goes on, and why."""
        job = self._view.job
        if (most := step.step.stop_after_failures) and step.failures >= most:
            return step.all, f"Stopped after {_failures(most)} of its step"
        if (most := job.stop_after_failures) and self._failures >= most and step.step.when is When.SUCCESS:
            return step.all, f"Stopped after {_failures(most)} of its job"
        return unpacked(job.cancelled.get(step.step.name, "")), "Cancelled on request"

    def _stop_if_due(self, step: StepDraft, attempt: Attempt, task: TaskView, is_gang_broken: bool) -> None:
        cancellation, timeout_s = self._view.job.cancellation, step.step.timeout_s
        started_at = task.status.started_at if task.status else None
        called_off, why = self._called_off(step)
        if cancellation is not None and cancellation.stops_tasks:
            self._stop(task, Outcome.CANCELLED, cancellation.reason or "Its job was cancelled")
        elif called_off >> attempt.index & 1:
            self._stop(task, Outcome.CANCELLED, why)
        elif is_gang_broken:
            self._stop(task, Outcome.ABORTED, ": another of its tasks did not succeed")
        elif timeout_s is not None and started_at is not None:
            if self._now < started_at + timeout_s:
                self._into.wake(started_at + timeout_s)
            elif self._is_watched(attempt):  # otherwise it may have ended in time, unreported
                self._stop(task, Outcome.TIMED_OUT, f" after {timeout_s:g} s")

    def _stop(self, task: TaskView, outcome: Outcome, more: str) -> None:
        code, reason = outcomes.STOPS[outcome]
        if offer := stopping(task, code, (reason + more)[: outcomes.REASON_CHARACTERS_MAX], self._now):
            self._into.add(offer)
            self.did["stop"] += 1

    def _settle(self, step: StepDraft, group: Sequence[Attempt], tasks: Sequence[TaskView]) -> None:
        """Record the outcome of one attempt, or of those of a gang."""
        view, now = self._view, self._now
        self._into.spend(1)
        for task in tasks:
            if not task.stopped and not task.task.abandoned:
                self._abandon(task)
        self._count(group, tasks)
        is_success = all(each.outcome is Outcome.SUCCEEDED for each in group)
        for attempt in group:
            del step.running[attempt.index]
            if attempt.outcome is Outcome.SUCCEEDED and not is_success:  # its output must not count
                attempt = replace(attempt, outcome=Outcome.ABORTED, stopped_reason="Its gang did not succeed")
            key = keys.attempt(view.cluster, view.id, attempt.step, attempt.index, attempt.number)
            step.pace.note(attempt, now)
            ended = replace(attempt, is_ahead=None) if attempt.is_ahead else attempt
            self._into.add(put_if(key, 0, ended), self._closing(attempt))
            self.did[str(attempt.outcome).lower().replace("_", " ")] += 1
            self._note(step, attempt)
        indexes = sum(1 << each.index for each in group)
        step.begun |= indexes
        memory = max((task.task.memory for task in tasks), default=0)
        again = outcomes.following(view.id, step.step, self._but_for_cancellation(group), now, memory)
        if is_success:
            step.succeeded |= indexes
        elif again and view.job.cancellation is None and not self._called_off(step)[0] & indexes:
            for attempt in again:
                step.retrying[attempt.index] = attempt
                self._into.add(self.opening(attempt))
        else:
            gravest = (*outcomes.FAILURES, Outcome.CANCELLED, Outcome.LOST, Outcome.PREEMPTED)
            culprit = next((it for each in gravest for it in group if it.outcome is each), group[0])
            if again or culprit.outcome is Outcome.CANCELLED:
                step.cancelled |= indexes
            else:
                step.failed |= indexes
            step.blame(outcomes.described(culprit, step.step.count))

    def _count(self, group: Sequence[Attempt], tasks: Sequence[TaskView]) -> None:
        usage, by_id = dict(self.status.usage), {task.id: task.task for task in tasks}
        for attempt in group:
            if attempt.started_at is not None and (task := by_id.get(attempt.task)):
                reserved = {"cores": task.cpu / 1024, "gib": task.memory / 1024}
                gpus = (
                    min(task.resources.get(GPU, 0), self._gpus_of(attempt.instance)) if task.resources else 0
                )
                end, cpu_s = min(attempt.ended_at or self._now, self._now), attempt.cpu_s or 0
                for month, part in by_month(attempt.started_at, end, cpu_s=cpu_s, gpus=gpus, **reserved):
                    usage[month] = usage.get(month, Usage()) + part
        self.status = replace(self.status, usage=usage)

    def _gpus_of(self, instance: str) -> int:
        """A claim of all GPUs is a huge number."""
        view = self._state.instance(self._view.cluster, instance)
        return view.record.named.get(GPU, 0) if view else 0

    def _but_for_cancellation(self, group: Sequence[Attempt]) -> Sequence[Attempt]:
        """A gang that would have been retried is cancelled with its job, though one of its tasks failed."""
        if self._view.job.cancellation is None:
            return group
        return [
            replace(each, outcome=Outcome.ABORTED) if each.outcome is Outcome.CANCELLED else each
            for each in group
        ]

    def _note(self, step: StepDraft, attempt: Attempt) -> None:
        task = self._task(attempt)
        if task is not None and task.status is not None and task.status.lost_inputs:
            self._compute_again(step, attempt, task.status)
        elif attempt.outcome is not Outcome.SUCCEEDED or step.record.suspects:
            step.record = replace(step.record, suspects=avoid.noted(step.record.suspects, attempt, self._now))
        if attempt.outcome is Outcome.SUCCEEDED and attempt.output_bytes:
            step.record = replace(step.record, outputs=step.record.outputs + 1)
            if task is not None and task.task.job is not None and task.task.job.is_result:
                self._note_result(attempt)
        if attempt.outcome is Outcome.SUCCEEDED and task and task.status and task.status.not_kept:
            not_kept = step.record.not_kept or task.status.not_kept[: outcomes.REASON_CHARACTERS_MAX]
            step.record = replace(step.record, not_kept=not_kept)
        if task and task.status and task.status.left_out and not step.record.left_out:
            step.record = replace(
                step.record, left_out=task.status.left_out[: outcomes.REASON_CHARACTERS_MAX]
            )
        if attempt.output_bytes or attempt.checkpoint_bytes:
            self._note_data(attempt)

    def _note_result(self, attempt: Attempt) -> None:
        """Have a record say where it is, so that a lost copy is replaced."""
        instance = self._state.instance(self._view.cluster, attempt.instance)
        about = instance.attributes if instance else {}
        is_on_its_disk = KEEPS_FILES in about and about.get(JOB_DIRECTORIES.attribute) != SHARED_DIRECTORIES
        if attempt.output_copy or is_on_its_disk:
            place = attempt.step, attempt.instance, attempt.output_copy
            self._into.spend(place not in self._results)
            self._results[place] = attempt

    def _note_data(self, attempt: Attempt) -> None:
        """Keep a pool from giving up the machine."""
        cluster, job = self._view.cluster, self._view.id
        instance = self._state.instance(cluster, attempt.instance)
        if instance is None or MACHINE_ATTRIBUTE not in instance.attributes:
            return
        if instance.attributes.get(JOB_DIRECTORIES.attribute) == SHARED_DIRECTORIES:
            return
        stored = self._state.records(keys.Kind.JOB_DATA, cluster, job).get(instance.id)
        known = self._data.get(instance.id) or (stored.record if stored else None)
        data = JobData(has_output=attempt.outcome is Outcome.SUCCEEDED and attempt.output_bytes > 0)
        if known is None or data.has_output > known.has_output:
            self._data[instance.id] = data
            self._into.add(Offer((Put(keys.Kind.JOB_DATA.key(cluster, job, instance.id), data.pack()),)))

    def _compute_again(self, step: StepDraft, attempt: Attempt, status: TaskStatus) -> None:
        for name in {it.step for it in step.step.after if not it.job} & status.lost_inputs.keys():
            source = self.steps[name]
            gone = unpacked(status.lost_inputs[name]) & source.succeeded
            # An attempt that was placed before may speak of outputs that have been replaced since.
            if gone and (attempt.placed_at or 0.0) >= (source.record.recomputed_at or 0.0):
                source.set_back(source.all if source.step.gang else gone)
                source.record = replace(source.record, recomputed_at=self._now)
                self._into.spend(1)

    def opening(self, attempt: Attempt) -> Offer:
        key = keys.open_attempt(self._view.cluster, self._view.id, attempt.task)
        return Offer((Put(key, attempt.pack()),))

    def _closing(self, attempt: Attempt) -> Offer:
        return Offer((Delete(keys.open_attempt(self._view.cluster, self._view.id, attempt.task)),))

    # -- attempts on unreachable machines -------------------------------------------------

    def _is_overdue(self, step: StepDraft, attempt: Attempt, task: TaskView) -> bool:
        """Say whether to give an attempt up though nothing takes its place."""
        away_s = self._away_s(attempt)
        if away_s is None or away_s == inf:
            return away_s is not None
        if task.is_to_stop:  # there is no work to save
            return self._is_due(min(self._grace_s(step), self._absences.grace_s) - away_s)
        if task.task.claim_of:  # it has no room to trade for a replacement, so it goes with the claim
            holder = self._state.task(self._view.cluster, task.task.claim_of)
            is_alone = holder is None or holder.stopped or holder.task.abandoned
            return is_alone and self._is_due(self._grace_s(step) - away_s)
        return (
            attempt.unreachable_at is not None
            and self._is_due(self._grace_s(step) - away_s)
            and self._is_due(attempt.unreachable_at + UNREACHABLE_S_MAX - self._now)
        )

    def _note_reach(self, step: StepDraft, attempt: Attempt) -> None:
        """Keep ``unreachable_at`` true. It is a record so that pools and people see what waits for room."""
        if attempt.unreachable_at is None:
            away_s = self._away_s(attempt)
            if away_s is not None and self._is_due(self._grace_s(step) - away_s):
                self._into.add(self.opening(replace(attempt, unreachable_at=self._now)))
                self.did["unreachable"] += 1
            if step.step.gang and not self._is_watched(attempt):
                step.in_grace.append(attempt)
        elif self._is_watched(attempt):
            self._into.add(self.opening(replace(attempt, unreachable_at=None)))
            self.did["back"] += 1
        elif self._has_new_grace(step, attempt):
            pass
        elif outcomes.may_be_lost(attempt) and not self._called_off(step)[0] >> attempt.index & 1:
            step.unreachable.append(attempt)

    def give_up(self, step: StepDraft, attempt: Attempt) -> Attempt | None:
        """End an unreachable attempt; return the next. A gang has none until all its tasks have stopped."""
        task = self._task(attempt)
        assert task is not None
        if step.step.gang:
            self._abandon(task)
            self.did["give up"] += 1
            return None
        self._settle(step, [self._lost(attempt, task)], [task])
        return step.retrying[attempt.index]

    def _abandon(self, task: TaskView) -> None:
        self._into.add(abandoning(task, StopCode.TERMINATION_NOTICE, _given_up(task.instance), self._now))

    def _grace_s(self, step: StepDraft) -> float:
        return self._absences.grace_for(step.step.grace_s)

    def _away_s(self, attempt: Attempt) -> float | None:
        away_s = self._absences.away_s(attempt.instance)
        return away_s if away_s in (None, inf) or not self._is_watched(attempt) else None

    def _has_new_grace(self, step: StepDraft, attempt: Attempt) -> bool:
        """An unseen task gets one when its engine is back."""
        task, away_s = self._task(attempt), self._away_s(attempt)
        return bool(
            task and task.is_unseen and away_s is not None and not self._is_due(self._grace_s(step) - away_s)
        )

    def _is_watched(self, attempt: Attempt) -> bool:
        task = self._task(attempt)
        return task is not None and task.is_watched_by(self._state.instance(task.cluster, task.instance))

    def _is_due(self, left_s: float) -> bool:
        """Say whether no time is left; otherwise wake up then."""
        if (at := self._now + left_s) > self._now:
            self._into.wake(at)
        return at <= self._now

    # -- tasks that wait ------------------------------------------------------------------

    def _decide(self, step: StepDraft) -> None:
        job, not_after, before = self._view.job, step.step.run.not_after, step.over
        if step.has_ended:
            pass
        elif job.cancellation is not None:
            step.cancelled |= self._dropped(step, step.all)
        else:
            ends = [(each, self._dependency(step, each)) for each in step.step.after]
            if skipped := self._dropped(step, step.judge((end for _, end in ends), job.submitted_at)):
                step.skipped |= skipped
                step.blame(self._why_skipped(step, [it for it, end in ends if skipped & ~end.succeeded]))
            called_off, why = self._called_off(step)
            if cancelled := self._dropped(step, called_off):
                step.cancelled |= cancelled
                step.blame(why)
            if not_after is not None and self._now < not_after:
                self._into.wake(not_after)
            elif not_after is not None and step.fresh:
                step.cancelled |= step.fresh
                step.blame("there was no room for it in time")
            if step.step.max_wait_s is not None:
                self._limit_wait(step, step.step.max_wait_s)
        if step.skipped:
            step.excuse(self._dependency(step, each) for each in step.step.after)
        if step.over != before:
            self._into.spend(1)
        if step.has_ended and step.record.ended_at is None:
            step.record = replace(step.record, ended_at=self._now, suspects=(), starved_at=None)

    def _limit_wait(self, step: StepDraft, most_s: float) -> None:
        """Time does not count during a hold, a retry's delay, or while a task of the step runs."""
        retry_at = [it.ready_at for index, it in step.retrying.items() if step.ready >> index & 1]
        could_start = step.fresh & step.ready or any(at <= self._now for at in retry_at)
        since = None
        is_excused = step.running or self._view.job.held_at is not None
        if could_start and not is_excused and not (step.step.waits_if_it_fits and self._fits(step, ())):
            since = step.record.starved_at or self._now
            if self._is_due(since + most_s - self._now):
                step.cancelled |= self._dropped(step, step.ready)
                step.blame(f"there was no room for it within {most_s:g} s")
                since = since if step.retrying else None
        if since != step.record.starved_at:
            step.record = replace(step.record, starved_at=since)
            self._into.spend(1)

    def _dropped(self, step: StepDraft, indexes: int) -> int:
        """Return those of the tasks that wait, after closing their open attempts."""
        dropped = step.fresh & indexes
        for index in [index for index in step.retrying if indexes >> index & 1][: self._into.room_for(1)]:
            self._into.add(self._closing(step.retrying.pop(index)))
            dropped |= 1 << index
        return dropped

    def _dependency(self, step: StepDraft, dependency: Dependency) -> Ended:
        if not dependency.job:
            return self.steps[dependency.step].as_dependency(step, each=dependency.each)
        other = self._state.job(self._view.cluster, dependency.job)
        if other is not None and not dependency.step:
            return _of_whole_job(other.status, dependency.awaits, step.all)
        found = other.job.step(dependency.step) if other else None
        if other is None or found is None:
            is_unknown = keys.job(self._view.cluster, dependency.job) in self._state.invalid
            had_run = step.begun | step.rerun  # so the dependency was met before its job expired
            return Ended(
                0 if is_unknown else step.all, had_run if dependency.each else step.all * bool(had_run)
            )
        end = StepDraft(found, other.progress(found.name)).as_dependency(step, each=dependency.each)
        is_retried = other.observed is not None and other.observed.record.retries != other.job.retries
        return end._replace(over=end.succeeded) if is_retried else end

    def _why_skipped(self, step: StepDraft, unmet: Sequence[Dependency]) -> str:
        if step.step.when is When.FAILURE:
            return "nothing before it failed"
        if not unmet:
            return "an earlier task of it did not succeed"
        if not (other := unmet[0].job):
            return f"{unmet[0].step} did not succeed"
        if self._state.job(self._view.cluster, other) is None:
            return f"job {other} has expired or was deleted"
        return f"job {other} did not {'fail' if unmet[0].awaits is Awaited.FAILURE else 'succeed'}"

    def _end(self) -> None:
        cancellation, state, reason = self._view.job.cancellation, JobState.SUCCEEDED, ""
        # A failure first: it may be why others were cancelled.
        for name, step in sorted(self.steps.items(), key=lambda item: not item[1].failed):
            is_let_down = step.step.when is When.SUCCESS and any(each.job for each in step.step.after)
            if step.failed or step.cancelled or (step.skipped and is_let_down):
                state = JobState.FAILED
                reason = f"{name}: {step.record.reason}" if len(self.steps) > 1 else step.record.reason
                break
        if cancellation is not None and any(step.cancelled for step in self.steps.values()):
            state, reason = JobState.CANCELLED, cancellation.reason
        self.status = replace(self.status, state=state, ended_at=self._now, reason=reason)

    def records(self) -> list[Offer]:
        """Return the offers that write the steps that have changed, and where new results are."""
        view, changed = self._view, ((name, step, step.progress()) for name, step in self.steps.items())
        steps = [
            Offer((Put(Kind.STEP.key(view.cluster, view.id, name), progress.pack()),))
            for name, step, progress in changed
            if progress is not step.stored and progress != step.stored
        ]
        return steps + [self._with_result(results_name(*at), it) for at, it in self._results.items()]

    def _with_result(self, name: str, attempt: Attempt) -> Offer:
        view = self._view
        known = results_of(self._state, view.cluster, view.id, name)
        results = with_result(known, view.id, view.job.team, attempt)
        return Offer((Put(Kind.RESULTS.key(view.cluster, view.id, name), results.pack()),))


def _of_whole_job(status: JobStatus, awaits: Awaited | None, tasks: int) -> Ended:
    """Return for which of ``tasks`` a dependency on a job is decided, and for which it is met."""
    has_ended, has_succeeded = status.state.has_ended, status.state is JobState.SUCCEEDED
    is_met = {
        None: has_succeeded,
        Awaited.START: status.state is not JobState.WAITING,
        Awaited.END: has_ended,
        Awaited.FAILURE: has_ended and not has_succeeded,
    }[awaits]
    return Ended(tasks * (has_ended or is_met), tasks * is_met, status.ended_at or status.started_at or 0.0)


def _failures(count: int) -> str:
    return "a failure" if count == 1 else f"{count} failures"


def _given_up(instance: str) -> str:
    return f"{outcomes.STOPS[Outcome.LOST][1]}: instance {instance} is unreachable or was deregistered"
