"""One simulation run: start a cluster and its clients, inject faults, heal, and check the result."""

import re
import time
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

import trio

import journal.intake.admission
import journal.intake.disk_pace
import journal.intake.rewrites
import journal.node.disk.maintenance
import journal.node.fold.folding
import journal.node.fold.summarizer
import journal.node.fold.tails
import journal.node.loop
import journal.space.copies
import journal.space.dead_ranges
import journal.space.leases
import journal.space.live
import journal.space.moves
import journal.space.recent
import journal.space.sessions
import journal.space.spans
import journal.space.versions
import journal.space.work
from journal.client import ClientConfig, Journal, OfferRejected, OfferUnknown, connect
from journal.connection import LOCAL
from journal.errors import JournalError, RecordDamaged, SpaceFull, StorageError
from journal.intake.footprint import ROWS_TOGETHER
from journal.intake.rewrites import CHECKED_ROW_WORK
from journal.node import Node
from journal.node.disk.capacity import DiskSpace
from journal.offers import Offer, Put
from journal.types import Revision
from synod.history.check import check
from synod.history.client import record_json, record_tail, text
from synod.history.format import HistoryInvalid
from synod.testing.sim import determinism
from synod.testing.sim.agenda import Line, Violation
from synod.testing.sim.edge import DirectConnector, direct_connection
from synod.testing.sim.host import Host
from synod.testing.sim.observer import Observer
from tests.sim import divergence, faults, imports, liveness, members, stories
from tests.sim.memory import small_limits
from tests.sim.options import Options
from tests.sim.scenarios import run_scenarios
from tests.sim.workload import client_config, run_client
from tests.sim.world import World


@dataclass(slots=True)
class Result:
    options: Options
    violations: list[Violation]
    lines: list[Line] = field(default_factory=list)
    counts: dict[str, int] = field(default_factory=dict)
    digest: str = ""
    virtual_s: float = 0.0
    cpu_s: float = 0.0
    details: str = ""
    """The history checker's full report."""
    events: list[dict[str, Any]] | None = None

    @property
    def ok(self) -> bool:
        return not self.violations

    @property
    def rule(self) -> str:
        return self.violations[0].rule if self.violations else ""


def simulate(options: Options, *, trace: bool = False, digest: bool = False) -> Result:
    """Run one simulation. Every failure is reported as a violation in the result."""
    world = World(options, trace=trace, digest=digest)
    if options.story:
        world.watch = Observer()  # type: ignore[assignment]
    began = time.process_time()
    virtual_s = 0.0
    with _format(options):
        phases = divergence.run_phases if options.divergence else _run_phases
        phases = stories.tell_story if options.story else phases
        try:
            virtual_s = determinism.run(options.seed, partial(world.run, partial(phases, world)))
        except Exception as error:  # from the client library, trio or the simulator
            text = "".join(traceback.format_exception(error)[-12:])
            world.violations.append(Violation(0.0, "a run ends without an exception", f"{error!r}\n{text}"))
    result = Result(options, world.violations, world.lines, virtual_s=virtual_s)
    result.counts = _counts(world)
    if result.ok and not (options.story or options.divergence):
        _check_history(world, result)
    world.digest("end", [str(violation) for violation in result.violations])
    result.digest = world.hexdigest
    result.events = world.recorder.events
    result.cpu_s = time.process_time() - began
    return result


@contextmanager
def _format(options: Options) -> Iterator[None]:
    """Override the fold's constants, such as the session limit, with the run's options, for all nodes
    alike."""
    constants: list[tuple[object, str, object]] = [
        (journal.space.sessions, "FOLD_SESSIONS_MAX", options.sessions),
        (journal.space.sessions, "FOLD_SESSION_IDLE_REVISIONS_MAX", options.session_idle_revisions),
        (journal.space.recent, "FOLD_RECENT_BYTES_MAX", options.recent_bytes),
        # Not drawn with the options, which would change the run of every seed.
        (journal.space.spans, "SPAN_KEYS", (1, 2, 4, 16)[options.seed % 4]),
        (journal.space.spans, "SPAN_RANGES", (1, 1_024, 3)[options.seed // 6 % 3]),
        (journal.space.spans, "GAPS_KEPT", (0, 7, 1)[options.seed // 7 % 3]),
        (journal.space.dead_ranges, "RANGE_DELETIONS", (2, 128, 5)[options.seed // 9 % 3]),
        (journal.intake.rewrites, "TOMBSTONES_MIN", (64, 1, 64, 3, 64, 1, 64)[options.seed % 7]),
        # So that the check of an old condition on a few keys is a long one (``intake.aside``).
        (journal.intake.rewrites, "CHECKED_ROW_WORK", 20 if options.seed % 7 in (1, 3) else CHECKED_ROW_WORK),
        (journal.intake.rewrites, "ROWS_TOGETHER", 3 if options.seed % 7 in (1, 3) else ROWS_TOGETHER),
        (journal.space.live, "REINDEX_ROWS_MAX", (3, 20, 100)[options.seed % 3]),
        (journal.space.live, "REPLAY_KEYS_MAX", (0, 10, 50, 200, 8_192)[options.seed % 5]),
        (journal.space.copies, "KEYS_MIN", (1, 1, 8)[options.seed // 4 % 3]),
        (journal.space.copies, "PIECE_KEYS", (1, 3, 64)[options.seed // 5 % 3]),
        (journal.space.copies, "DROP_DIVISOR", (0, 2)[options.seed // 8 % 2]),
        (journal.node.disk.maintenance, "COPY_ROUND_S", (0.1, 2.0, 0.5)[options.seed // 3 % 3]),
        (journal.space.versions, "TOMBSTONES_CACHED_MAX", (0, 16_384, 3)[options.seed // 2 % 3]),
    ]
    if options.seed % 5 in (1, 3):  # every old value of a slot that is folded in steps moves on its own
        constants += [
            (journal.space.moves, "KEPT_BYTES_MAX", 0),
            (journal.space.moves, "VALUE_BYTES_MIN", 0),
            (journal.space.moves, "BATCH_BYTES", 1),
            (journal.space.leases, "SMALL_BYTES", 50),
            (journal.space.versions, "READ_BYTES_MAX", 300),
        ]
    if options.seed % 4 == 3 and not options.link_mbit:  # each disk is behind for a third of the time
        constants += [
            (DiskSpace, "_is_disk_behind", lambda space: space._clock.now() % 0.9 < 0.3),
            (journal.intake.disk_pace, "BYTES_PER_S", 4_000),
        ]
    if options.seed % 3 == 2:  # a run is too short for filtered tails to meet a summary of the usual size
        constants += [
            (journal.node.fold.summarizer, "RUN_SLOTS_MIN", 2),
            (journal.node.fold.summarizer, "RUN_SLOTS_MAX", 6),
            (journal.node.fold.summarizer, "LONG_BYTES", (16_384, 0)[options.seed // 12 % 2]),
            (journal.node.fold.summarizer, "STEP_SLOTS", (64, 1)[options.seed // 3 % 2]),
            (journal.node.fold.summarizer, "STEP_PUTS", (2, 128, 128)[options.seed // 3 % 3]),
            # With one step a tick, summaries fall behind, and compactions, kills and snapshots overtake them.
            (journal.node.disk.maintenance, "SUMMARY_STEPS_PER_TURN", (100, 1)[options.seed // 6 % 2]),
            (journal.node.fold.tails, "NEAR_BYTES_MAX", -1),
        ]
    if options.seed % 13 == 11:  # as if every read were slow: no time passes within a simulated turn
        pausing = journal.space.work, journal.intake.admission, journal.node.fold.folding, journal.node.loop
        constants += [(module, "PAUSE_AFTER_S", 0.0) for module in pausing]
    constants += small_limits(options)
    was = [(module, name, getattr(module, name)) for module, name, _value in constants]
    try:
        for module, name, value in constants:
            setattr(module, name, value)
        yield
    finally:
        for module, name, value in was:
            setattr(module, name, value)


async def _run_phases(world: World) -> None:
    options = world.options
    stop = trio.Event()
    world.wrong_clocks.set_at_start()
    async with trio.open_nursery() as clients:
        if options.scenarios:
            clients.start_soon(run_scenarios, world, stop)
        for number in range(options.clients):
            clients.start_soon(_clients, world, number, stop)
        if options.import_bytes:
            clients.start_soon(imports.run_import, world)
        await faults.storm(world)
        stop.set()
        if options.liveness:
            await _commit_with_a_majority(world)
        world.heal()
    world.log(0, "the clients are done")
    await _converge(world, "after the storm")
    if options.power_at_the_end:
        for host in needed(world):
            host.kill(power=True)
        for host in world.hosts.values():
            host.start_if_down()
        await _converge(world, "after the last power loss")
    world.finality.check()
    if options.import_bytes and options.is_faultless:
        imports.check_cost(world)
    await _record_end(world)
    _compare(world)


def _compare(world: World) -> None:
    """Check that all nodes agree on state that the log's hash omits: compaction, leases, session count."""
    states: dict[int, object] = {}
    for host in needed(world):
        node = host.node
        if node is not None and node.space.applied == world.watch.applied:
            space = node.space
            leases = {lease: (grant.ttl_ms, sorted(grant.keys)) for lease, grant in space.leases.items()}
            states[host.number] = (space.compacted, sorted(leases.items()), space.sessions)
    first = next(iter(states.values()), None)
    for number, state in states.items():
        if state != first:
            text = f"node {number} and node {min(states)} differ: {state} and {first}"
            world.violate("nodes that folded the same slots are in the same state", text[:600])
            return


async def _clients(world: World, number: int, stop: trio.Event) -> None:
    """Run a client, and replace it with a new one whenever it is killed."""
    options = world.options
    rng = world.rng(f"death/{number}")
    place = -1 - number
    while not stop.is_set():
        with trio.CancelScope() as scope:
            if options.client_death_s and world.is_storm:
                dies = rng.expovariate(1 / options.client_death_s)

                def die(scope: trio.CancelScope = scope, place: int = place) -> None:
                    if world.is_storm:
                        world.log(0, f"client c{-place} dies")
                        scope.cancel()

                world.after(dies, die)
            await run_client(world, world.recorder, place, stop)
        place -= options.clients


def needed(world: World) -> list[Host]:
    """Return the nodes that must work after healing: the members that have not lost their data."""
    numbers = members.now(world).nodes
    return [
        host
        for number, host in world.hosts.items()
        if number in numbers and not host.is_lost and not host.has_lost_promises
    ]


# -- after healing ---------------------------------------------------------------------------------


def _progress_limit_s(options: Options) -> float:
    # A node that is still down or stopping comes back within 3 s; then some elections may collide.
    # A slow disk must still finish its last write, and a lagging node catches up in small batches.
    # A node that needs a snapshot may have to wait until another node's snapshot times out.
    limit = 10.0 + 30 * options.election_timeout_s + options.disk_s * 300
    if options.log_slots_retained < 4096:
        limit += 3 * options.snapshot_idle_s
    return limit


def _connect_directly(world: World, name: str) -> connect:
    options = world.options
    attempt_s = ClientConfig().attempt_timeout_s if options.link_mbit else 1.0
    config = replace(
        client_config(options), timeout_s=_progress_limit_s(options), attempt_timeout_s=attempt_s
    )
    endpoints = [host.endpoint for host in needed(world)]
    return connect(endpoints, connector=DirectConnector(world), config=config, rng=world.rng(name))


async def _commit_with_a_majority(world: World) -> None:
    """Heal only a majority of the nodes, and check that each of a series of offers commits in time. The
    series is longer than a lagging follower can accept without catching up."""
    options, rng = world.options, world.rng("liveness")
    minority = liveness.choose_minority(world, rng)
    world.heal(minority)
    for host in minority:
        liveness.add_lasting_faults(world, host, rng)
    limit = _progress_limit_s(options)
    count = 5 if options.link_mbit else options.window_slots * options.accept_ahead_windows + 5
    async with _connect_directly(world, "majority") as journal:
        for number in range(count):
            with trio.move_on_after(limit) as scope:
                await _commit_probe(world, journal, f"majority {number}")
            if scope.cancelled_caught:
                states = "; ".join(f"{host.number}: {_describe_node(host.node)}" for host in needed(world))
                world.violate(liveness.RULE, f"offer {number} not within {limit:g} s: {states}")


async def _converge(world: World, when: str) -> None:
    """Check progress within a bounded time: an offer is accepted, and all nodes reach the same state."""
    timeout, limit = world.options.election_timeout_s, _progress_limit_s(world.options)
    began = world.now
    with trio.move_on_after(limit) as scope:
        # Corruption must be repaired without the help of a new write.
        while any(host.node and host.node.parts.core.lost for host in needed(world)):  # noqa: ASYNC110
            await trio.sleep(timeout / 10)
        async with _connect_directly(world, when) as journal:
            if not await _commit_probe(world, journal, when):
                return
        while not _settled(world):  # noqa: ASYNC110  # polling is free on virtual time
            await trio.sleep(timeout / 10)
    if scope.cancelled_caught:
        config = members.now(world)
        states = "; ".join(f"{host.number}: {_describe_node(host.node)}" for host in needed(world))
        world.violate(
            "progress after healing",
            f"{when}, no agreement within {limit:g} s among voters {sorted(config.voter_ids)} and learners"
            f" {[int(member.node) for member in config.learners]}, at slot {world.watch.applied}: {states}",
        )
    world.log(0, f"settled {when} in {world.now - began:.2f} s")


def _describe_node(node: Node | None) -> str:
    if node is None:
        return "down"
    status = node.status()
    return f"{status.role} applied={status.applied} chosen={status.chosen} {status.ballot} {status.health}"


async def _commit_probe(world: World, journal: Journal, when: str) -> bool:
    """Get one offer accepted. Retry on ``SpaceFull``, which may still be reported just after healing."""
    while True:
        label = f"fair weather {when} {world.now:.3f}"
        number = world.recorder.number()
        mutation = {"put": "fair", "value": when}
        world.recorder.invoke("fair", number, "offer", label=label, mutations=[mutation])
        try:
            revision = await journal.offer(Offer((Put(b"fair", when.encode()),), label=label), timeout_s=None)
        except SpaceFull as error:
            world.recorder.complete("fair", number, refused=str(error))
            await trio.sleep(0.2)
        except (JournalError, OfferRejected) as error:
            if isinstance(error, OfferUnknown) and re.search("forgotten this client|is full", str(error)):
                # The first attempt hit a deposed leader, and the retry a full disk or an evicted session.
                world.recorder.complete("fair", number, unknown=str(error))
                continue
            world.violate("progress after healing", f"{when}: {error}")
            return False
        else:
            world.recorder.complete("fair", number, accepted=revision)
            return True


def _settled(world: World) -> bool:
    """Return whether all nodes are up and fully caught up, and all abandoned leases have expired."""
    nodes = [host.node for host in needed(world)]
    if None in nodes:
        return False
    applied = {node.space.applied for node in nodes if node is not None}
    leases = sum(len(node.space.leases) for node in nodes if node is not None)
    return len(applied) == 1 and not leases and applied == {world.watch.applied}


async def _record_end(world: World) -> None:
    """Record every node's final state for the history checker: all commits that it retains, and all keys."""
    for host in needed(world):
        if not host.is_disk_damaged or await _await_repair(world, host):
            await _record_node(world, host)
            world.watch.check_lagging_tails(host)


async def _await_repair(world: World, host: Host) -> bool:
    """Read all data of a node with a corrupted disk; return whether that succeeded. Corrupt records must be
    repaired from peers within a bounded time. An unreadable disk is accepted as a lost node."""
    attempts = 100
    for _ in range(attempts):
        node = host.node
        try:
            if node is not None and node.space.applied == world.watch.applied:
                after = node.space.slots.oldest_tail
                while after < node.space.revision:
                    after = node.tails.read(after, 100_000).last
                node.space.scan(b"", b"", node.space.revision, 10_000, 1 << 20)
                return True
        except RecordDamaged as damage:
            assert node is not None
            node.damaged(damage)
        except StorageError:
            return False
        if host.is_lost:
            return False
        await trio.sleep(world.options.election_timeout_s / 4)
    world.violate(
        "what is damaged is repaired from the others", f"node {host.number}: {_describe_node(host.node)}"
    )
    return False


async def _record_node(world: World, host: Host) -> None:
    node, recorder = host.node, world.recorder
    assert node is not None
    last = int(node.space.revision)
    name = f"end-of-node-{host.number}"
    connection = direct_connection(host)
    await record_tail(
        connection,
        recorder,
        name,
        upto=last,
        node=host.number,
        after=int(node.space.slots.oldest_tail),
        final=True,
    )
    number = recorder.number()
    recorder.invoke(name, number, "scan", start="", end="", consistency="local")
    items: list[Any] = []
    start: bytes | None = b""
    while start is not None:
        page = await connection.scan(
            start, b"", at=Revision(last), consistency=LOCAL, limit_keys=1000, limit_bytes=0
        )
        items += [[text(key), record_json(record)] for key, record in page.items]
        start = page.next_key
    recorder.complete(name, number, revision=last, items=items, next=None)


def _check_history(world: World, result: Result) -> None:
    """Run the history checker on the clients' recorded operations."""
    try:
        report = check(world.recorder.finished(), clock_rates=world.options.clock_rates)
    except HistoryInvalid as error:
        result.violations.append(Violation(world_time(0), "the history can be judged", str(error)))
        return
    result.counts.update(report.counts)
    for violation in sorted(report.violations, key=lambda violation: violation.time)[:5]:
        result.violations.append(Violation(world_time(violation.time), violation.rule.value, violation.text))
    if report.violations:
        result.details = str(report)


def world_time(ns: int) -> float:
    return ns / 1_000_000_000


SEEN = {
    "elections": "leader.elected",
    "member changes": "operator: members are",
    "snapshots": "snapshot.installed",
    "damages": "DAMAGE",
    "repairs": "disk.repaired",
    "rebuilt spaces": "space folded anew",
    "lost nodes": "LOST for good",
    "wiped nodes": "WIPED",
    "nodes put back": "PUT BACK",
    "disowned nodes": "node.disowned",
    "disputes": "peer.differs",
    "full disks": "disk.full",
    "rests": "disk.resting",
    "failed disks": "FAILED",
    "hung disks": "HUNG DISK",
    "lasting faults": "LASTING",
    "imports": "IMPORT",
    "restores": "RESTORED",
    "wrong clocks": "WRONG CLOCK",
}
"""Events that are counted for the coverage summary, each with the prefix of its log line."""


def _counts(world: World) -> dict[str, int]:
    seen = {name: sum(line.text.startswith(start) for line in world.lines) for name, start in SEEN.items()}
    if world.options.story:
        return seen
    return {
        **seen,
        "sent": world.network.sent,
        "delivered": world.network.streams.delivered,
        "slots": world.watch.applied,
        "revisions": len(world.watch.commits),
        "lives": sum(host.lives for host in world.hosts.values()),
        **{f"peak {name}": size for name, size in world.watch.peaks.items()},
    }
