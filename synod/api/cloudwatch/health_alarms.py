"""Raises a built-in alarm for each problem that lasts (``cluster.status.problems``), and clears it after."""

from collections import Counter
from collections.abc import Container, Iterable, Mapping
from contextlib import suppress
from itertools import chain
from math import inf

import trio

from cluster.alarms import built_in
from cluster.controller import Context, Key, Result
from cluster.controller.runtime import Shelled, Surroundings
from cluster.keys import Kind
from cluster.state import ClusterState
from cluster.status.backups import PREFIXES, of_recovery
from cluster.status.nodes import leader_among, of_nodes
from cluster.status.problems import Problem, ProblemType, Source, of_alarm
from cluster.status.volume_backups import of_volume_backups
from cluster.status.workloads import of_state
from journal.errors import JournalError
from journal.offers import Offer, prefix_range
from journal.status import NodeStatus

KEY = ("problems",)
LOOK_S, ASK_TIMEOUT_S = 15.0, 3.0
PAUSE_S, BACK_FOR_S = 3.0, 45.0
RAISED_MAX, LIMITED = 25, ("service", "machine", "schedule", "agent", "balancer", "process")
"""In each of these groups. When a zone fails, one further alarm counts the rest, or they would flood journal
and chat. Outages are counted apart, so that lesser problems cannot hide them."""


class HealthAlarms(Shelled):
    """It has one key. Each alarm is a part. What ``kinds`` leaves out is seen within ``LOOK_S``."""

    name = "health-alarms"
    kinds = (
        *(Kind.ALIVE, Kind.ROLLOUT, Kind.STATUS),
        *(Kind.BACKUP_PLAN, Kind.BACKUP_RUN, Kind.CERTIFICATE, *built_in.KINDS),
    )

    def __init__(self) -> None:
        self._polled: dict[Source, list[Problem]] = {}
        """The verdicts from each source beside the state that has answered at the last look."""
        self._timers = _Timers()

    async def shell(self, surroundings: Surroundings) -> None:
        while True:
            await trio.sleep(LOOK_S)
            self._polled = await _poll(surroundings)
            surroundings.wake(KEY)

    def keys(self, context: Context) -> Iterable[Key]:
        return [KEY]

    def reconcile(self, context: Context, key: Key) -> Result:
        state, now, clock = context.state, context.now, context.grace_clock
        raised = built_in.raised(state)
        verdicts = self._verdicts(state, raised, now)
        self._timers.begin_round(clock)
        reported, crowded_out = [], Counter[str]()
        counts = Counter(
            (_group_of(verdict.subject), verdict.is_outage)
            for verdict in verdicts
            if _is_among(verdict, raised)
        )
        for verdict in verdicts:
            is_raised, group = _is_among(verdict, raised), _group_of(verdict.subject)
            is_due = self._timers.is_due(verdict, is_raised)
            if (
                verdict.text
                and not is_raised
                and group in LIMITED
                and counts[group, verdict.is_outage] >= RAISED_MAX
            ):
                # A copy that has just started has nothing due, and must not end what another has raised.
                crowded_out[group] += is_due or _is_among(ProblemType.MORE.of(group, text=""), raised)
            elif is_due:
                counts[group, verdict.is_outage] += not is_raised
                reported.append(verdict)
        for group in LIMITED:
            text = f"{crowded_out[group]} more {group} alarms are due than are raised"
            verdicts.append(
                verdict := ProblemType.MORE.of(group, text=text if crowded_out[group] else "", patience_s=0)
            )
            if self._timers.is_due(verdict, _is_among(verdict, raised)):
                reported.append(verdict)
        parts: dict[str, Offer | Exception] = {
            verdict.subject: offer for verdict in reported for offer in _report(state, verdict, raised, now)
        }
        judged = (Source.STATE, Source.FLEET, *self._polled)
        groups = {_group_of(known.alarm) for known in ProblemType if known.alarm and known.source in judged}
        gone = built_in.forget_others(state, groups, (verdict.subject for verdict in verdicts), now)
        next_at = self._timers.next_at
        return Result(gone, now + next_at - clock if next_at < inf else None, parts, PAUSE_S)

    def _verdicts(self, state: ClusterState, raised: Mapping[str, str], now: float) -> list[Problem]:
        """Return one verdict for each alarm. A polled problem that is no longer reported has ended."""
        alarms = (of_alarm(name, "") for name in raised)
        ended = (alarm for alarm in alarms if alarm.type.source in self._polled)
        by_name: dict[str, Problem] = {}
        for verdict in chain(
            of_state(state, now), of_volume_backups(state, now), *self._polled.values(), ended
        ):
            if verdict.subject:
                by_name.setdefault(built_in.name_of(verdict.subject), verdict)
        return list(by_name.values())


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
        _, subject, text, patience_s, _ = problem
        if text and subject.startswith("machine/"):
            self._last_seen[subject] = self._now
        elif subject in self._last_seen and (subject, True) in self._earlier:
            self._due[subject, True] = self._earlier[subject, True]
        if text is None or bool(text) == is_raised:
            return bool(text)
        change, wait_s = (subject, bool(text)), patience_s if text else problem.type.clear_after_s
        # A problem that gets worse keeps its longer timer; one that eases loses the shorter.
        longer = {kept_s: at for kept_s, at in self._earlier.get(change, {}).items() if kept_s >= wait_s}
        self._due[change] = {wait_s: self._now + wait_s} | longer
        if self._now < (due_at := min(self._due[change].values())):
            self.next_at = min(self.next_at, due_at)
        return self._now >= due_at


async def _poll(surroundings: Surroundings) -> dict[Source, list[Problem]]:
    """Judge the nodes and the journal's backups; nothing if no leader answers."""
    journal = surroundings.journal
    answers = (await journal.statuses(timeout_s=ASK_TIMEOUT_S)).values()
    statuses = [answer for answer in answers if isinstance(answer, NodeStatus)]
    if (leader := leader_among(statuses)) is None:
        return {}
    polled = {Source.NODES: list(of_nodes(statuses, surroundings.wall()))}
    with trio.move_on_after(ASK_TIMEOUT_S), suppress(JournalError):
        scans = [await journal.scan(*prefix_range(prefix)) for prefix in PREFIXES]
        records = {key: record.value for scan in scans for key, record in scan.items}
        polled[Source.RECOVERY] = list(of_recovery(leader, records, surroundings.wall()))
    return polled


def _report(state: ClusterState, verdict: Problem, raised: Mapping[str, str], now: float) -> list[Offer]:
    """Return the next offer, if any, that makes an alarm agree with a verdict."""
    earlier = raised.get(built_in.name_of(verdict.subject))
    if not verdict.text:  # an alarm's name may have only an instance's id, so its end repeats the problem
        return built_in.report(state, verdict.subject, "", now, f"Resolved: {earlier}" if earlier else "")
    text = earlier if earlier and verdict.type.has_figures else verdict.text
    return built_in.report(
        state, verdict.subject, text, now, verdict.message[: built_in.REASON_CHARACTERS_MAX]
    )


def _group_of(subject: str) -> str:
    return subject.partition("/")[0]


def _is_among(problem: Problem, names: Container[str]) -> bool:
    return built_in.name_of(problem.subject) in names
