"""Maps a service's messages to ECS service action events, with ECS's names and reasons. PURE.

The journal keeps only the message, so the name is read from its wording. That also works for the history of
earlier versions. Messages about started and stopped tasks and about deployments have events of other types.
"""

import re

from cluster.fit.feasible import DISTINCT_INSTANCE, MEMBER_OF, MEMBER_OF_MARK, NETWORK, VOLUME
from cluster.records.services import SCALED, STAYS, WARNING
from schedulers.service.events import STUCK, UNABLE, UNHEALTHY

PLACEMENT_FAILURE = "SERVICE_TASK_PLACEMENT_FAILURE"

_SUBJECTS = re.compile(r"(?:\([^()]*\) )*(?:and \d+ more )?")
"""What a message begins with: ``(service web) (task 1) ``."""
_ACTIONS = (
    ("has reached a steady state", "INFO", "SERVICE_STEADY_STATE"),
    ("is unable to consistently start", "WARN", "SERVICE_TASK_START_IMPAIRED"),
    (f"{UNABLE} because task definition", "ERROR", "SERVICE_TASK_CONFIGURATION_FAILURE"),
    (UNABLE, "ERROR", PLACEMENT_FAILURE),
    ("is not AZ balanced", "INFO", "SERVICE_REBALANCING_STARTED"),
    ("has moved tasks between zones", "INFO", "SERVICE_REBALANCING_COMPLETED"),
    (SCALED, "INFO", "SERVICE_DESIRED_COUNT_UPDATED"),
    (STAYS, "WARN", "SERVICE_DESIRED_COUNT_HELD"),  # not ECS's
    # ECS has the messages below, and makes no events of them.
    ("registered ", "INFO", "SERVICE_TARGETS_REGISTERED"),
    ("deregistered ", "INFO", "SERVICE_TARGETS_DEREGISTERED"),
    ("has begun draining", "INFO", "SERVICE_TARGETS_DRAINING"),
    ("failed ELB health checks", "WARN", "SERVICE_TASKS_UNHEALTHY"),
    (UNHEALTHY, "WARN", "SERVICE_TASKS_UNHEALTHY"),
    ("has lost ", "WARN", "SERVICE_TASKS_LOST"),
    (STUCK, "WARN", "SERVICE_DEPLOYMENT_BLOCKED"),
    # ECS has nothing like it.
    ("could not move a task", "WARN", "SERVICE_REBALANCING_FAILED"),
    (WARNING, "WARN", "SERVICE_CONFIGURATION_WARNING"),
)
_REASONS = (
    (r"needs \d+ CPU units|no readable capacity", "RESOURCE:CPU"),
    (r"needs \d+ MiB", "RESOURCE:MEMORY"),
    (r"needs host port", "RESOURCE:PORTS"),
    (r"needs UDP host port", "RESOURCE:PORTS_UDP"),
    (r"needs \d+ (\S+), \d+ left|has no (\S+) left", r"RESOURCE:\1\2"),
    (r"has a task of group", DISTINCT_INSTANCE),
    (re.escape(MEMBER_OF_MARK), MEMBER_OF),
    (r"is not meant by", MEMBER_OF),  # Data of 0.2.0
    (r"cannot reach network ", NETWORK),
    (r"\bvolume \S+ (?:is|has|may|exists|that)\b|\bvolume \S+[:,] ", VOLUME),
    (r"has no agent connected|cannot start (tasks|containers):|cannot look for volume ", "AGENT"),
    (r"has no container instances|, not ACTIVE|pool \S+ has no room", "RESOURCE:INSTANCE"),
)
"""Where instances refuse for different reasons, the one that came closest to fitting counts."""


def action(message: str) -> dict[str, str] | None:
    """Return what a service action's detail says of a message; None where it makes no such event."""
    said = _SUBJECTS.sub("", message, count=1)
    for start, level, name in _ACTIONS:
        if said.startswith(start):
            reason = {"reason": _reason(said)} if name == PLACEMENT_FAILURE else {}
            return {"eventType": level, "eventName": name, **reason, "message": message}
    return None


def _reason(said: str) -> str:
    for pattern, code in _REASONS:
        if found := re.search(pattern, said):
            return found.expand(code)
    return "ATTRIBUTE"
