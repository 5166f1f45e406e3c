"""The components of a node, and their wiring."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from journal.intake.admission import Admission
from journal.intake.entry_check import Checked
from journal.intake.pace import Pace
from journal.intake.read_barriers import ReadBarriers
from journal.lazy import dataclass
from journal.node import snapshots, writer
from journal.node.commands import CommandReply, Commands
from journal.node.config import Environment
from journal.node.floor import FloorKeeper
from journal.node.folding import Folding
from journal.node.forwarding import Forwarder, Receiver
from journal.node.history import History
from journal.node.identities import Identities
from journal.node.leases import LeaseKeeper
from journal.node.members import Members
from journal.node.on_trio import TrioDriver
from journal.node.recovery import recover
from journal.node.renewals import Renewals
from journal.node.room import Room
from journal.node.snapshots import SnapshotHost
from journal.node.standing import Standing
from journal.node.tails import TailHub
from journal.node.upkeep import Upkeep
from journal.node.writer import Writer
from journal.paxos.core import Paxos
from journal.paxos.membership import Membership
from journal.ports import Driver
from journal.repair.care import DiskCare
from journal.repair.old_copies import Course
from journal.snapshots.catchup import CatchUp
from journal.space import Space
from journal.storage.log import LogStore


@dataclass(frozen=True, slots=True, kw_only=True)
class Parts:
    """All components of one node."""

    env: Environment
    log_store: LogStore
    space: Space
    core: Paxos
    """The Multi-Paxos state machine."""
    checked: Checked
    identities: Identities
    course: Course
    """The members' storage positions, to detect a directory restored from an old copy."""
    standing: Standing
    commands: Commands
    reads: ReadBarriers
    driver: Driver
    """Schedules the node's turns."""
    writer: Writer
    tails: TailHub
    admission: Admission
    pace: Pace
    folding: Folding
    leases: LeaseKeeper
    floor: FloorKeeper
    members: Members
    forwarder: Forwarder
    renewals: Renewals
    receiver: Receiver
    """Serves the calls that other nodes forward."""
    care: DiskCare
    snapshots: SnapshotHost
    history: History
    room: Room
    upkeep: Upkeep

    @property
    def catch_up(self) -> CatchUp:
        """The component that fetches a snapshot when the node needs one."""
        return self.snapshots.catch_up


class Host(writer.Host, snapshots.Host, Protocol):
    """The node's interface to its components."""

    def command(self, value: bytes, reply: CommandReply) -> None:
        """Propose a control entry, and pass its outcome to ``reply``."""
        ...


def build(
    env: Environment,
    node: Host,
    *,
    membership: Membership,
    incarnation: bytes,
    disk_free: Callable[[], int | None],
    driver: Driver | None,
) -> Parts:
    """Recover the state from storage and build the components of ``node``. Arguments are as for ``Node``.

    Raises ``StorageError``.
    """
    config, storage, clock = env.config, env.storage, env.clock
    limits = config.limits
    checked = Checked()
    start = recover(config, storage, membership, checked, rng=env.rng, now=clock.now())
    log, space, core = start.log, start.space, start.core
    identities = Identities(storage, config.node, incarnation, env.log)
    run = env.rng.getrandbits(64)
    course = Course(storage, config.node, run, env.log)
    core.reached = course.reached
    standing = Standing(config, core, identities)
    driver = driver or TrioDriver(clock)
    writes = Writer(env, driver, node, space.applied)
    writes.log_writes.extend(start.mended)
    tails = TailHub(space, log, limits)
    admission = Admission(space, limits, tails.label_of)
    commands = Commands()
    folding = Folding(env, space, checked, writes, tails, admission, commands)
    care = DiskCare(
        config.node,
        storage,
        log,
        limits,
        retry_s=config.paxos.retry_interval_s,
        now=clock.now(),
        log=env.log,
    )
    host = SnapshotHost(env, start, membership, tails, writes, folding, node)
    history = History(env, space, admission)
    room = Room(env, care, core, space, standing, writes, history, host.catch_up, disk_free)
    return Parts(
        env=env,
        log_store=log,
        space=space,
        core=core,
        checked=checked,
        identities=identities,
        course=course,
        standing=standing,
        commands=commands,
        reads=ReadBarriers(limits.reads_inflight_max, config.read_timeout_s, limits.turn_answers_max),
        driver=driver,
        writer=writes,
        tails=tails,
        admission=admission,
        pace=Pace(slots_max=config.pipeline_slots_max, full_bytes=limits.batch_bytes_max // 2),
        folding=folding,
        leases=LeaseKeeper(env, core, space, standing, admission),
        floor=FloorKeeper(space, standing, admission, limits),
        members=Members(env, core, standing, node.command),
        forwarder=Forwarder(env, core, space, standing, run),
        renewals=Renewals(core, space, folding, clock.now),
        receiver=Receiver(env, core, space, standing),
        care=care,
        snapshots=host,
        history=history,
        room=room,
        upkeep=Upkeep(env, care, core, space, standing, writes, host, history, room),
    )
