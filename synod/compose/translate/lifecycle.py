"""Translates a service's start dependencies, restart policy and update settings. PURE."""

import re
from collections.abc import Iterator
from typing import Any, NamedTuple

from cluster.records.definitions import NO, PINNED
from cluster.records.services import Condition, Restart
from synod.compose.translate import placement
from synod.compose.translate.container import rely_on_health
from synod.compose.translate.draft import Draft, Drafts
from synod.compose.translate.section import Section
from synod.files.shape import said

_CONDITIONS = {
    "service_started": Condition.STARTED,
    "service_healthy": Condition.HEALTHY,
    "service_completed_successfully": Condition.SUCCEEDED,
}
_RESTART = re.compile(r"no|false|always|unless-stopped|on-failure(?::([0-9]{1,9}))?")


class Need(NamedTuple):
    """An entry of ``depends_on``."""

    other: str
    condition: Condition
    required: bool
    restarts: bool
    given: Section


def needs_of(draft: Draft, drafts: Drafts) -> Iterator[Need]:
    for name, given in draft.given.named("depends_on").items():
        condition = _CONDITIONS[given.choice("condition", _CONDITIONS) or "service_started"]
        need = Need(name, condition, given.flag("required") is not False, bool(given.flag("restart")), given)
        if name not in drafts and not need.required:
            continue
        other = drafts.named_by(draft.given, "depends_on", name)
        if condition is Condition.HEALTHY and not rely_on_health(other):
            raise given.refuse("condition", f"{name} has no health check")
        if condition is Condition.SUCCEEDED and restart_of(other) is None:
            raise given.refuse("condition", f"{name} never completes, because it is always restarted")
        yield need


def restart_of(draft: Draft) -> Restart | None:
    given, policy = draft.given, draft.deploy.part("restart_policy")
    found = _RESTART.fullmatch(given.text("restart") or "no")
    if found is None:
        expected = "no, always, unless-stopped, on-failure or on-failure:N"
        raise given.refuse("restart", f"expected {expected}, got {said(given.text('restart'))}")
    condition, attempts = found[0].partition(":")[0], int(found[1] or 0)
    if policy:
        choices = ("none", "on-failure", "any", "no", "always", "unless-stopped")
        condition, attempts = (
            policy.choice("condition", choices) or "any",
            policy.integer("max_attempts") or 0,
        )
    if condition in ("any", "always", "unless-stopped"):
        if attempts:
            raise policy.refuse("max_attempts", "it needs the condition on-failure")
        return None
    if draft.is_global and (policy or given.text("restart")):
        where, key = (draft.deploy, "restart_policy") if policy else (given, "restart")
        raise where.refuse(key, "not supported: a global service is always restarted")
    if draft.is_global:
        draft.deploy.note("mode", "a global service is always restarted")
        return None
    return Restart(retries=(attempts or None) if condition == "on-failure" else 0)


def service_of(draft: Draft, name: str) -> dict[str, Any]:
    """Return the parameters of CreateService.

    Compose stops the old container before it starts the new one: two cannot have one port, nor should two
    databases have one directory.
    """
    service: dict[str, Any] = {"serviceName": name, "taskDefinition": name}
    replicas, update = draft.replicas, draft.deploy.part("update_config")
    service |= placement.of_service(draft)
    if draft.deploy.text("mode") == "global-job":
        raise draft.deploy.refuse("mode", "global-job is not supported: a global service is always restarted")
    if draft.is_global:
        service["schedulingStrategy"] = "DAEMON"
    elif replicas is not None:
        service["desiredCount"] = replicas
    count = 1 if replicas is None or draft.is_global else max(replicas, 1)
    parallelism = update.integer("parallelism")
    at_once = 1 if parallelism is None else min(parallelism or count, count)
    configuration: dict[str, Any] = {
        "maximumPercent": 100,
        "minimumHealthyPercent": 100 * (count - at_once) // count,
    }
    if update.choice("order", ("stop-first", "start-first")) == "start-first":
        if draft.is_global or _writes_pinned(draft):
            why = "it is global" if draft.is_global else "it writes to a volume"
            update.note("order", f"a task stops before its successor starts, because {why}")
        else:
            most = 200 if parallelism is None else -(-100 * (count + at_once) // count)
            configuration = {"maximumPercent": most, "minimumHealthyPercent": 100}
    if (action := update.choice("failure_action", ("continue", "pause", "rollback"))) not in ("", "continue"):
        configuration["deploymentCircuitBreaker"] = {"enable": True, "rollback": action == "rollback"}
        for key in ("monitor", "max_failure_ratio"):
            if update.get(key):
                raise update.refuse(
                    key, "not supported: the circuit breaker decides when an update has failed"
                )
    return {**service, "deploymentConfiguration": configuration}


def _writes_pinned(draft: Draft) -> bool:
    points = draft.container.get("mountPoints", ())
    written = (draft.volumes[it["sourceVolume"]] for it in points if not it.get("readOnly"))
    return any(it["dockerVolumeConfiguration"]["labels"][PINNED] != NO for it in written if "host" not in it)
