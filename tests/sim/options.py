"""The random configuration of a run, chosen by swarm testing.

Each run draws *which* kinds of faults are on, and how strong each is, instead of running all of
them a little: many bugs need one kind to be frequent and another to be absent (Groce et al.,
"Swarm Testing", 2012). Limits are drawn too, because small ones expose edge cases.
"""

import random
from dataclasses import asdict, dataclass, fields, replace
from typing import Any

from journal.node import NodeConfig
from synod.testing.sim.settings import Settings
from tests.sim.divergence_options import with_divergence
from tests.sim.scenario_options import with_scenarios
from tests.sim.small_limits import small_config

FAULTS = (
    *(
        "loss",
        "repeat",
        "reorder",
        "edge_loss",
        "edge_late",
        "edge_repeat",
        "partition_s",
        "picky_s",
        "coup_s",
    ),
    *("clog_s", "crash_s", "power_s", "sync_error_s", "pause_node_s", "clock_jump_s", "transfer_s", "stop_s"),
    *(
        "outage_s",
        "install_crash",
        "members_s",
        "damage_s",
        "wipe_s",
        "put_back_s",
        "full_disk_s",
        "fill_disks_s",
        "clock_rates",
        "power_at_the_end",
    ),
    "client_death_s",
    "stall_s",
    "hung_disk_s",
    "client_cut_s",
    "ambush_s",
    "wrong_clock_s",
)
"""The options that enable faults, other than slow disks."""

KINDS = ("register", "bank", "counter", "set", "range", "lease", "scan", "many", "read", "outcome", "direct")
"""The kinds of worker operations; a run draws a weight for each."""


@dataclass(frozen=True, kw_only=True)
class Options(Settings):
    """The configuration of one run. Every field can be set with ``--set name=value``."""

    workers: int = 2
    """Concurrent loops of operations in each client."""
    pause_s: float = 0.08
    """The mean pause between two operations of a worker."""
    timeout_s: float = 4.0
    """A client's total timeout for one operation."""
    values_bytes: int = 16
    weights: tuple[int, ...] = (1,) * len(KINDS)
    tails: int = 1
    """The number of tails that each client keeps open."""
    slow_tails_s: float = 0.0
    replicas: int = 0
    scenarios: str = ""
    """Names of additional workloads to run (``scenarios.SCENARIOS``), separated by commas."""

    # -- the nodes ---------------------------------------------------------------------
    window_slots: int = 8
    pipeline_slots: int = 4
    entry_offers: int = 64
    offers_inflight: int = 4096
    reads_inflight: int = 4096
    accept_ahead_windows: int = 4
    paxos_message_bytes: int = 4096
    learn_bytes: int = 16384
    learn_slots: int = 64
    tail_recent_bytes: int = 65536
    tail_message_bytes: int = 16384
    scan_keys: int = 100
    cache_records: int = 1000
    flush_interval_s: float = 0.1
    write_queue_bytes: int = 1_000_000
    log_slots_retained: int = 4096
    """The number of log slots kept even after compaction. A node that lags further needs a snapshot."""
    log_reach_bytes: int = 1 << 27
    late_bytes: int = 1 << 24
    log_trim_step_slots: int = 50
    snapshot_chunk_bytes: int = 100_000
    snapshot_step_records: int = 500
    snapshot_idle_s: float = 60.0
    retain_revisions: int = 0
    """The leader automatically compacts history older than this many revisions; 0 disables that."""
    retain_s: float = 0.0
    """Likewise for history older than this. With both set, whichever keeps more applies."""
    disk_reserve_bytes: int = 4096
    scrub_interval_s: int = 3600
    # Format limits (``FOLD_*``), the same on all nodes.
    sessions: int = 10_000
    session_idle_revisions: int = 1_000_000
    recent_bytes: int = 8 * 1024 * 1024

    import_bytes: int = 0
    """The size of a bulk import: bytes that an additional client writes all at once."""

    # -- faults: mean seconds between two of a kind; 0: none ---------------------------
    picky_s: float = 0.0
    """Mean seconds between periods in which some links drop only certain message types."""
    coup_s: float = 0.0
    """Mean seconds between leadership transfers after which the old leader receives no peer messages."""
    ambush_s: float = 0.0
    """Mean seconds between partitions that isolate the leader just as it proposes an entry."""
    hung_disk_s: float = 0.0
    client_cut_s: float = 0.0
    """Mean seconds between disconnections of a client, each for about the TTL of its lease."""
    stall_s: float = 0.0
    """Mean seconds between pauses of the leader, longer than a lease's TTL but too brief for an election."""
    wrong_clock_s: float = 0.0
    """Mean seconds between changes of a minority's wall clocks, by hours or years."""
    compact_s: float = 0.0
    outage_s: float = 0.0
    """Mean seconds between outages of one node, so long that its peers trim the log that it needs."""
    members_s: float = 0.0
    """Mean seconds between membership changes: adding, removing or replacing a node, possibly the leader."""
    damage_s: float = 0.0
    """Mean seconds between disk corruptions: flipped bits, lost or swapped records, unreadable blocks."""
    wipe_s: float = 0.0
    """Mean seconds between losses of a whole disk."""
    put_back_s: float = 0.0
    """Mean seconds between rollbacks of a disk to an earlier copy."""
    divergence: str = ""
    """How the nodes' histories part, if they do: ``put_back`` or ``wrong_fold`` (``divergence.py``)."""
    story: str = ""
    """A name from ``stories.STORIES``, to run in place of the usual workload."""
    full_disk_s: float = 0.0
    client_death_s: float = 0.0
    spoiled_max: int = 1
    """The total number of nodes whose disks may be lost or corrupted; never more than a minority."""
    keeps_leases: bool = False
    """If true, no renewed lease may expire. Set in runs whose only faults are slow disks or brief pauses."""
    voters_max: int = 5
    """The maximum number of voters that the operator grows the cluster to."""
    power_at_the_end: bool = False
    """If true, all nodes lose power once more after the fault phase."""
    liveness: bool = False
    """If true, only a majority is healed at first after the fault phase, and it must commit."""

    @property
    def is_faultless(self) -> bool:
        return not (self.liveness or self.slow_disk_s or any(getattr(self, name) for name in FAULTS))

    def node_config(self, number: int) -> NodeConfig:
        return super().node_config(number) if self.link_mbit else small_config(self, number)

    def to_json(self) -> dict[str, Any]:
        return asdict(self)

    def with_settings(self, settings: list[str]) -> Options:
        """Apply ``name=value`` settings. Raises ``ValueError`` for an unknown name or a bad value."""
        types = {field.name: type(getattr(self, field.name)) for field in fields(self)}
        changed: dict[str, Any] = {}
        for setting in settings:
            name, equals, value = setting.partition("=")
            if not equals or name not in types:
                raise ValueError(f"{setting!r}: must be name=value, with one of {', '.join(sorted(types))}")
            kind = types[name]
            if kind is tuple:
                changed[name] = tuple(int(part) for part in value.split(","))
            elif kind is bool:
                changed[name] = value.lower() in ("1", "true", "yes")
            else:
                changed[name] = kind(value)
        return replace(self, **changed)

    def __str__(self) -> str:
        defaults = Options(seed=self.seed)
        return " ".join(
            f"{field.name}={getattr(self, field.name)}"
            for field in fields(self)
            if field.name in ("seed", "nodes") or getattr(self, field.name) != getattr(defaults, field.name)
        )


def draw(seed: int, *, pressure: bool | None = None, busy: bool = False) -> Options:
    """Draw the options for ``seed``. ``pressure`` forces or excludes many offers in flight with frequent
    leader changes (None: random). ``busy`` excludes the runs with almost no load, such as ``idle``."""
    rng = random.Random(f"synod-sim/options/{seed}")

    def on(probability: float, *values: float) -> float:
        """Return one of ``values`` with ``probability``, else 0."""
        value = rng.choice(values)
        return value if rng.random() < probability else 0.0

    timeout_s = rng.choice((0.15, 0.3, 0.3, 0.6))

    def every(probability: float, *timeouts: float) -> float:
        """Draw a fault's mean interval in seconds; ``timeouts`` are multiples of the election timeout."""
        return round(on(probability, *timeouts) * timeout_s, 4)

    options = Options(
        seed=seed,
        nodes=rng.choice((3, 3, 3, 3, 5, 5, 7)),
        clients=rng.choice((1, 2, 3, 4)),
        workers=rng.choice((1, 2, 3)),
        storm_s=rng.choice((4.0, 6.0, 8.0)),
        pause_s=rng.choice((0.03, 0.08, 0.2)),
        timeout_s=rng.choice((1.0, 3.0, 6.0)),
        values_bytes=rng.choice((4, 16, 64, 600)),
        weights=tuple(rng.choice((0, 0, 1, 2, 4)) for _ in KINDS),
        tails=rng.choice((0, 1, 2)),
        slow_tails_s=on(0.4, 0.2, 1.0),
        replicas=rng.choice((0, 0, 1)),
        election_timeout_s=timeout_s,
        window_slots=rng.choice((2, 4, 8, 32)),
        pipeline_slots=rng.choice((1, 2)),
        entry_offers=rng.choice((16, 16, 64)),
        offers_inflight=rng.choice((16, 64, 4096)),
        reads_inflight=rng.choice((2, 16, 4096)),
        accept_ahead_windows=rng.choice((1, 2, 4)),
        paxos_message_bytes=rng.choice((200, 2000, 100_000)),
        learn_bytes=rng.choice((200, 2000, 100_000)),
        learn_slots=rng.choice((2, 16, 256)),
        tail_recent_bytes=rng.choice((500, 5000, 500_000)),
        tail_message_bytes=rng.choice((200, 2000, 100_000)),
        scan_keys=rng.choice((2, 10, 1000)),
        cache_records=rng.choice((4, 40, 10_000)),
        flush_interval_s=rng.choice((0.02, 0.1, 1.0)),
        sessions=rng.choice((3, 10_000, 10_000, 10_000)),
        session_idle_revisions=rng.choice((30, 1_000_000, 1_000_000, 1_000_000)),
        recent_bytes=rng.choice((300, 8 * 1024 * 1024, 8 * 1024 * 1024)),
        latency_s=rng.choice((0.0005, 0.002, 0.01)),
        loss=on(0.5, 0.005, 0.03, 0.1),
        repeat=on(0.4, 0.02, 0.2),
        reorder=on(0.4, 0.02, 0.2),
        reorder_s=rng.choice((0.02, 0.2, 1.0)),
        edge_loss=on(0.5, 0.01, 0.1),
        edge_late=on(0.3, 0.01, 0.1),
        edge_repeat=on(0.3, 0.02, 0.2),
        partition_s=every(0.45, 3, 8, 16),
        picky_s=every(0.4, 1, 3, 8),
        coup_s=every(0.2, 4, 10),
        clog_s=every(0.2, 2, 8),
        crash_s=every(0.4, 4, 8, 16),
        crash_leader=rng.choice((0.2, 0.5, 0.9)),
        power_s=every(0.35, 6, 12),
        sync_error_s=every(0.2, 8),
        slow_disk_s=every(0.2, 4, 12),
        pause_node_s=every(0.2, 5, 12),
        clock_jump_s=every(0.15, 5),
        transfer_s=every(0.25, 3, 8),
        compact_s=every(0.35, 1, 4),
        stop_s=every(0.15, 8),
        client_death_s=on(0.25, 1.0, 3.0),
        down_s=round(timeout_s * rng.choice((0.1, 1.0, 4.0)), 4),
        lull=rng.choice((0.0, 0.3, 0.6)),
        disk_s=rng.choice((0.0003, 0.002, 0.02)),
        clock_rates=on(0.3, 0.01, 0.05),
        power_at_the_end=rng.random() < 0.3,
    )
    is_drawn = rng.random() < 0.35
    if is_drawn if pressure is None else pressure:
        options = replace(
            options,
            clients=3,
            workers=rng.choice((2, 4)),
            pause_s=rng.choice((0.005, 0.02)),
            weights=tuple(
                {"register": 4, "read": 1, "direct": 4, "bank": rng.choice((0, 1))}.get(kind, 0)
                for kind in KINDS
            ),
            tails=rng.choice((0, 1)),
            replicas=0,
            values_bytes=4,
            storm_s=rng.choice((2.0, 4.0)),
            election_timeout_s=rng.choice((0.1, 0.2)),
            pipeline_slots=rng.choice((2, 8, 32)),
            entry_offers=rng.choice((1, 2, 16)),
            latency_s=rng.choice((0.002, 0.008)),
            picky_s=round(rng.choice((1, 3)) * 0.15, 4),
            coup_s=round(on(0.5, 2, 5) * 0.15, 4),
            transfer_s=round(on(0.5, 1, 3) * 0.15, 4),
            partition_s=round(on(0.5, 2, 5) * 0.15, 4),
            crash_s=round(on(0.5, 3, 8) * 0.15, 4),
            disk_s=rng.choice((0.0003, 0.005)),
            lull=rng.choice((0.0, 0.3)),
        )
    options = _with_disks_and_members(options, rng)
    # A separate generator, so that existing seeds keep their other options.
    apart = random.Random(f"synod-sim/put-back/{seed}")
    if not options.members_s and apart.random() < 0.25:
        options = replace(options, put_back_s=round(apart.choice((2, 6)) * options.election_timeout_s, 4))
    lasting = random.Random(f"synod-sim/lasting/{seed}")
    if lasting.random() < 0.2:
        options = replace(options, hung_disk_s=round(8 * options.election_timeout_s, 4))
    if rng.random() < 0.03:
        options = only_slow_disks(options)
    elif apart.random() < 0.03:
        options = only_stalls(options)
    elif pressure is None and apart.random() < 0.03:
        options = only_full_disks(options)
    elif pressure is None and not busy and lasting.random() < 0.2:
        options = idle(options)
    elif pressure is None and not busy and lasting.random() < 0.08:
        options = slow_hardware(options)
    elif pressure is None and not busy and seed % 9 == 0:
        options = only_lasting_faults(options)
    options = replace(options, liveness=seed % 3 == 0)
    if options.nodes == 7:  # keep a run's cost in bounds
        options = replace(options, storm_s=min(options.storm_s, 4.0), clients=min(options.clients, 2))
    if not any(options.weights):
        options = replace(options, weights=(1,) * len(KINDS))
    options = replace(options, one_address=random.Random(f"synod-sim/address/{seed}").random() < 0.25)
    if not busy:
        options = _with_wrong_clocks(options)
    options = with_scenarios(options, may_be_fleet=pressure is None)
    return _maybe_a_story(with_divergence(options)) if pressure is None and not busy else options


def _maybe_a_story(options: Options) -> Options:
    """Replace some runs by a story, with the network's faults that they have drawn, and a few crashes."""
    rng = random.Random(f"synod-sim/stories/{options.seed}")
    story = rng.choices(("restores", "followers", ""), (4, 2, 94))[0]
    if not story:
        return options
    kept = ("latency_s", "repeat", "reorder", "edge_repeat", "disk_s", "clock_rates")
    faults = ("partition_s", "crash_s", "power_s", "pause_node_s", "transfer_s")
    return replace(
        Options(seed=options.seed, story=story, loss=min(options.loss, 0.03)),
        nodes=rng.choice((3, 3, 5)) if story == "restores" else 3,
        **{name: getattr(options, name) for name in kept},
        **{name: 6.0 for name in faults if rng.random() < 0.3},
    )


def _with_disks_and_members(options: Options, rng: random.Random) -> Options:
    """Draw log trimming, disk faults and membership changes independently, so that all combinations occur."""
    timeout_s = options.election_timeout_s

    def every(probability: float, *timeouts: float) -> float:
        value = rng.choice(timeouts)
        return round(value * timeout_s, 4) if rng.random() < probability else 0.0

    members_s = every(0.35, 1, 2, 5)
    if rng.random() < 0.4:
        options = replace(
            options,
            log_slots_retained=rng.choice((1, 10, 40)),
            log_trim_step_slots=rng.choice((3, 50)),
            snapshot_chunk_bytes=rng.choice((200, 2000, 100_000)),
            snapshot_step_records=rng.choice((3, 20, 500)),
            snapshot_idle_s=rng.choice((0.5, 2.0, 5.0)),
            retain_revisions=rng.choice((0, 1, 10, 40)),
            compact_s=options.compact_s or round(rng.choice((1, 3)) * timeout_s, 4),
            outage_s=every(0.8, 3, 8),
            install_crash=rng.choice((0.0, 0.5)),
            log_reach_bytes=rng.choice((1, 500, 3_000, 1 << 27)),
            late_bytes=rng.choice((1, 4_000, 40_000, 1 << 24)),
        )
    return replace(
        options,
        members_s=members_s,
        # With membership changes, one node is a minority of the smallest possible configuration.
        spoiled_max=1 if members_s else (options.nodes - 1) // 2,
        voters_max=max(options.nodes, rng.choice((4, 5))),
        damage_s=every(0.25, 1, 3, 8),
        scrub_interval_s=rng.choice((1, 3, 3600)),
        write_queue_bytes=rng.choice((300, 5000, 1_000_000)),
        wipe_s=every(0.15, 8),
        wiped_returns=not members_s and rng.random() < 0.7,
        full_disk_s=every(0.12, 4, 10),
        disk_reserve_bytes=rng.choice((500, 4096, 20_000)),
    )


def _with_wrong_clocks(options: Options) -> Options:
    """Add wrong clocks and retention by age to some runs, except those that allow only certain faults."""
    rng = random.Random(f"synod-sim/wrong-clocks/{options.seed}")
    if options.keeps_leases or options.fill_disks_s or options.pause_s >= 1 or rng.random() > 0.2:
        return options
    return replace(
        options,
        wrong_clock_s=round(rng.choice((2, 5)) * options.election_timeout_s, 4),
        retain_s=rng.choice((1.5, 3.0, 6.0)),
        clock_jump_s=0.0,  # which would make a majority wrong
    )


def idle(options: Options) -> Options:
    """Return options for an almost idle cluster: each worker makes one call, then at most holds leases. No
    later write then overwrites a value that a deposed leader left behind."""
    rng = random.Random(f"synod-sim/idle/{options.seed}")
    leases = rng.random() < 0.8
    if rng.random() < 0.6 or options.fill_disks_s:
        options = replace(_with_leases_and_no_faults(options), members_s=options.members_s)
    return replace(
        options,
        clients=rng.choice((1, 2)),
        workers=1,
        pause_s=1e6,
        weights=tuple(int(kind == "read" or (kind == "lease" and leases)) for kind in KINDS),
        tails=0,
        replicas=0,
        compact_s=0.0,
        retain_revisions=0,
        storm_s=10.0,
        election_timeout_s=0.3,
        ambush_s=0.3,
        keeps_leases=False,
        client_cut_s=rng.choice((0.0, 1.0, 3.0)),
        scenarios=rng.choice(("", "", "idle_lock", "quiet")),
    )


def slow_hardware(options: Options) -> Options:
    """Return default settings with low-bandwidth or high-latency links, slow disks, and a bulk import."""
    rng = random.Random(f"synod-sim/slow-hardware/{options.seed}")
    link_mbit, import_mb = rng.choice(((10, 4), (10, 8), (30, 10), (100, 16)))
    return Options(
        seed=options.seed,
        nodes=rng.choice((3, 3, 5)),
        clients=1,
        workers=1,
        tails=0,
        pause_s=1.0,
        weights=tuple(int(kind in ("register", "read")) for kind in KINDS),
        storm_s=16.0,
        timeout_s=10.0,
        election_timeout_s=1.0,
        window_slots=32,
        disk_reserve_bytes=64 << 20,
        link_mbit=float(link_mbit),
        import_bytes=import_mb * 1_000_000,
        latency_s=rng.choice((0.001, 0.15)),
        sync_s=rng.choice((0.0, 0.0, 1.0)),
        crash_s=rng.choice((0.0, 6.0)),
        crash_leader=0.8,
        down_s=3.0,
        shared_uplink=import_mb != 8 and rng.random() < 0.5,
    )


def only_lasting_faults(options: Options) -> Options:
    """Return options with almost no fault phase, so that the permanent faults of a minority of the nodes
    (``liveness.py``) hit a cluster that has a leader."""
    calm = _with_leases_and_no_faults(options)
    return replace(calm, keeps_leases=False, liveness=True, storm_s=0.5, clients=1, workers=1, tails=0)


def only_slow_disks(options: Options) -> Options:
    return replace(_with_leases_and_no_faults(options), slow_disk_s=3 * options.election_timeout_s)


def only_stalls(options: Options) -> Options:
    """Return options whose only fault is a briefly paused leader. The election timeout is long, so that the
    leader stays in office and must not count the pause against leases."""
    calm = _with_leases_and_no_faults(options)
    return replace(calm, election_timeout_s=2.0, stall_s=1.0, slow_disk_s=0.0, storm_s=6.0)


def only_full_disks(options: Options) -> Options:
    """Return options whose only fault is full disks. The load is small relative to the reserved space, so
    that a node has time to notice, as on a real disk."""
    return replace(
        _with_leases_and_no_faults(options),
        fill_disks_s=0.1,
        slow_disk_s=0.0,
        keeps_leases=False,
        storm_s=10.0,
        disk_reserve_bytes=120_000,
        clients=min(options.clients, 2),
        workers=1,
        pause_s=max(options.pause_s, 0.08),
        values_bytes=min(options.values_bytes, 64),
        election_timeout_s=0.3,
        disk_s=min(options.disk_s, 0.002),
    )


def _with_leases_and_no_faults(options: Options) -> Options:
    defaults = Options(seed=options.seed)
    faults = {name: getattr(defaults, name) for name in FAULTS}
    weights = tuple(
        2 if kind == "lease" else weight for kind, weight in zip(KINDS, options.weights, strict=True)
    )
    return replace(options, **{**faults, "keeps_leases": True, "weights": weights})
