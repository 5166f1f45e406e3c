"""Warnings about processes that journal nodes see as missing, failing, unsafe, or having clock skew. PURE.

``synod status`` and the console both show these warnings. A process counts as missing only if every node
that could know of it was asked, so a rolling upgrade or a restarted node causes no false alarm.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator

from cluster.outdated import outdated_programs, refusal
from journal.model.clocks import agree, majority_time, skew_text
from journal.model.heartbeats import LATEST_LEVEL, TTL_S
from journal.status import Alarm, NodeStatus
from journal.util.endpoints import host_of

NO_SCHEDULER = "No scheduler is running"
NAMES_SHOWN = 3


def _is_missing(statuses: Collection[NodeStatus], program: str) -> bool:
    """Whether certainly no such process runs."""
    asked = {status.node for status in statuses}
    running = {peer.node for status in statuses for peer in status.peers if peer.connected}
    return (
        running <= asked
        and any(status.leader in asked for status in statuses)
        and any(status.uptime_s > TTL_S for status in statuses)
        and not any(each.program == program for status in statuses for each in status.processes)
    )


def older_schedulers(statuses: Collection[NodeStatus]) -> list[str]:
    """Return the names of the schedulers whose feature level is below that of this release."""
    heard = (heartbeat for status in statuses for heartbeat in status.processes)
    return sorted({beat.name for beat in heard if beat.program == "scheduler" and beat.level < LATEST_LEVEL})


def warnings(statuses: Collection[NodeStatus], now: float) -> Iterator[Alarm]:
    """Yield what an operator should know. ``now``: the caller's wall clock when the nodes answered."""
    if _is_missing(statuses, "scheduler"):
        effect = "services, jobs, queued runs and schedules start no tasks"
        yield Alarm("no_scheduler", f"{NO_SCHEDULER}: {effect}. Start one with `synod scheduler`")
    if _is_missing(statuses, "api"):
        effect = "AWS clients and the console get no response, and no events are delivered"
        yield Alarm("no_api", f"No API process is running: {effect}. Start one with `synod api`")
    yield from (Alarm("outdated", refusal(process)) for process in outdated_programs(statuses))
    heard = (each for status in statuses for each in status.processes if each.problem)
    for name, problem in sorted({f"{each.program} {each.name}": each.problem for each in heard}.items()):
        yield Alarm("clock", f"{name}: {problem}")
    failing = {
        (it.program, it.name): it.errors for status in statuses for it in status.processes if it.errors
    }
    for (program, name), errors in sorted(failing.items()):
        yield from (Alarm("controller", f"{program} {name}: {error}") for error in errors)
    yield from _node_clocks(statuses, now)


def is_local(status: NodeStatus) -> bool:
    """Return whether all of a cluster's nodes are on loopback, as those of ``synod up`` are."""
    hosts = [host_of(member.endpoint) for member in status.members]
    return all(host in ("localhost", "::1") or host.startswith("127.") for host in hosts)


def unsafe_settings(statuses: Collection[NodeStatus]) -> Iterator[Alarm]:
    """Yield one warning for each unsafe setting, with the processes that have it.

    These are not among ``warnings``, which stop pings: an operator may keep such a setting for good.
    """
    names_by_setting = defaultdict[tuple[str, str], set[str]](set)
    for status in statuses:
        for setting in status.unsafe:
            names_by_setting[setting.program, setting.text].add(setting.name)
    for (program, text), names in sorted(names_by_setting.items()):
        shown = ", ".join(sorted(names)[:NAMES_SHOWN]) + (" and more" if len(names) > NAMES_SHOWN else "")
        yield Alarm("unsafe", f"unsafe setting of {program} {shown}: {text}")


def _node_clocks(statuses: Collection[NodeStatus], now: float) -> Iterator[Alarm]:
    times = {status.node: status.time_ms / 1000 for status in statuses if status.time_ms}
    agreed = majority_time(times.values(), len(times)) if len(times) > 1 else None
    reference, whose = (now, "this machine's") if agreed is None else (agreed, "the other nodes'")
    for node, time in sorted(times.items()):
        if not agree(time, reference):
            yield Alarm("clock", f"node {node}: its clock is {skew_text(time - reference)} {whose}")
    if agreed is not None and not agree(now, agreed):
        yield Alarm("clock", f"this machine's clock is {skew_text(now - agreed)} the journal's")
