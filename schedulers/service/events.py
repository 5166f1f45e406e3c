"""Service event messages, in ECS's wording. PURE."""

from collections.abc import Mapping, Sequence

from cluster.records.services import FAILED_HEALTH_CHECKS, WARNING
from cluster.records.services import STUCK as STUCK
from cluster.records.services import UNABLE as UNABLE
from cluster.records.staging import Shift

TASKS_NAMED_MAX = 10
"""Tasks that one event names; of more it says how many."""


CHARACTERS_MAX = 1_000
"""Of one event: why a task has no room may have as many reasons as there are instances."""


def shortened(message: str) -> str:
    return message if len(message) <= CHARACTERS_MAX else message[: CHARACTERS_MAX - 1] + "…"


def started(service: str, tasks: Sequence[str]) -> str:
    return f"(service {service}) has started {len(tasks)} tasks: {_named(tasks)}."


def stopped(service: str, tasks: Sequence[str]) -> str:
    return f"(service {service}) has stopped {len(tasks)} running tasks: {_named(tasks)}."


def steady(service: str) -> str:
    return f"(service {service}) has reached a steady state."


def completed(service: str, deployment: str) -> str:
    return f"(service {service}) (deployment {deployment}) deployment completed."


def failed(service: str, deployment: str) -> str:
    return f"(service {service}) (deployment {deployment}) deployment failed: tasks failed to start."


def newer_images(service: str, digests: Mapping[str, str]) -> str:
    images = ", ".join(f"{container} {digest}" for container, digest in sorted(digests.items()))
    return f"(service {service}) has pulled a newer image: {images}."


def taken_over(service: str, instance: str) -> str:
    return f"(service {service}) has taken over from Docker Compose on instance {instance}."


def of_deployment(service: str, deployment: str, text: str) -> str:
    return f"(service {service}) (deployment {deployment}) {text.removesuffix('.')}."


def error_rates(counts: Shift) -> str:
    def rate(errors: int, requests: int) -> str:
        return f"{errors} of {requests} requests ({errors / requests:.1%})"

    old = rate(counts.old_errors, counts.old_requests)
    return f"{rate(counts.new_errors, counts.new_requests)} got a 5xx, against {old} of the old release."


def alarmed(service: str, deployment: str, alarms: Sequence[str]) -> str:
    names = ", ".join(alarms)
    return f"(service {service}) (deployment {deployment}) deployment failed: alarm detected: {names}."


def alarms_ignored(service: str, deployment: str, alarm: str) -> str:
    return f"(service {service}) (deployment {deployment}) ignores its alarms: {alarm} was in ALARM before."


def unevaluated(service: str, deployment: str, alarm: str) -> str:
    return f"(service {service}) (deployment {deployment}) keeps baking until the alarm {alarm} is evaluated."


def no_alarm(service: str, alarm: str) -> str:
    return f"(service {service}) cannot watch the alarm {alarm}: it does not exist."


def baking(service: str, deployment: str, bake_s: float) -> str:
    return f"(service {service}) (deployment {deployment}) watches its alarms for another {bake_s:.0f} s."


def warning(service: str, text: str) -> str:
    return f"(service {service}) {WARNING} {text}."


def not_restored(service: str, reasons: Sequence[str]) -> str:
    return f"(service {service}) was rolled back without some of its settings: {'; '.join(reasons)}."


def rolling_back(service: str, deployment: str) -> str:
    return f"(service {service}) rolling back to deployment {deployment}."


def waits(service: str, reason: str) -> str:
    return f"(service {service}) {reason}."


def not_restarted(service: str, task: str, exit_code: int) -> str:
    return f"(service {service}) (task {task}) exited with code {exit_code}, and is not restarted."


def inconsistent(service: str, reason: str) -> str:
    """Say that tasks keep failing; ``reason`` is the last one's."""
    last = f" The last one: {reason}" if reason else ""
    return f"(service {service}) is unable to consistently start tasks successfully.{last}"


UNHEALTHY, _UNHEALTHY_TARGET = FAILED_HEALTH_CHECKS


def illness(group_arn: str) -> str:
    """Say which checks a task failed: those of a target group, or else its containers'."""
    return f"{_UNHEALTHY_TARGET} in (target-group {group_arn})" if group_arn else UNHEALTHY


def unhealthy(service: str, tasks: Sequence[str], how: str = UNHEALTHY) -> str:
    return f"(service {service}) {_named(tasks)} {how}."


def registered(service: str, count: int, group_arn: str) -> str:
    return f"(service {service}) registered {count} targets in (target-group {group_arn})"


def deregistered(service: str, count: int, group_arn: str) -> str:
    return f"(service {service}) deregistered {count} targets in (target-group {group_arn})"


def draining(service: str, deployment: str, count: int) -> str:
    return f"(service {service}, taskSet {deployment}) has begun draining connections on {count} tasks."


def rebalancing(service: str, tasks: Mapping[str, int]) -> str:
    """``tasks``: how many there are, by zone."""
    return f"(service {service}) is not AZ balanced with {_in_zones(tasks)}. AZ Rebalancing in progress."


def rebalanced(service: str, tasks: Mapping[str, int]) -> str:
    return f"(service {service}) has moved tasks between zones, and has {_in_zones(tasks)}."


def not_moved(service: str, pause_s: float) -> str:
    return (
        f"(service {service}) could not move a task to another zone: the new one did not become healthy."
        f" The next attempt is in {pause_s / 60:g} minutes."
    )


def _in_zones(tasks: Mapping[str, int]) -> str:
    return ", ".join(f"{count} tasks in {zone}" for zone, count in sorted(tasks.items()))


def lost(service: str, instance: str, tasks: Sequence[str], is_connected: bool = False) -> str:
    return (
        f"(service {service}) has lost {len(tasks)} tasks, because container instance {instance}"
        f" {'cannot see them' if is_connected else 'is gone'}: {_named(tasks)}."
    )


def unable(service: str, why: str) -> str:
    """``why``: a sentence without its full stop."""
    return f"(service {service}) {UNABLE} because {why}."


def stuck(service: str) -> str:
    return (
        f"(service {service}) {STUCK} because of the service deployment configuration."
        " Update the minimumHealthyPercent or maximumPercent value and try again."
    )


def _named(tasks: Sequence[str]) -> str:
    shown = " ".join(f"(task {task})" for task in tasks[:TASKS_NAMED_MAX])
    more = len(tasks) - TASKS_NAMED_MAX
    return f"{shown} and {more} more" if more > 0 else shown
