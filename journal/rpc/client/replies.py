"""Conversion of protobuf responses to the journal's types."""

import re
from collections.abc import Iterable

from journal.model.heartbeats import Heartbeat, UnsafeSetting
from journal.model.retention import Retention
from journal.rpc.pb import journal_pb2 as pb
from journal.status import Alarm, NodeMember, NodeStatus, PeerStatus, is_stalled
from journal.types import NodeId, Revision, Slot
lazy from journal.versions import Record


def status_of(reply: pb.NodeStatus) -> NodeStatus:
    alarms, stalled = _alarms(reply)
    return NodeStatus(
        node=NodeId(reply.node),
        cluster=reply.cluster,
        endpoint=reply.endpoint,
        role=reply.role,
        leader=NodeId(reply.leader) if reply.leader else None,
        ballot=reply.ballot,
        revision=Revision(reply.revision),
        applied=Slot(reply.applied),
        chosen=Slot(reply.chosen),
        lag=reply.lag,
        chain=reply.chain,
        compacted=Revision(reply.compacted),
        disk_bytes=reply.disk_bytes,
        offers_inflight=reply.offers_inflight,
        tails=reply.tails,
        quiet_tails=reply.quiet_tails,
        leases=reply.leases,
        uptime_s=reply.uptime_s,
        members=members_of(reply.members),
        health=reply.health,
        alarms=alarms,
        is_stalled=stalled,
        quota_warnings=tuple(sorted(reply.quota_warnings.items())),
        pid=reply.pid,
        peers=tuple(_peer(peer) for peer in reply.peers),
        disk_free_bytes=reply.disk_free_bytes if reply.HasField("disk_free_bytes") else None,
        direct_port=reply.direct_port,
        http_port=reply.http_port,
        identity_ends_s=reply.identity_ends_s,
        tls=reply.tls,
        plain_callers=reply.plain_callers,
        retention=_retention(reply.retention) if reply.HasField("retention") else None,
        history_bytes=reply.history_bytes,
        time_ms=reply.time_ms,
        processes=tuple(
            Heartbeat(beat.program, beat.name, beat.problem, errors=tuple(beat.errors), level=beat.level)
            for beat in reply.processes
        ),
        restored_from=reply.restored_from,
        history=reply.history,
        transport=reply.transport,
        reports_unsafe=reply.reports_unsafe,
        unsafe=tuple(UnsafeSetting(each.program, each.name, each.text) for each in reply.unsafe),
    )


def _alarms(reply: pb.NodeStatus) -> tuple[tuple[Alarm, ...], bool]:
    """Return a node's alarms, and whether it is stalled."""
    if reply.alarms or reply.health == "ok":
        return tuple(
            Alarm(alarm.name, alarm.text, alarm.is_about_peer) for alarm in reply.alarms
        ), reply.is_stalled
    # Upgrade from 1.1.0: its nodes send only text. These are the alarms on which a decision depends.
    wordings = {
        "cannot_commit": "cannot commit",
        "disk_full": "disk full",
        "disk_nearly_full": "disk nearly full",
        "disk_slow": "slow disk",
    }
    texts = reply.health.split("; ")
    alarms = tuple(Alarm(name, text) for text in texts for name, words in wordings.items() if words in text)
    write = re.search(r"a write has been under way for (\d+) s", reply.health)
    return alarms, is_stalled(alarms, int(write[1]) if write else 0)


def _retention(message: pb.Retention) -> Retention:
    return Retention(message.hours, message.revisions, message.disk_percent, message.is_chosen)


def members_of(members: Iterable[pb.MemberStatus]) -> tuple[NodeMember, ...]:
    return tuple(NodeMember(NodeId(member.node), member.endpoint, member.voter) for member in members)


def _peer(peer: pb.PeerStatus) -> PeerStatus:
    return PeerStatus(
        node=NodeId(peer.node),
        connected=peer.connected,
        heard_ago_s=peer.heard_ago_s if peer.HasField("heard_ago_s") else None,
        round_trip_s=peer.round_trip_s if peer.HasField("round_trip_s") else None,
        chosen=Slot(peer.chosen),
        lag=peer.lag,
        why=peer.why,
    )


def record_of(record: pb.Record) -> Record | None:
    """Convert a protobuf record; return None if the key does not exist."""
    return present(record) if record.HasField("value") else None


def present(record: pb.Record) -> Record:
    return tuple.__new__(Record, (record.create, record.mod, record.version, record.lease, record.value))
