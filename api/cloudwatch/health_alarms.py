"""Raises a built-in alarm for each problem that lasts (``cluster.status.problems``), and clears it after."""

from __future__ import annotations

from collections.abc import Iterable
from math import inf

import trio

from cluster.autoscaling import alarms, built_in
from cluster.controller import Context, Key, Result
from cluster.controller.runtime import Shelled, Surroundings
from cluster.keys import Kind
from cluster.state import ClusterState
from cluster.status import problems
from cluster.status.problems import Problem
from journal.offers import Offer
from journal.status import NodeStatus

KEY = ("problems",)
LOOK_S, ASK_TIMEOUT_S = 15.0, 3.0
PAUSE_S, BACK_FOR_S = 3.0, 45.0
CLEAR_AFTER_S = 20.0
"""Longer than ``LOOK_S``: a copy whose look is older must not clear what another has just raised."""


class HealthAlarms(Shelled):
    """It has one key. Each alarm is a part. What ``kinds`` leaves out is seen within ``LOOK_S``."""

    name = "health-alarms"
    kinds = (Kind.ALIVE, Kind.ROLLOUT, Kind.STATUS, *built_in.KINDS)

    def __init__(self) -> None:
        self._of_journal: list[Problem] = []
        self._due: dict[tuple[str, bool], dict[float, float]] = {}
        """By subject and whether it is to be raised: when each patience that has applied runs out."""
        self._last_seen: dict[str, float] = {}
        """When the problem of each machine was. One that is back for a moment keeps its timer."""

    async def shell(self, surroundings: Surroundings) -> None:
        while True:
            await trio.sleep(LOOK_S)
            answers = (await surroundings.journal.statuses(timeout_s=ASK_TIMEOUT_S)).values()
            statuses = [answer for answer in answers if isinstance(answer, NodeStatus)]
            self._of_journal = list(problems.of_journal(statuses))
            surroundings.wake(KEY)

    def keys(self, context: Context) -> Iterable[Key]:
        return [KEY]

    def reconcile(self, context: Context, key: Key) -> Result:
        state, clock, next_at = context.state, context.grace_clock, inf
        verdicts = [
            problem
            for cluster in state.clusters
            for problem in problems.of_cluster(state, cluster, context.now)
        ]
        verdicts += self._of_journal
        raised, earlier, self._due = set(built_in.raised(state)), self._due, {}
        self._last_seen = {name: at for name, at in self._last_seen.items() if clock < at + BACK_FOR_S}
        parts: dict[str, Offer | Exception] = {}
        for subject, text, patience_s in verdicts:
            is_raised = built_in.name_of(subject) in raised
            if text and subject.startswith("machine/"):
                self._last_seen[subject] = clock
            elif subject in self._last_seen and (subject, True) in earlier:
                self._due[subject, True] = earlier[subject, True]
            if text is None or not (text or is_raised):
                continue
            if bool(text) != is_raised:
                change, wait_s = (subject, bool(text)), patience_s if text else CLEAR_AFTER_S
                # A problem that gets worse keeps its longer timer; one that eases loses the shorter.
                longer = {kept_s: at for kept_s, at in earlier.get(change, {}).items() if kept_s >= wait_s}
                self._due[change] = {wait_s: clock + wait_s} | longer
                if clock < (due_at := min(self._due[change].values())):
                    next_at = min(next_at, due_at)
                    continue
            for offer in built_in.report(state, subject, text, context.now, _ended(state, subject)):
                parts[subject] = offer
        subjects = [verdict.subject for verdict in verdicts]
        prefixes = *problems.OF_CLUSTERS, *([problems.OF_JOURNAL] if self._of_journal else ())
        gone = [
            offer
            for prefix in prefixes
            for offer in built_in.forget_others(state, prefix, subjects, context.now)
        ]
        return Result(gone, context.now + next_at - clock if next_at < inf else None, parts, PAUSE_S)


def _ended(state: ClusterState, subject: str) -> str:
    """An alarm's name may have only an instance's id, so its end repeats the problem."""
    view = alarms.find_any(state, built_in.name_of(subject))
    problem = view.alarm.description if view else ""
    return f"Resolved: {problem}" if problem else built_in.RESOLVED
