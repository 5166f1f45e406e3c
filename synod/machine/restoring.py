"""Restores a cluster from a backup, and switches its machines to the restored journal.

The cluster keeps its id and its CA, so every certificate stays valid. What tells its new history from the old
one, and from that of any other restore, is a mark (``journal.model.witness``). A machine notes the mark that
it follows, and starts its programs with it. It goes over only to a later one.
"""

import shutil
import time
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

import trio

from cluster import keys
from cluster.records import Succession, UnknownTasks
from journal.client import Journal
from journal.errors import SnapshotDamaged
from journal.model.witness import describe_mark, mark_of
from journal.once import statuses
from journal.paxos.changes import Remove
from journal.security.access import find_access
from journal.security.identity import Role, identity
from journal.security.registrar import Registrar
from journal.snapshots.file import reading
from journal.snapshots.first_revision import REVISION_EXACT_BELOW
from journal.snapshots.format import Header, read_end
from journal.snapshots.restore import next_mark, restore
from journal.space import Space
from journal.status import NodeStatus
from journal.util.files import exists
from synod.admin import restores
from synod.admin.members import ensure, settled, statuses_of
from synod.admin.restored_keys import mismatch
from synod.admin.snapshots import is_agent_alive
from synod.machine import disk, marks, roster
from synod.machine.folder import MachineError, MachineFolder
from synod.machine.managers import Manager
from synod.machine.plan import NODE_PORT, SERVER, Machine, options_of

ASK_S = 5.0
NUMBERS_APART = 100
"""A restored cluster's nodes are numbered from the next hundred: the backup's records name the old ones."""


class Backup(NamedTuple):
    file: Path
    header: Header
    last_node: int
    """The highest number that its cluster has given to a node."""
    endpoints: tuple[str, ...]
    """Of its cluster's last members."""

    @property
    def id(self) -> str:
        return self.header.chain.hex()


def read_backup(file: Path) -> Backup:
    """Raises ``SnapshotDamaged`` or ``OSError``."""
    with reading(file) as reader:
        header = reader.header
    try:
        with file.open("rb") as opened:
            _first_slot, members = read_end(opened).memberships[-1]
    except SnapshotDamaged as damage:
        raise SnapshotDamaged(damage.position, damage.why, str(file)) from None
    return Backup(file, header, max((*members.nodes, *members.retired)), tuple(members.endpoints().values()))


def answering(
    folder: MachineFolder, more: Iterable[str] = (), keys_dir: Path | None = None
) -> list[NodeStatus]:
    """Return what the nodes that this machine knows say, and those at ``more``: of whichever history.

    ``keys_dir``: for a machine that has no identity yet.
    """
    machine = folder.read()
    with ExitStack() as stack:
        speaker = folder.speaker(machine)
        if keys_dir is not None and not machine.roles:
            speaker = Path(stack.enter_context(TemporaryDirectory(dir=folder.path)))
            _make_operator(machine, keys_dir, speaker)
        endpoints = list({*folder.endpoints(), *more})
        answers = statuses(endpoints, machine.cluster, ASK_S, find_access(speaker, "require")).values()
    return sorted((each for each in answers if not isinstance(each, str)), key=lambda each: each.node)


def choose(machine: Machine, nodes: Sequence[NodeStatus], *, force: bool = False) -> NodeStatus | None:
    """Return a node of the history for this machine to follow; None if that has no leader.

    That is the latest history, never an earlier one than its own. It leaves a working one only by ``force``.
    """
    led = {mark_of(each.history): each for each in nodes if each.leader}
    latest = max(led, default="")
    if not led or latest < machine.mark:
        return None
    if latest != machine.mark and machine.mark in led and not force:
        raise MachineError(
            f"cluster {machine.cluster} runs twice: node {led[machine.mark].node} has"
            f" {describe_mark(machine.mark)}, and node {led[latest].node} has {describe_mark(latest)}",
            "This machine stays with the first. `synod machine restore --force` goes over to the second.",
        )
    return led[latest]


def follow(folder: MachineFolder, manager: Manager, leading: NodeStatus) -> None:
    """Go over to the history of a node. A server's own journal is set aside: it is then to ``rejoin``."""
    machine = folder.read()
    if SERVER in machine.roles:
        machine = _give_up_node(folder, manager)
    folder.set_endpoints(member.endpoint for member in leading.members)
    machine = marks.with_mark(folder, machine, mark_of(leading.history), leading.revision)
    restart_clients(folder, manager, machine)
    folder.write(machine)  # last: until then all of it is done again


def restart_clients(folder: MachineFolder, manager: Manager, machine: Machine) -> None:
    """Give the programs the new endpoints and the mark. Tasks and HAProxy keep running."""
    for program in machine.programs:
        if program != "node" and folder.has_identity(program):
            manager.restart(program, options_of(machine, program, str(folder.path)))


def rejoin(folder: MachineFolder, manager: Manager) -> None:
    """Prepare this server to join the history that it follows as a new member, unless its node works."""
    machine = folder.read()

    async def remove_old(journal: Journal) -> bool:
        own = [each for each in await journal.members() if each.endpoint == machine.at(NODE_PORT)]
        for member, status in await statuses_of(journal, own, ASK_S):
            if not isinstance(status, str) and status.leader:
                return False
            await ensure(journal, Remove(member.node))
            await settled(journal, Remove(member.node))
        return True

    disk.require_there(folder.path / "node")
    if roster.on_journal(folder, remove_old):
        _give_up_node(folder, manager)


def _give_up_node(folder: MachineFolder, manager: Manager) -> Machine:
    """Stop a server's node. What is left of its journal is kept, but never used again."""
    manager.remove("node")
    disk.require_there(folder.path / "node")
    disk.set_aside(folder.path / "node")
    return folder.write(folder.read()._replace(node=0, is_founder=False, is_node_made=False, restoring=""))


def _make_operator(machine: Machine, keys_dir: Path, place: Path) -> bytes:
    """Give a new machine its operator by a copy of the cluster's keys; return the certificate."""
    return Registrar(keys_dir).write(identity(machine.cluster, Role.OPERATOR, machine.name), (), place)


def is_half_done(folder: MachineFolder, backup: Backup) -> bool:
    """Whether an interrupted restore has put the backup in place. It may have served since, so it stays."""
    return folder.read().restoring == backup.id and exists(folder.path / "node" / disk.CURRENT)


def restore_node(
    folder: MachineFolder,
    manager: Manager,
    backup: Backup,
    keys_dir: Path,
    unknown_tasks: UnknownTasks,
    lock_ttl_s: float | None = None,
    reached: int = 0,
) -> restores.Beginning:
    """Make this machine the only node of a new history with the content of a backup. It is not started.

    ``reached``: the highest revision of the old nodes that still answer.
    """
    machine, home, own_keys = folder.read(), folder.path / "node", folder.identity("node")
    beginning = restores.Beginning()
    earlier = max(reached, restores.last_first_revision(machine.cluster, backup.file))

    def check(space: Space) -> None:
        nonlocal beginning
        beginning = restores.beginning_of(space)
        if why := mismatch(space, machine.cluster, keys_dir):
            raise MachineError(why, "Nothing was restored.")

    node = (max(machine.node, backup.last_node) // NUMBERS_APART + 1) * NUMBERS_APART + 1
    mark = next_mark(backup.header, machine.mark, time.time(), earlier)
    # Part of the first revision: no agent meets this history without it, or with what an earlier one said.
    word = Succession(successor=machine.cluster, unknown_tasks=unknown_tasks, said_at=time.time())
    disk.require_there(home)
    shutil.rmtree(home / disk.RESTORED, ignore_errors=True)
    trio.run(
        partial(
            restore,
            backup.file,
            {node: home / disk.RESTORED},
            cluster=machine.cluster,
            endpoints={node: machine.at(NODE_PORT)},
            check=check,
            is_presence=is_agent_alive,
            mark=mark,
            counts_from_1970=marks.may_count_from_1970(folder, machine) or earlier >= REVISION_EXACT_BELOW,
            pause=restores.pause_of(lock_ttl_s),
            puts={keys.succession(machine.cluster): word.pack()},
        )
    )
    restores.note_first_revision(machine.cluster, machine.cluster, beginning.revision, backup.file)
    machine = _give_up_node(folder, manager)
    if not machine.roles and not keys_dir.resolve().is_relative_to(own_keys.resolve()):
        shutil.rmtree(own_keys, ignore_errors=True)  # of an attempt with other keys
    Registrar(keys_dir).write(identity(machine.cluster, Role.NODE, str(node)), [machine.address], own_keys)
    if not machine.roles:
        Registrar(own_keys).keyring.note_issued(
            _make_operator(machine, keys_dir, folder.identity("operator"))
        )
        machine = machine.with_roles(*machine.wanted)
    folder.set_endpoints([machine.at(NODE_PORT)])
    machine = marks.with_mark(folder, machine, mark, beginning.revision)
    folder.write(machine._replace(node=node, is_node_made=True, restoring=backup.id))
    disk.take_restored(home)
    return beginning
