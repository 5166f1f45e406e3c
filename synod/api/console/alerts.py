"""The problems that every page shows (``cluster.status.problems``)."""

import math

import trio

from cluster.alarms import built_in
from cluster.status.nodes import of_nodes
from cluster.status.problems import Problem, ProblemType, Source, current
from journal.client import Journal
from journal.status import NodeStatus
from synod.api.auth.policy.needs import Need
from synod.api.aws.arns import Arns
from synod.api.console.nodes import ASK_TIMEOUT_S
from synod.api.console.rows import Json
from synod.api.console.viewer import JOURNAL
from synod.api.core.routes import Visit
from synod.api.stream.alarms import alarm_arn

ASK_AGAIN_S = 2.0


class Alerts:
    """The nodes are asked at most every ``ASK_AGAIN_S``, however many pages are open."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._of_nodes: list[Problem] = []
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
            self._of_nodes = list(of_nodes(statuses, visit.api.wall()))
        problems = current({Source.NODES: self._of_nodes}, built_in.raised(visit.api.live.state))
        return {"warnings": [str(problem) for problem in problems if _is_shown(problem, visit)]}


def _is_shown(problem: Problem, visit: Visit) -> bool:
    """Return whether the visitor may see a problem. Everybody is told that no task can start."""
    if problem.type is ProblemType.NO_API:  # this one answers
        return False
    if problem.type is ProblemType.NO_SCHEDULER or (
        problem.type.source is Source.NODES and visit.may(JOURNAL)
    ):
        return True
    arn = alarm_arn(visit.api.arns(Arns), problem.alarm)
    return bool(problem.alarm) and visit.may(Need("cloudwatch:DescribeAlarms", arn))
