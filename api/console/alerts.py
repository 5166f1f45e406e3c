"""Alerts shown on every page: control plane problems, and built-in alarms."""

from __future__ import annotations

import math

import trio

from api.auth.policy.needs import Need
from api.aws.arns import Arns
from api.console.nodes import ASK_TIMEOUT_S
from api.console.rows import Json
from api.console.viewer import JOURNAL
from api.core.routes import Visit
from api.stream.alarms import alarm_arn
from cluster.autoscaling.alarms import composites
from cluster.status.processes import warnings
from journal.client import Journal
from journal.status import Alarm, NodeStatus

ASK_AGAIN_S = 2.0


class Alerts:
    """The nodes are asked at most every ``ASK_AGAIN_S``, however many pages are open."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._warnings: list[Alarm] = []
        self._asked_at = -math.inf

    async def of(self, visit: Visit) -> Json:
        """``staleSeconds``: the age of the data, if the journal has no leader or does not answer."""
        counters = self._journal.counters
        if counters.is_away:
            return {"staleSeconds": trio.current_time() - counters.answered_at, "warnings": []}
        if trio.current_time() > self._asked_at + ASK_AGAIN_S:
            self._asked_at = trio.current_time()
            answers = (await self._journal.statuses(timeout_s=ASK_TIMEOUT_S)).values()
            statuses = [answer for answer in answers if isinstance(answer, NodeStatus)]
            self._warnings = list(warnings(statuses, visit.api.wall()))
        shown = ("no_scheduler", "clock", "controller") if visit.may(JOURNAL) else ("no_scheduler",)
        texts = [warning.text for warning in self._warnings if warning.name in shown]
        return {"warnings": [*texts, *_built_in(visit)]}


def _built_in(visit: Visit) -> list[str]:
    """Return the reasons of the raised built-in alarms that the visitor may describe."""
    arns = visit.api.arns(Arns)
    return sorted(
        alarm.raised_for
        for alarm in (view.alarm for view in composites(visit.api.live.state))
        if alarm.raised_for and visit.may(Need("cloudwatch:DescribeAlarms", alarm_arn(arns, alarm.name)))
    )
