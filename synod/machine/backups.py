"""A server's scheduled snapshots, and how a cluster comes back from one."""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import trio

from cluster import offers
from cluster.records import Succession, UnknownTasks
from journal.client import Journal
from journal.once import statuses
from journal.paxos.changes import Remove
from journal.security.access import find_access
from journal.security.identity import Role, identity
from journal.security.registrar import Registrar
from journal.snapshots.file import reading
from journal.snapshots.restore import RAISE_BY, restore
from journal.space import Space
from journal.status import NodeStatus
from synod.admin.members import ensure, settled, statuses_of
from synod.admin.restored_keys import mismatch
from synod.admin.snapshots import is_agent_alive, save
from synod.machine import disk, roster
from synod.machine.folder import MachineError, MachineFolder
from synod.machine.managers import Manager
from synod.machine.plan import NODE_PORT, Machine

SPARE_BYTES = 512 << 20
"""What a backup leaves free, beyond the size of the journal: the node may share the disk."""
NUMBERS_APART = 100
"""A restored cluster's nodes are numbered from the next hundred, so no old node is taken for one of them."""


def saved(folder: MachineFolder, machine: Machine) -> list[Path]:
    """Return this machine's backups, the newest last."""
    return sorted(_place(folder, machine).glob(f"{machine.name}-*Z.synod"))


def is_due(folder: MachineFolder, machine: Machine) -> bool:
    files = saved(folder, machine)
    return not files or not 0 <= time.time() - files[-1].stat().st_mtime < machine.backup_every_s


def back_up(folder: MachineFolder) -> Path:
    """Save and verify a snapshot, note that in the journal, and delete the oldest ones."""
    machine = folder.read()
    place = _place(folder, machine)
    place.mkdir(mode=0o700, parents=True, exist_ok=True)
    file = place / time.strftime(f"{machine.name}-%Y%m%dT%H%M%SZ.synod", time.gmtime())

    async def run(journal: Journal) -> None:
        needed, free = 2 * (await journal.status()).disk_bytes + SPARE_BYTES, shutil.disk_usage(place).free
        if free < needed:
            hint = "Make room, or choose another place with `synod machine backup --to DIR`."
            raise MachineError(f"{place} has {free >> 20} MiB free; a backup needs {needed >> 20}", hint)
        await save(journal, file)
        if server := (await roster.servers(journal)).get(machine.name):
            now = server._replace(backup_every_s=machine.backup_every_s, backup_due_since=time.time())
            await roster.note(journal, machine.name, now)

    roster.on_journal(folder, run)
    others = [each for each in saved(folder, machine) if each != file]
    for old in others[: max(len(others) + 1 - machine.backups_kept, 0)]:
        old.unlink()
    return file


def _place(folder: MachineFolder, machine: Machine) -> Path:
    return Path(machine.backup_dir or folder.path / "backups")


def answering(folder: MachineFolder) -> list[NodeStatus]:
    """Return what the nodes of this machine's cluster say, of those that it knows."""
    access = find_access(folder.identity("operator"), "require")
    answers = statuses(folder.endpoints(), folder.read().cluster, 5.0, access).values()
    return [each for each in answers if not isinstance(each, str)]


def restore_node(folder: MachineFolder, manager: Manager, file: Path, say: Callable[[str], None]) -> None:
    """Make this server the only node of a journal with the content of a backup.

    The cluster keeps its id and its CA, so every certificate stays valid. Its history is a new one.
    """
    machine, keys = folder.read(), folder.identity("node")
    with reading(file) as reader:
        if reader.header.cluster != machine.cluster:
            raise MachineError(f"{file} is a backup of {reader.header.cluster}, not of {machine.cluster}")

    def check(space: Space) -> None:
        if why := mismatch(space, machine.cluster, keys):
            raise MachineError(why, "Nothing was restored.")

    node, home = (machine.node // NUMBERS_APART + 1) * NUMBERS_APART + 1, folder.path / "node"
    disk.require_there(home)
    fresh = home / disk.RESTORED
    shutil.rmtree(fresh, ignore_errors=True)
    header = trio.run(
        partial(
            restore,
            file,
            {node: fresh},
            cluster=machine.cluster,
            endpoints={node: machine.at(NODE_PORT)},
            raise_by=RAISE_BY * (node // NUMBERS_APART),
            check=check,
            is_presence=is_agent_alive,
            keeps_id=True,
        )
    )
    set_node_aside(folder, manager)
    Registrar(keys).write(identity(machine.cluster, Role.NODE, str(node)), [machine.address], keys)
    folder.write(machine._replace(node=node, is_node_made=True))
    disk.take_restored(home)
    folder.set_endpoints([machine.at(NODE_PORT)])
    say(f"restored revision {header.revision} from {file}")


def rejoin(folder: MachineFolder, manager: Manager, leading: NodeStatus) -> None:
    """Prepare this server to join its cluster as a new member, unless its node works."""
    machine = folder.read()
    disk.require_there(folder.path / "node")
    folder.set_endpoints(member.endpoint for member in leading.members)  # others may have the old history

    async def remove_old(journal: Journal) -> bool:
        own = [each for each in await journal.members() if each.endpoint == machine.at(NODE_PORT)]
        for member, status in await statuses_of(journal, own, 5.0):
            if not isinstance(status, str) and status.leader:
                return False
            await ensure(journal, Remove(member.node))
            await settled(journal, Remove(member.node))
        return True

    if roster.on_journal(folder, remove_old):
        set_node_aside(folder, manager)
        folder.write(machine._replace(node=0, is_founder=False, is_node_made=False))


def set_node_aside(folder: MachineFolder, manager: Manager) -> None:
    """Stop a server's programs. What is left of its journal is kept, but never used again."""
    for program in ("api", "scheduler", "node"):
        manager.remove(program)
    disk.set_aside(folder.path / "node")


async def adopt_agents(journal: Journal) -> None:
    """Tell the agents that this history replaces the one that they know. They keep their tasks."""
    if max(member.node for member in await journal.members()) < NUMBERS_APART:
        return  # it was never restored
    cluster = (await journal.status()).cluster
    said = Succession(successor=cluster, unknown_tasks=UnknownTasks.KEEP, said_at=time.time())
    await journal.offer(offers.succeed(cluster, said))
