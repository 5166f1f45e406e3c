"""The components of a node, and their wiring."""

from collections.abc import Callable
from typing import Protocol

from journal.intake.admission import Admission
from journal.intake.entry_check import EntryValidator
from journal.intake.pace import BatchingPolicy
from journal.intake.read_barriers import ReadBarriers
from journal.node.applications.quotas import Quotas
from journal.node.applications.roster import Roster
from journal.node.clock import JournalClock
from journal.node.config import Environment
from journal.node.disk import snapshots, writer
from journal.node.disk.capacity import DiskSpace
from journal.node.disk.maintenance import Maintenance
from journal.node.disk.recovery import recover
from journal.node.disk.snapshots import SnapshotHost
from journal.node.disk.writer import Writer
from journal.node.fold.compaction import AutoCompactor
from journal.node.fold.folding import Folding
from journal.node.fold.tails import TailHub
from journal.node.lease.keeper import LeaseKeeper
from journal.node.lease.renewals import Renewals
from journal.node.membership.agreement import Agreement
from journal.node.membership.incarnations import Identities
from journal.node.membership.leader_state import LeaderState
from journal.node.membership.manager import MembershipManager
from journal.node.requests.commands import CommandQueue, CommandReply
from journal.node.requests.floor import FloorKeeper
from journal.node.requests.forwarding import Forwarder, ForwardReceiver
from journal.node.trio_driver import TrioDriver
from journal.paxos.core import Paxos
from journal.paxos.membership import Membership
from journal.ports import Driver
from journal.repair.disk_repair import DiskRepair
from journal.repair.divergence import ChainComparison
from journal.repair.old_copies import StoragePositions
from journal.snapshots.catchup import CatchUp
from journal.space import Space
from journal.storage.log import LogStore
from journal.util.lazy import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Parts:
    env: Environment
    log_store: LogStore
    space: Space
    core: Paxos
    """The Multi-Paxos state machine."""
    checked: EntryValidator
    identities: Identities
    course: StoragePositions
    """The members' fsync counts, to detect a data directory that was restored from an old copy."""
    agreement: Agreement
    """Compares chains with the peers."""
    leader_state: LeaderState
    commands: CommandQueue
    reads: ReadBarriers
    driver: Driver
    """Schedules the iterations of the node's event loop, and performs its disk writes."""
    writer: Writer
    tails: TailHub
    admission: Admission
    pace: BatchingPolicy
    folding: Folding
    leases: LeaseKeeper
    quotas: Quotas
    floor: FloorKeeper
    members: MembershipManager
    forwarder: Forwarder
    renewals: Renewals
    receiver: ForwardReceiver
    """Serves the calls that other nodes forward."""
    care: DiskRepair
    """Finds and repairs corrupt records."""
    snapshots: SnapshotHost
    journal_clock: JournalClock
    history: AutoCompactor
    disk_space: DiskSpace
    maintenance: Maintenance

    @property
    def catch_up(self) -> CatchUp:
        """The component that fetches a snapshot when the node needs one."""
        return self.snapshots.catch_up


class Host(writer.Host, snapshots.Host, Protocol):
    """The node's methods that its components call."""

    def command(self, value: bytes, reply: CommandReply) -> None:
        """Propose a membership, compaction or no-op entry; ``reply`` gets the revision or an error."""


def build(
    env: Environment,
    node: Host,
    *,
    membership: Membership,
    incarnation: bytes,
    disk_free: Callable[[], int | None],
    driver: Driver | None,
) -> Parts:
    """Recover from storage and build the components; arguments as for ``Node``. Raises ``StorageError``."""
    config, storage, clock = env.config, env.storage, env.clock
    limits = config.limits
    checked = EntryValidator()
    start = recover(config, storage, membership, checked, rng=env.rng, now=clock.now())
    log, space, core = start.log, start.space, start.core
    identities = Identities(storage, config.node, incarnation, env.log)
    run = env.rng.getrandbits(64)
    course = StoragePositions(storage, config.node, run, env.log)
    core.note_positions(course.reached)
    leader_state = LeaderState(config, core, identities)
    driver = driver or TrioDriver(clock)
    writes = Writer(env, driver, node, space.applied)
    writes.log_writes.extend(start.repair_writes)
    tails = TailHub(space, log, limits)
    admission = Admission(space, limits, tails.label_of, env.clock.now)
    commands = CommandQueue()
    folding = Folding(env, space, checked, writes, tails, admission, commands)
    care = DiskRepair(
        config.node, storage, log, limits, retry_s=config.paxos.retry_interval_s, now=clock.now(), log=env.log
    )
    journal_clock = JournalClock(env)
    host = SnapshotHost(env, start, membership, tails, writes, folding, journal_clock, node)
    chains = ChainComparison(
        storage,
        space,
        core,
        is_installing=lambda: host.catch_up.is_installing,
        on_damage=care.notice,
        now=clock.now(),
        log=env.log,
    )
    history = AutoCompactor(env, space, admission)
    disk_space = DiskSpace(env, care, core, space, leader_state, writes, history, host.catch_up, disk_free)
    roster = Roster(config.cluster, space, tails)
    return Parts(
        env=env,
        log_store=log,
        space=space,
        core=core,
        checked=checked,
        identities=identities,
        course=course,
        agreement=Agreement(env, chains, core, identities, writes, node.wake),
        leader_state=leader_state,
        commands=commands,
        reads=ReadBarriers(limits.reads_inflight_max, config.read_timeout_s, limits.turn_answers_max),
        driver=driver,
        writer=writes,
        tails=tails,
        admission=admission,
        pace=BatchingPolicy(slots_max=config.pipeline_slots_max, full_bytes=limits.batch_bytes_max // 2),
        folding=folding,
        leases=LeaseKeeper(env, core, space, leader_state, admission, roster.is_revoked),
        quotas=Quotas(env, space, roster, folding, disk_space, history, care.notice),
        floor=FloorKeeper(space, leader_state, admission, limits),
        members=MembershipManager(env, core, leader_state, node.command),
        forwarder=Forwarder(env, core, space, leader_state, run),
        renewals=Renewals(core, space, folding, clock.now),
        receiver=ForwardReceiver(env, core, space, leader_state),
        care=care,
        snapshots=host,
        journal_clock=journal_clock,
        history=history,
        disk_space=disk_space,
        maintenance=Maintenance(
            env, care, core, space, leader_state, writes, host, history, disk_space, tails
        ),
    )
