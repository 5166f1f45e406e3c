"""The nodes' configuration in a run: limits that are small enough for a few clients to reach."""

from journal.limits import Limits
from journal.node import NodeConfig
from journal.paxos.config import PaxosConfig
from journal.types import NodeId
from synod.testing.sim.settings import endpoint
lazy from tests.sim.options import Options


def limits_of(options: Options) -> Limits:
    if options.link_mbit:
        return Limits()
    return Limits(
        value_bytes_max=4096,
        offer_bytes_max=8192,
        batch_offers_max=options.entry_offers,
        batch_bytes_max=32768,
        entry_offers_max=options.entry_offers,
        entry_bytes_max=40000,
        window_slots_max=options.window_slots,
        offers_inflight_max=options.offers_inflight,
        reads_inflight_max=options.reads_inflight,
        learn_bytes_max=options.learn_bytes,
        scan_keys_max=options.scan_keys,
        tail_message_bytes_max=options.tail_message_bytes,
        tail_recent_bytes_max=options.tail_recent_bytes,
        space_cache_records_max=options.cache_records,
        log_slots_retained=options.log_slots_retained,
        log_reach_bytes=options.log_reach_bytes,
        late_bytes=options.late_bytes,
        log_trim_step_slots=options.log_trim_step_slots,
        snapshot_chunk_bytes_max=options.snapshot_chunk_bytes,
        snapshot_step_records=options.snapshot_step_records,
        snapshot_idle_s=options.snapshot_idle_s,
        write_queue_bytes_max=options.write_queue_bytes,
        disk_reserve_bytes=options.disk_reserve_bytes,
        scrub_interval_s=options.scrub_interval_s,
        scrub_records_per_step=100,
    )


def small_config(options: Options, number: int) -> NodeConfig:
    timeout = options.election_timeout_s
    return NodeConfig(
        node=NodeId(number),
        cluster="sim",
        endpoint=endpoint(number),
        limits=limits_of(options),
        paxos=PaxosConfig(
            node=NodeId(number),
            window_slots_max=options.window_slots,
            election_timeout_s=timeout,
            heartbeat_interval_s=timeout / 5,
            retry_interval_s=timeout / 4,
            message_bytes_max=options.paxos_message_bytes,
            learn_slots_max=options.learn_slots,
            accept_ahead_windows_max=options.accept_ahead_windows,
        ),
        tick_interval_s=timeout / 10,
        read_timeout_s=2 * timeout,
        stop_timeout_s=2 * timeout,
        flush_interval_s=options.flush_interval_s,
        retain_revisions=options.retain_revisions,
        retain_s=options.retain_s,
        pipeline_slots_max=min(options.pipeline_slots, options.window_slots),
    )
