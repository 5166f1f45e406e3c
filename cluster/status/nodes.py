"""Judges the journal by its nodes' statuses: the quorum, and their alarms, clocks and settings. PURE."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping

from cluster.status.problems import Problem, ProblemType
from cluster.status.processes import of_processes
from journal.model.clocks import agree, majority_time, skew_text
from journal.model.retention import SET_COMMAND
from journal.status import ALARMS, READY_LAG_SLOTS_MAX, NodeStatus
from journal.types import NodeId

PEER_SILENT_S = 10.0
NAMES_SHOWN = 3
DISK_ALARMS = ("disk_full", "disk_nearly_full")
DIVERGENCE = {"diverged": ProblemType.NODE_DIVERGED, "disputed": ProblemType.NODE_DISPUTED}
OTHER_ALARMS = tuple(name for name in ALARMS if name not in ("stopping", *DISK_ALARMS))


def of_nodes(statuses: Collection[NodeStatus], now: float) -> Iterator[Problem]:
    """Yield the verdicts on all that nodes report. ``now``: the caller's wall clock when they answered."""
    yield from of_processes(statuses)
    alarms = {
        status.node: {alarm.name: alarm.text for alarm in status.alarms if not alarm.is_about_peer}
        for status in statuses
    }
    leader = leader_among(statuses)
    yield ProblemType.QUORUM.of(text=_risk_to_quorum(leader, alarms) if leader else None)
    newest = leader or max(statuses, key=lambda status: status.applied, default=None)
    for member in newest.members if newest else ():
        node = member.node
        if node in alarms:
            is_low = any(name in alarms[node] for name in DISK_ALARMS)
            text = f"the disk of node {node} at {member.endpoint} is nearly full"
            yield ProblemType.NODE_DISK.of(node, text=text if is_low else "")
            for name in filter(alarms[node].__contains__, OTHER_ALARMS):
                problem_type = DIVERGENCE.get(name, ProblemType.NODE)
                yield problem_type.of(node, name, text=f"node {node}: {alarms[node][name]}")
        else:
            yield from (
                unknown.of(node, text=None) for unknown in (ProblemType.NODE_DISK, ProblemType.NODE_CLOCK)
            )
            yield from (ProblemType.NODE.of(node, name, text=None) for name in OTHER_ALARMS)
    warnings = dict(warning for status in statuses for warning in status.quota_warnings)
    yield from (ProblemType.QUOTA.of(name, text=text) for name, text in sorted(warnings.items()))
    voters = {member.node for member in newest.members if member.voter} if newest else set()
    yield from _of_clocks(statuses, voters, now)


def leader_among(statuses: Iterable[NodeStatus]) -> NodeStatus | None:
    leaders = (status for status in statuses if status.leader == status.node)
    return max(leaders, key=lambda status: status.chosen, default=None)


def _risk_to_quorum(leader: NodeStatus, alarms: Mapping[NodeId, Collection[str]]) -> str:
    """Return why one more failure would stop the journal; empty if it would not.

    The leader says who is reachable, so that API processes which reach different nodes agree.
    """
    voters = {member.node: member.endpoint for member in leader.members if member.voter}
    following = {
        peer.node
        for peer in leader.peers
        if peer.connected and peer.heard_ago_s is not None and peer.heard_ago_s < PEER_SILENT_S
        if peer.lag <= READY_LAG_SLOTS_MAX and "disk_slow" not in alarms.get(peer.node, ())
    }
    failed = sorted(voters.keys() - following - {leader.node})
    # A single node is a choice. Two are what is left when the dead one of three has been removed.
    is_at_risk = len(voters) > 1 and 2 * (len(voters) - len(failed) - 1) <= len(voters)
    named = ", ".join(f"{node} at {voters[node]}" for node in failed)
    why = f"node {named} is not following" if failed else "it has only two voters; join another server"
    return f"the journal would not survive another failure: {why}" if is_at_risk else ""


def _of_clocks(statuses: Collection[NodeStatus], voters: Collection[NodeId], now: float) -> Iterator[Problem]:
    """Yield the verdicts on clocks. Only a majority of all voters can show that a node's is wrong."""
    times = {status.node: status.time_ms / 1000 for status in statuses if status.time_ms}
    of_voters = [time for node, time in times.items() if node in voters]
    agreed = majority_time(of_voters, len(voters)) if len(voters) > 1 else None
    if agreed is None and times:
        slowest, fastest = min(times, key=times.__getitem__), max(times, key=times.__getitem__)
        if not agree(times[slowest], times[fastest]):
            skew = skew_text(times[fastest] - times[slowest])
            text = f"the clock of node {fastest} is {skew} node {slowest}'s"
            yield ProblemType.NODES_CLOCKS.of(text=f"{text}, and no majority shows which is right")
    is_alone = all(len(status.members) == 1 for status in statuses)
    for node, time in sorted(times.items()):
        if agreed is None:  # nothing shows whose clock is wrong
            yield ProblemType.NODE_CLOCK.of(node, text="" if is_alone else None)
            if not agree(time, now):
                yield ProblemType.OWN_CLOCK.of(
                    text=f"node {node}: its clock is {skew_text(time - now)} this machine's"
                )
        elif not agree(time, agreed):
            text = f"node {node}: its clock is {skew_text(time - agreed)} the other nodes'"
            yield ProblemType.NODE_CLOCK.of(node, text=text)
    if agreed is not None and not agree(now, agreed):
        yield ProblemType.OWN_CLOCK.of(
            text=f"this machine's clock is {skew_text(now - agreed)} the journal's"
        )


def of_settings(statuses: Collection[NodeStatus]) -> Iterator[Problem]:
    """Yield the unsafe settings. They raise no alarm, which would stop pings: an operator may keep them."""
    names_by_setting = defaultdict[tuple[str, str], set[str]](set)
    for status in statuses:
        for setting in status.unsafe:
            names_by_setting[setting.program, setting.text].add(setting.name)
    for (program, text), names in sorted(names_by_setting.items()):
        shown = ", ".join(sorted(names)[:NAMES_SHOWN]) + (" and more" if len(names) > NAMES_SHOWN else "")
        yield ProblemType.UNSAFE.of(text=f"unsafe setting of {program} {shown}: {text}")
    # Upgrade from 1.1.0: without TLS its nodes serve every user, and do not report that.
    if open_nodes := [
        str(status.node)
        for status in statuses
        if status.tls == "allow" or (status.tls == "off" and not status.reports_unsafe)
    ]:
        yield ProblemType.OPEN_NODES.of(
            text=f"anyone who reaches {'node' if len(open_nodes) == 1 else 'nodes'} {', '.join(open_nodes)}"
            " may read, change and delete everything: no identity is required (docs/guides/security.md)"
        )
    for status in statuses:
        if status.plain_callers:
            text = f"node {status.node} has {status.plain_callers} plaintext connections"
            yield ProblemType.PLAINTEXT.of(text=f"{text}, which --tls require would close")
    yield from of_retention(statuses)


def of_retention(statuses: Iterable[NodeStatus]) -> Iterator[Problem]:
    """Yield a problem if the history grows without anybody having chosen so."""
    # At revision 0 it is too early to tell: a new cluster's first commit may set the retention.
    if any(status.revision and status.retention and not status.retention.is_chosen for status in statuses):
        text = f"all history is kept, and will fill the disks: {SET_COMMAND} limits it"
        yield ProblemType.NO_RETENTION.of(text=text)
