"""Whether a cluster's machines encrypt their tasks' traffic: chosen at its creation, and followed by all.

The choice is a value of ``--wireguard`` in the journal. Data of 1.1.0: a cluster may have none.
"""

from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path

from cluster.access.roles import WIREGUARD_KEY
from journal.client import Journal
from journal.errors import PermissionDenied
from journal.snapshots.file import reading
from journal.space.record import VERSION, decode, value_of
from journal.storage.records import CURRENT
from journal.util.files import exists
from synod.machine import roster
from synod.machine.folder import MachineError, MachineFolder
from synod.machine.plan import EDGE, SERVER, WORKER, Machine
lazy from agent.net.port_guard import why_no_firewall
lazy from agent.net.tunnel import why_unavailable

ALWAYS, AUTO = "always", "auto"
MODES = (AUTO, ALWAYS, "off")
_KEY = WIREGUARD_KEY.encode()


def of_new_cluster(machine: Machine) -> Machine:
    """Return a cluster's first machine with its choice. Raises ``MachineError`` if that cannot work here."""
    default = AUTO if ip_address(machine.address).is_loopback else ALWAYS  # no other machine can join there
    machine = machine._replace(wireguard=machine.wireguard or default)
    if machine.wireguard == ALWAYS:
        _require_worker_beside_edge(machine)
        _require_tunnel(machine)
    return machine


def is_settled(folder: MachineFolder, machine: Machine) -> bool:
    """Whether a machine's agent, if it has one, may start without asking the cluster."""
    return WORKER not in machine.roles or bool(machine.wireguard) or has_worked(folder)


def follow_cluster(folder: MachineFolder, machine: Machine) -> Machine:
    """Give a new worker its cluster's choice, unless it has its own. Raises ``MachineError``."""
    is_new_edge = EDGE in machine.roles and not exists(folder.path / "balancer")
    if is_new_edge or not is_settled(folder, machine):
        chosen = roster.on_journal(folder, _read)
        if is_new_edge and chosen == ALWAYS:
            _require_worker_beside_edge(machine)
        if not is_settled(folder, machine):
            machine = folder.write(machine._replace(wireguard=chosen))
    if machine.wireguard == ALWAYS and not has_worked(folder):
        _require_tunnel(machine)
    return machine


def require_fit_for_backup(machine: Machine, backup: Path) -> None:
    """Refuse a new machine that could not follow a backup's cluster in the roles that it wants."""
    machine = machine.with_roles(*machine.wanted)
    if machine.roles != (SERVER,) and _read_backup(backup) == ALWAYS:
        try:
            _require_worker_beside_edge(machine)
            _require_tunnel(machine)
        except MachineError as error:
            hint = "Nothing was restored. Repair that, or give --roles server, which needs no tunnel."
            raise MachineError(str(error), hint) from None


async def publish(journal: Journal, machine: Machine) -> None:
    """Record a server's choice for machines that join later, if the cluster has none."""
    if machine.wireguard and (machine.is_founder or machine.wireguard == ALWAYS) and not await _read(journal):
        await _write(journal, machine)


async def change(journal: Journal, machine: Machine) -> bool:
    """Make a server's choice that of its cluster; return whether that was another."""
    is_new = await _read(journal) != machine.wireguard
    if is_new:
        await _write(journal, machine)
    return is_new


async def _write(journal: Journal, machine: Machine) -> None:
    await journal.put(_KEY, machine.wireguard.encode(), label=f"machine {machine.name}")


async def _read(journal: Journal) -> str:
    """Return the cluster's choice, or "" if it has none."""
    with suppress(PermissionDenied):  # Upgrade from 1.1.0: its nodes refuse the read, and have no choice
        if record := await journal.get(_KEY):
            return _mode_of(record.value)
    return ""


def _read_backup(file: Path) -> str:
    """Return the choice in a snapshot, or "" if it has none."""
    with reading(file) as reader:
        for key, stored in reader.records():
            if key == CURRENT + _KEY and (record := decode(key, stored))[VERSION]:
                return _mode_of(value_of(record))
    return ""


def _mode_of(value: bytes) -> str:
    """A damaged choice counts as the safe one."""
    chosen = value.decode(errors="replace")
    return chosen if chosen in MODES else ALWAYS


def has_worked(folder: MachineFolder) -> bool:
    return exists(folder.path / "agent" / "agent.json")


def _require_worker_beside_edge(machine: Machine) -> None:
    if EDGE in machine.roles and WORKER not in machine.roles:
        raise MachineError(
            "this cluster encrypts requests to its tasks, and only a worker has the tunnel for that",
            "Give this edge the role worker too. To keep tasks off it, run `synod instance drain`.",
        )


def _require_tunnel(machine: Machine) -> None:
    if WORKER not in machine.roles:
        return
    is_ipv4 = ip_address(machine.address).version == 4
    if why_not := (why_unavailable() or why_no_firewall()) if is_ipv4 else "the tunnel needs an IPv4 address":
        raise MachineError(
            f"traffic between machines cannot be encrypted: {why_not}",
            "Repair that, and repeat this command. With --wireguard auto it accepts unencrypted traffic.",
        )
