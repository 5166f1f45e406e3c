"""Raises a built-in alarm for each problem that lasts (``cluster.status.workloads``), and clears it after."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from math import inf

import trio

from cluster.autoscaling import alarms, built_in
from cluster.controller import Context, Key, Result
from cluster.controller.runtime import Shelled, Surroundings
from cluster.keys import Kind
from cluster.state import ClusterState
from cluster.status import backups, workloads
from cluster.status.workloads import Problem
from journal.errors import JournalError
from journal.offers import Offer
from journal.status import NodeStatus

KEY = ("problems",)
LOOK_S, ASK_TIMEOUT_S = 15.0, 3.0
PAUSE_S, BACK_FOR_S = 3.0, 45.0
CLEAR_AFTER_S = 20.0
"""Longer than ``LOOK_S``: a copy whose look is older must not clear what another has just raised."""
RAISED_MAX, MORE = 25, "more"
"""Of one kind. When a zone fails, one further alarm counts the rest, or they would flood journal and chat.
Outages are counted apart, so that lesser problems cannot hide them."""


class HealthAlarms(Shelled):
    """It has one key. Each alarm is a part. What ``kinds`` leaves out is seen within ``LOOK_S``."""

    name = "health-alarms"
    kinds = (Kind.ALIVE, Kind.ROLLOUT, Kind.STATUS, *built_in.KINDS)

    def __init__(self) -> None:
        self._of_journal: list[Problem] = []
        self._timers = _Timers()

    async def shell(self, surroundings: Surroundings) -> None:
        while True:
            await trio.sleep(LOOK_S)
            answers = (await surroundings.journal.statuses(timeout_s=ASK_TIMEOUT_S)).values()
            statuses = [answer for answer in answers if isinstance(answer, NodeStatus)]
            verdicts = list(workloads.of_journal(statuses))
            self._of_journal = verdicts and verdicts + await _of_backups(surroundings, statuses)
            surroundings.wake(KEY)

    def keys(self, context: Context) -> Iterable[Key]:
        return [KEY]

    def reconcile(self, context: Context, key: Key) -> Result:
        state, clock = context.state, context.grace_clock
        verdicts = [
            problem
            for cluster in state.clusters
            for problem in workloads.of_cluster(state, cluster, context.now)
        ]
        verdicts += self._of_journal
        raised = set(built_in.raised(state))
        self._timers.begin_round(clock)
        reported, crowded_out = [], Counter[str]()
        counts = Counter((_kind_of(each), each.is_outage) for each in verdicts if _is_among(each, raised))
        for verdict in verdicts:
            is_raised, kind = _is_among(verdict, raised), _kind_of(verdict)
            is_due = self._timers.is_due(verdict, is_raised)
            if verdict.text and not is_raised and counts[kind, verdict.is_outage] >= RAISED_MAX:
                # A copy that has just started has nothing due, and must not end what another has raised.
                crowded_out[kind] += is_due or built_in.name_of(kind + MORE) in raised
            elif is_due:
                counts[kind, verdict.is_outage] += not is_raised
                reported.append(verdict)
        for kind in workloads.OF_CLUSTERS:
            text = f"{crowded_out[kind]} more {kind[:-1]} alarms are due than are raised"
            verdicts.append(verdict := Problem(kind + MORE, text if crowded_out[kind] else ""))
            if self._timers.is_due(verdict, _is_among(verdict, raised)):
                reported.append(verdict)
        parts: dict[str, Offer | Exception] = {
            subject: offer
            for subject, text, *_ in reported
            for offer in built_in.report(state, subject, text or "", context.now, _ended(state, subject))
        }
        subjects = [verdict.subject for verdict in verdicts]
        prefixes = *workloads.OF_CLUSTERS, *([workloads.OF_JOURNAL] if self._of_journal else ())
        gone = [
            offer
            for prefix in prefixes
            for offer in built_in.forget_others(state, prefix, subjects, context.now)
        ]
        next_at = self._timers.next_at
        return Result(gone, context.now + next_at - clock if next_at < inf else None, parts, PAUSE_S)


class _Timers:
    """Delays the beginning and the end of each alarm. Times are those of ``Context.grace_clock``."""

    def __init__(self) -> None:
        self._due: dict[tuple[str, bool], dict[float, float]] = {}
        """By subject and whether it is to be raised: when each patience that has applied runs out."""
        self._last_seen: dict[str, float] = {}
        """When the problem of each machine was. One that is back for a moment keeps its timer."""

    def begin_round(self, now: float) -> None:
        """Timers that the round does not ask about are dropped."""
        self._now, self.next_at = now, inf
        self._earlier, self._due = self._due, {}
        self._last_seen = {name: at for name, at in self._last_seen.items() if now < at + BACK_FOR_S}

    def is_due(self, problem: Problem, is_raised: bool) -> bool:
        """Say whether its alarm is to be raised, updated or cleared now."""
        subject, text, patience_s, _ = problem
        if text and subject.startswith("machine/"):
            self._last_seen[subject] = self._now
        elif subject in self._last_seen and (subject, True) in self._earlier:
            self._due[subject, True] = self._earlier[subject, True]
        if text is None or bool(text) == is_raised:
            return bool(text)
        change, wait_s = (subject, bool(text)), patience_s if text else CLEAR_AFTER_S
        # A problem that gets worse keeps its longer timer; one that eases loses the shorter.
        longer = {kept_s: at for kept_s, at in self._earlier.get(change, {}).items() if kept_s >= wait_s}
        self._due[change] = {wait_s: self._now + wait_s} | longer
        if self._now < (due_at := min(self._due[change].values())):
            self.next_at = min(self.next_at, due_at)
        return self._now >= due_at


async def _of_backups(surroundings: Surroundings, statuses: list[NodeStatus]) -> list[Problem]:
    newest = max(statuses, key=lambda status: status.applied)
    with trio.move_on_after(ASK_TIMEOUT_S), suppress(JournalError):
        return await backups.backup_problems(surroundings.journal, newest, surroundings.wall())
    return [Problem(backups.COPY_ALARM, None), Problem(backups.KEY_ALARM, None)]


def _kind_of(problem: Problem) -> str:
    return problem.subject[: problem.subject.index("/") + 1]


def _is_among(problem: Problem, names: set[str]) -> bool:
    return built_in.name_of(problem.subject) in names


def _ended(state: ClusterState, subject: str) -> str:
    """An alarm's name may have only an instance's id, so its end repeats the problem."""
    view = alarms.find_any(state, built_in.name_of(subject))
    problem = view.alarm.description if view else ""
    return f"Resolved: {problem}" if problem else built_in.RESOLVED
