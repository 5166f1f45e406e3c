"""Judges the processes beside nodes and agents: whether they run, and what they report. PURE.

A process counts as missing only if every node that could know of it was asked, so a rolling upgrade or a
restarted node causes no false alarm.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import partial

from cluster.status.problems import Problem, ProblemType
from journal.model.heartbeats import LATEST_LEVEL, TTL_S
from journal.status import NodeStatus
from journal.util.endpoints import host_of
lazy from cluster.outdated import outdated_programs, refusal


def lacks(statuses: Collection[NodeStatus], program: str) -> bool:
    """Return whether certainly no such process runs."""
    asked = {status.node for status in statuses}
    running = {peer.node for status in statuses for peer in status.peers if peer.connected}
    return (
        running <= asked
        and any(status.leader in asked for status in statuses)
        and any(status.uptime_s > TTL_S for status in statuses)
        and all(status.time_ms for status in statuses)  # a simulated node hears no heartbeats
        and not _is_heard(statuses, program)
    )


def older_schedulers(statuses: Collection[NodeStatus]) -> list[str]:
    """Return the names of the schedulers whose feature level is below that of this release."""
    heard = (heartbeat for status in statuses for heartbeat in status.processes)
    return sorted({beat.name for beat in heard if beat.program == "scheduler" and beat.level < LATEST_LEVEL})


def _is_heard(statuses: Collection[NodeStatus], program: str) -> bool:
    return any(heartbeat.program == program for status in statuses for heartbeat in status.processes)


def of_processes(statuses: Collection[NodeStatus]) -> Iterator[Problem]:
    """Yield the verdicts on the processes that send heartbeats."""
    yield of_scheduler(statuses)
    if lacks(statuses, "api"):
        effect = "AWS clients and the console get no response, and no events are delivered"
        yield ProblemType.NO_API.of(text=f"No API process is running: {effect}")
    heard = sorted({heartbeat for status in statuses for heartbeat in status.processes})
    if any(beat.level < LATEST_LEVEL for beat in heard):  # otherwise `synod status` saves the import
        yield from (ProblemType.OUTDATED.of(text=refusal(process)) for process in outdated_programs(statuses))
    skews = {(beat.program, beat.name): beat.problem for beat in heard if beat.problem}
    for (program, name), skew in skews.items():
        yield ProblemType.CLOCK.of(program, name, text=f"{program} {name}: {skew}")
    failing = {(beat.program, beat.name): beat.errors for beat in heard if beat.errors}
    for (program, name), errors in failing.items():
        yield from (
            ProblemType.CONTROLLER.of(program, name, text=f"{program} {name}: {error}") for error in errors
        )


def of_scheduler(statuses: Collection[NodeStatus]) -> Problem:
    """Return the verdict on whether a scheduler runs."""
    verdict = partial(ProblemType.NO_SCHEDULER.of, is_outage=True)
    if lacks(statuses, "scheduler"):
        return verdict(
            text="No scheduler is running: services, jobs, queued runs and schedules start no tasks"
        )
    return verdict(text="" if _is_heard(statuses, "scheduler") else None)


def of_balancers(troubles: Mapping[str, Sequence[str]], *, has_listeners: bool) -> Iterator[Problem]:
    """Yield the verdicts on the balancers, given the errors of each one that runs."""
    text = "No balancer is running: listeners get no new targets, or are not served"
    yield ProblemType.NO_BALANCER.of(text=text if has_listeners and not troubles else "", is_outage=True)
    for name, errors in troubles.items():
        yield ProblemType.BALANCER.of(
            name, text=f"balancer {name}: {'; '.join(map(str, errors))}" if errors else ""
        )


def is_local(status: NodeStatus) -> bool:
    """Return whether all of a cluster's nodes are on loopback, as those of ``synod up`` are."""
    hosts = [host_of(member.endpoint) for member in status.members]
    return all(host in ("localhost", "::1") or host.startswith("127.") for host in hosts)
