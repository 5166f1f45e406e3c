"""Classifies the outcome of an attempt, and decides on a retry. PURE.

Why the scheduler stopped a task is kept in that task's stop code and reason. People who stop a task can give
any reason, but not these codes.
"""

from collections.abc import Sequence
from dataclasses import replace

from cluster import keys
from cluster.kinds import NAME
from cluster.records import ContainerStatus, StopCode, TaskDefinition, TaskStatus
from cluster.records.jobs import ATTEMPT_NUMBERS, Attempt, Outcome, RetryRule, Step
from cluster.records.tasks import INTERRUPTED, SYNOD_STOPPED, VANISHED
from journal.util.backoff import doubled_s

LOSSES_MAX = 10
"""A task whose attempts were lost this often fails: it may be what brings machines down."""
AVOIDED_MAX = 3
"""Instances that one task avoids. If that many could not start it, the fault is its own."""
RETRY_DELAY_S_MAX = 300.0
REASON_CHARACTERS_MAX = 500

STOPS = {
    Outcome.PREEMPTED: (StopCode.TERMINATION_NOTICE, "Preempted"),
    Outcome.LOST: (StopCode.TERMINATION_NOTICE, "Given up"),
    Outcome.TIMED_OUT: (StopCode.SERVICE_SCHEDULER_INITIATED, "Timed out"),
    Outcome.ABORTED: (StopCode.SERVICE_SCHEDULER_INITIATED, "Stopped with its gang"),
    Outcome.CANCELLED: (StopCode.USER_INITIATED, ""),
}
"""The stop code, and how the reason begins."""
FAILURES = (Outcome.FAILED, Outcome.TIMED_OUT)
OUT_OF_MEMORY = "OutOfMemoryError"
_ENDED_BY_SIGNAL = (137, 143)


def ended(
    attempt: Attempt, status: TaskStatus, definition: TaskDefinition | None, now: float, *, has_other: bool
) -> Attempt:
    """Return an attempt whose task has stopped. ``has_other``: another instance could try to start it."""
    containers = _essential(status, definition)
    main = containers[0] if containers else None
    return replace(
        attempt,
        outcome=_outcome(status, containers, has_other and len(attempt.avoid) < AVOIDED_MAX - 1),
        started_at=status.started_at,
        ended_at=status.stopped_at or now,
        exit_code=main.exit_code if main else None,
        reason=((main.reason if main else "") or "")[:REASON_CHARACTERS_MAX],
        stopped_reason=(status.stopped_reason or "")[:REASON_CHARACTERS_MAX],
        output_bytes=status.output_bytes or 0,
        output_copy=status.output_copy if NAME.fullmatch(status.output_copy) else "",
        checkpoint_bytes=status.checkpoint_bytes or 0,
        cpu_s=status.cpu_s,
        peak_memory_bytes=status.peak_memory_bytes,
    )


def lost(attempt: Attempt, why: str, now: float) -> Attempt:
    return replace(attempt, outcome=Outcome.LOST, ended_at=now, stopped_reason=why)


def may_be_lost(attempt: Attempt) -> bool:
    """Say whether another attempt would follow if this one were lost."""
    return attempt.losses + 1 < LOSSES_MAX and attempt.number + 1 < ATTEMPT_NUMBERS


def _essential(status: TaskStatus, definition: TaskDefinition | None) -> list[ContainerStatus]:
    """Return the essential containers. The first of the definition does the task's work."""
    if definition is None or len(status.containers) == 1:
        return list(status.containers)
    by_name = {each.name: each for each in status.containers}
    return [
        by_name[it.name] for it in definition.container_definitions if it.essential and it.name in by_name
    ]


def _outcome(status: TaskStatus, containers: Sequence[ContainerStatus], may_move: bool) -> Outcome:
    if status.was_interrupted:
        return Outcome.LOST
    if status.stop_code is StopCode.TASK_FAILED_TO_START:
        was_interrupted = (status.stopped_reason or "").startswith(INTERRUPTED)
        return Outcome.LOST if may_move or status.lost_inputs or was_interrupted else Outcome.FAILED
    if status.stop_code in (StopCode.ESSENTIAL_CONTAINER_EXITED, None):
        if not containers or containers[0].exit_code is None:  # such as after a reboot
            return Outcome.LOST
        main, *others = containers
        if main.exit_code == 0 and any((it.reason or "").startswith(VANISHED) for it in others):
            return Outcome.LOST
        is_clean = not any(it.reason or it.exit_code not in (0, *_ENDED_BY_SIGNAL) for it in others)
        return Outcome.SUCCEEDED if main.exit_code == 0 and not main.reason and is_clean else Outcome.FAILED
    return asked(status.stop_code, status.stopped_reason)


def asked(code: StopCode | None, reason: str | None) -> Outcome:
    """Return the outcome of a task that did not end by itself."""
    found = (it for it, stop in STOPS.items() if stop[0] is code and (reason or "").startswith(stop[1]))
    return next(found, Outcome.LOST)


def following(
    job_id: str, step: Step, group: Sequence[Attempt], now: float, memory: int = 0
) -> list[Attempt]:
    """Return the next attempt of each of these ended ones: of one task, or of a gang. None if it is over.

    ``memory``: what each of them had, in MiB.
    """
    outcomes, first = {each.outcome for each in group}, group[0]
    failed = [each for each in group if each.outcome in FAILURES]
    if outcomes == {Outcome.SUCCEEDED} or Outcome.CANCELLED in outcomes:
        return []
    # However often an operator stops Synod, that says nothing of the task or of its machine.
    lost = [each for each in group if each.outcome is Outcome.LOST and each.stopped_reason != SYNOD_STOPPED]
    failures, losses = first.failures + bool(failed), first.losses + bool(lost)
    if failed and (failures >= step.attempts or not all(_is_retried(step, each) for each in failed)):
        return []
    if losses >= LOSSES_MAX or max(each.number for each in group) + 1 >= ATTEMPT_NUMBERS:
        return []
    blamed = [each.instance for each in group if each in failed or each in lost]
    delay_s = doubled_s(step.retry_delay_s, failures - 1, max(RETRY_DELAY_S_MAX, step.retry_delay_s))
    was_short = any(each.reason.startswith(OUT_OF_MEMORY) for each in failed)
    more = min(2 * memory, step.max_memory or 0) if was_short else 0
    return [
        Attempt(
            step=each.step,
            index=each.index,
            number=each.number + 1,
            task=keys.attempt_task(job_id, each.step, each.index, each.number + 1),
            failures=failures,
            losses=losses,
            memory=more if more > memory else first.memory,
            preemptions=first.preemptions + (Outcome.PREEMPTED in outcomes),
            avoid=tuple(dict.fromkeys((*first.avoid, *blamed)))[-AVOIDED_MAX:],
            ready_at=now + delay_s if failed else now,
        )
        for each in group
    ]


def _is_retried(step: Step, attempt: Attempt) -> bool:
    return next((rule.retry for rule in step.retry_rules if _fits(rule, attempt)), True)


def _fits(rule: RetryRule, attempt: Attempt) -> bool:
    pairs = (
        (rule.exit_code, "" if attempt.exit_code is None else str(attempt.exit_code)),
        (rule.reason, attempt.reason),
        (rule.stopped_reason, attempt.stopped_reason),
    )
    return rule.outcome in (None, attempt.outcome) and all(
        text.startswith(pattern[:-1]) if pattern.endswith("*") else pattern in ("", text)
        for pattern, text in pairs
    )


def described(attempt: Attempt, count: int) -> str:
    """Return why an attempt did not succeed, for people. ``count``: tasks of its step."""
    if attempt.outcome is Outcome.FAILED and attempt.exit_code is not None:
        why = f"exit code {attempt.exit_code}" + (f" ({attempt.reason})" if attempt.reason else "")
    elif attempt.outcome is Outcome.LOST and attempt.losses + 1 >= LOSSES_MAX:
        why = f"{LOSSES_MAX} attempts were lost; the last: {attempt.stopped_reason}"
    else:
        why = attempt.stopped_reason or attempt.reason or str(attempt.outcome)
    return f"task {attempt.index}: {why}" if count > 1 else why
