"""A node's Prometheus metrics, built from its counters and status at each scrape.

Nothing here runs between scrapes. A metric's name is ``synod_``, then the quantity, then its unit;
counters add ``_total``. ``make reference`` lists all of them in ``docs/reference/options.md``, and a test
compares that table with what is served.
"""

import time
from collections.abc import Iterator
from http import HTTPStatus

from prometheus_client.core import GaugeMetricFamily, HistogramMetricFamily, Metric

from journal.http import Page, Reply, Request, Respond, by_path, text
from journal.http.readers import for_readers
from journal.program.metric_families import (
    add,
    counter,
    counter_by,
    gauge,
    gauge_by,
    gauge_table,
    histogram,
    page,
)
from journal.program.monitoring import version
from journal.security.access import Access
from journal.security.credentials import Tls
from journal.security.policy import Caller
from journal.security.records import is_revoked
from journal.status import ALARMS, WRITE_STUCK_S, NodeStatus
lazy from journal.node import Node

_VERSION = version()
"""Read at startup, since an upgrade may replace the package under a running node."""


def _metrics_of(node: Node) -> Iterator[Metric]:
    """Yield all ``synod_`` metrics of one node. Collect them in the node's own thread."""
    status = node.status()
    yield from _leadership(node, status)
    yield from _entries(node)
    yield from _offers(node, status)
    yield from _requests(node, status)
    yield from _peers(node, status)
    yield from _state(node, status)


def _leadership(node: Node, status: NodeStatus) -> Iterator[Metric]:
    counters = node.counters
    info = {
        "node": str(status.node),
        "cluster": status.cluster,
        "endpoint": status.endpoint,
        "version": _VERSION,
    }
    yield gauge_table(
        "synod_node_info", "Always 1; the labels identify the node.", list(info), {tuple(info.values()): 1}
    )
    yield gauge("synod_has_leader", "1 if the node knows a leader.", status.leader is not None)
    yield gauge("synod_is_leader", "1 if the node leads.", status.role == "leader")
    yield gauge("synod_ready", "1 if /readyz succeeds.", not node.not_ready())
    yield counter("synod_leader_changes", "Leader changes that the node has seen.", counters.leader_changes)
    yield gauge("synod_ballot_round", "The round of the promised ballot.", int(status.ballot.split(".")[0]))
    on = {alarm.name for alarm in node.alarms()}
    yield gauge_by("synod_alarm", "1 while the alarm is on.", "alarm", {name: name in on for name in ALARMS})
    yield gauge("synod_uptime_seconds", "Time since the node started.", status.uptime_s)
    agrees = not node.journal_clock.problem()
    yield gauge("synod_clock_agrees", "1 while its clock agrees with the journal's.", agrees)
    ends_s = status.identity_ends_s
    yield gauge_by(
        "synod_identity_left_seconds",
        "Time until the node's certificate expires.",
        "identity",
        {f"node/{status.node}": ends_s - time.time()} if ends_s else {},
    )


def _entries(node: Node) -> Iterator[Metric]:
    counters = node.counters
    yield counter(
        "synod_entries_proposed", "Entries of offers proposed as leader.", counters.entries_proposed
    )
    yield counter("synod_entries_committed", "Entries chosen.", counters.entries_committed)
    yield counter("synod_entries_applied", "Entries folded.", counters.entries_applied)
    yield gauge("synod_entries_pending", "Slots in flight as leader.", node.slots_in_flight)
    yield histogram(
        "synod_entry_offers", "Offers per proposed entry (the batch size).", counters.entry_offers
    )
    yield histogram(
        "synod_commit_seconds",
        "Time from proposing an entry to folding it, as leader: a round trip and the slower sync.",
        counters.commit_s,
    )
    yield histogram("synod_log_sync_seconds", "Duration of a synced log write.", counters.sync_s)
    yield histogram("synod_fold_seconds", "Time to fold one entry.", counters.fold_s)


def _offers(node: Node, status: NodeStatus) -> Iterator[Metric]:
    counters = node.counters
    yield counter("synod_offers_proposed", "Offers proposed as leader.", counters.offers_proposed)
    yield counter("synod_offers_applied", "Offers folded, accepted or not.", counters.offers_applied)
    yield counter("synod_offers_accepted", "Offers that got a revision.", counters.offers_accepted)
    yield counter_by(
        "synod_offers_rejected", "Offers rejected in the fold, by reason.", "reason", counters.offers_rejected
    )
    yield counter_by(
        "synod_offers_rejected_early",
        "Offers answered by the leader's early check, without a slot; by reason.",
        "reason",
        node.rejected_early,
    )
    yield gauge("synod_offers_pending", "Offers admitted and not yet answered.", status.offers_inflight)


def _requests(node: Node, status: NodeStatus) -> Iterator[Metric]:
    counters = node.counters
    yield counter_by(
        "synod_requests_refused",
        "Requests answered with an error, by its name.",
        "error",
        counters.requests_refused,
    )
    yield counter_by(
        "synod_limits_hit", "Requests refused because of a named limit.", "limit", counters.limits_hit
    )
    yield counter_by(
        "synod_reads",
        "Reads served (and initial snapshots of tails), by consistency.",
        "consistency",
        counters.reads,
    )
    yield gauge("synod_tails", "Open tails.", status.tails)
    yield gauge("synod_tail_lag_revisions", "Lag of the slowest tail.", node.tails.lag)


def _peers(node: Node, status: NodeStatus) -> Iterator[Metric]:
    peers = {str(peer.node): peer for peer in status.peers}
    links = {str(number): link for number, link in node.links().items()}
    yield gauge_by(
        "synod_peer_connected",
        "1 if the stream to the peer is connected.",
        "peer",
        {name: peer.connected for name, peer in peers.items()},
    )
    yield gauge_by(
        "synod_peer_lag_slots",
        "How far the peer is behind this node, by its last report; 0 unless this node leads.",
        "peer",
        {name: peer.lag for name, peer in peers.items()},
    )
    yield gauge_by(
        "synod_peer_silence_seconds",
        "Time since the last message from the peer.",
        "peer",
        {name: peer.heard_ago_s for name, peer in peers.items() if peer.heard_ago_s is not None},
    )
    round_trips = HistogramMetricFamily(
        "synod_peer_round_trip_seconds", "Round-trip time of a ping, sent each second.", labels=["peer"]
    )
    for name, link in links.items():
        if link.round_trips is not None:
            add(round_trips, [name], link.round_trips)
    yield round_trips
    yield gauge_by(
        "synod_peer_queue_bytes",
        "Bytes queued for sending to the peer.",
        "peer",
        {name: link.queue_bytes for name, link in links.items()},
    )
    yield counter_by(
        "synod_peer_dropped_messages",
        "Messages that did not fit the queue.",
        "peer",
        {name: link.dropped for name, link in links.items()},
    )
    yield counter(
        "synod_inbox_dropped_messages", "Messages that were dropped on receipt.", node.counters.inbox_dropped
    )


def _state(node: Node, status: NodeStatus) -> Iterator[Metric]:
    counters = node.counters
    yield gauge("synod_revision", "This node's revision.", status.revision)
    yield gauge("synod_compacted_revision", "The oldest revision that can be read.", status.compacted)
    yield gauge(
        "synod_compacting",
        "1 while history is being removed, live keys indexed, or old log summarized.",
        node.is_compacting,
    )
    yield gauge("synod_applied_slot", "The last slot folded.", status.applied)
    yield gauge("synod_chosen_slot", "The last slot known chosen, without gaps.", status.chosen)
    yield gauge("synod_lag_slots", "How far behind the node is, as far as it knows.", status.lag)
    yield gauge("synod_log_first_slot", "The oldest slot that is still in the log.", node.space.slots.first)
    yield gauge(
        "synod_snapshot_fetching",
        "1 while the node fetches or installs a snapshot to catch up.",
        node.is_fetching_snapshot,
    )
    yield counter("synod_snapshots_installed", "Snapshots installed here.", counters.snapshots_installed)
    yield counter(
        "synod_snapshot_sent_bytes",
        "Snapshot bytes sent to nodes that catch up.",
        counters.snapshot_sent_bytes,
    )
    yield counter(
        "synod_snapshot_received_bytes", "Snapshot bytes from peers.", counters.snapshot_received_bytes
    )
    yield gauge("synod_leases", "Active leases.", status.leases)
    yield counter("synod_leases_expired", "Leases expired by this node as leader.", counters.leases_expired)
    yield counter("synod_calls_forwarded", "Calls passed on to the leader.", counters.calls_forwarded)
    yield gauge("synod_history_bytes", "Approximate size of the retained history.", status.history_bytes)
    yield gauge("synod_disk_used_bytes", "Approximate size of the data directory.", status.disk_bytes)
    family = GaugeMetricFamily("synod_disk_free_bytes", "Free space for the data directory.", labels=())
    if status.disk_free_bytes is not None:
        family.add_metric((), status.disk_free_bytes)
    yield family


def handler_of(node: Node, access: Access | None) -> Respond:
    """Return the handler of a node's monitoring port."""

    def read(key: bytes) -> bytes | None:
        record = node.space.get(key)
        return record.value if record is not None else None

    async def is_caller_revoked(caller: Caller) -> bool:
        return caller.identity is not None and is_revoked(read, caller.identity, caller.serial)

    return for_readers(by_path(pages(node)), access.tls if access else Tls.OFF, is_caller_revoked)


def pages(node: Node) -> dict[str, Page]:
    """Return a node's HTTP handlers, by path."""

    def livez(_request: Request) -> Reply:
        stuck_s = node.write_under_way_s
        if stuck_s > WRITE_STUCK_S:
            return text(f"the disk has not responded for {stuck_s:.0f} s", HTTPStatus.SERVICE_UNAVAILABLE)
        return text("ok")

    def readyz(_request: Request) -> Reply:
        reason = node.not_ready()
        return text(reason, HTTPStatus.SERVICE_UNAVAILABLE) if reason else text("ok")

    return {"/metrics": page(lambda: _metrics_of(node)), "/livez": livez, "/readyz": readyz}
