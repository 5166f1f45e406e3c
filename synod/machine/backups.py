"""A server's scheduled snapshots, their copies on another machine, and its copy of the cluster's keys."""

import shutil
import time
from collections.abc import Callable, Sequence
from pathlib import Path

import trio

from journal.client import Journal
from journal.client.clock import journal_time
from journal.model.backup_copies import Copy, copy_offer
from journal.model.clocks import FUTURE_MIN_S
from journal.program import places
from journal.security.keyring import Keyring
from journal.security.registrar import Registrar
from journal.security.vault import Vault
from journal.util.files import exists
from synod.admin.backup_keys import write_authorities
from synod.admin.recovery import stored_contents
from synod.admin.snapshots import save
from synod.machine import disk, roster, sftp
from synod.machine.folder import MachineError, MachineFolder
from synod.machine.plan import Machine

SPARE_BYTES = 512 << 20
"""What a backup leaves free, beyond the size of the journal: the node may share the disk."""


def saved(folder: MachineFolder, machine: Machine) -> list[Path]:
    """Return this machine's backups, the newest last."""
    age = _by_age(machine)
    return sorted(_place(folder, machine).glob(_pattern(machine)), key=lambda file: age(file.name))


def newest_in(place: Path) -> Path | None:
    """Return the backup in ``place`` that was written last. One from the future counts as the oldest."""
    future = time.time() + FUTURE_MIN_S
    times = {file: file.stat().st_mtime for file in place.glob("*.synod") if exists(file)}
    return max(times, key=lambda file: (times[file] <= future, times[file]), default=None)


def _pattern(machine: Machine) -> str:
    return f"{machine.name}-*Z.synod"


def _by_age(machine: Machine) -> Callable[[str], tuple[bool, str]]:
    """Return the key that sorts backups' names, the oldest first. One that is named after a future time is
    from before the clock was set back, so it must not outlast the backups since then."""
    future = _name(machine, time.time() + FUTURE_MIN_S)
    return lambda name: (name <= future, name)


def _name(machine: Machine, now: float) -> str:
    return time.strftime(f"{machine.name}-%Y%m%dT%H%M%SZ.synod", time.gmtime(now))


def is_due(folder: MachineFolder, machine: Machine) -> bool:
    files = saved(folder, machine)
    return not files or not 0 <= time.time() - files[-1].stat().st_mtime < machine.backup_every_s


def has_old_keys(folder: MachineFolder, machine: Machine) -> bool:
    """Return whether the recovery key or the CA has changed since this server's last backup.

    A backup from before a new sealing key is still complete. Machines no longer trust one with an old CA.
    """

    async def run(journal: Journal) -> bool:
        server = (await roster.servers(journal)).get(machine.name)
        return server is not None and server.backup_keys != await _keys_label(journal)

    return roster.on_journal(folder, run)


async def _keys_label(journal: Journal) -> str:
    contents = await stored_contents(journal)
    return " ".join((contents.public_key, *contents.authorities[-1:])) if contents else ""


def back_up(folder: MachineFolder) -> Path:
    """Save, verify and copy a snapshot, note that in the journal, and delete the oldest ones."""
    with folder.locked("backup-lock", waits=True):  # a scheduled one may be under way
        return _back_up(folder)


def new_file(place: Path, machine: Machine, now: float) -> Path:
    """Return the name for a backup: that of this second, or of the next one after all earlier backups'.
    Pruning goes by the names, so it would take a new backup with a lower one for the oldest."""
    future = _name(machine, now + FUTURE_MIN_S)
    newest = max((file.name for file in place.glob(_pattern(machine)) if file.name <= future), default="")
    while exists(file := place / _name(machine, now)) or file.name <= newest:
        now += 1
    return file


def _back_up(folder: MachineFolder) -> Path:
    machine = folder.read()
    place = _place(folder, machine)
    place.mkdir(mode=0o700, parents=True, exist_ok=True)
    file = new_file(place, machine, time.time())

    async def run(journal: Journal) -> None:
        needed, free = 2 * (await journal.status()).disk_bytes + SPARE_BYTES, shutil.disk_usage(place).free
        if free < needed:
            hint = "Make room, or choose another place with `synod machine backup --to DIR`."
            raise MachineError(f"{place} has {free >> 20} MiB free; a backup needs {needed >> 20}", hint)
        keys_label = await _keys_label(journal)  # before the snapshot, which then has these or newer ones
        await save(journal, file)
        if machine.keys_dir:  # after the snapshot, so that they open all of it
            copy_keys(folder, Path(machine.keys_dir))
        if server := (await roster.servers(journal)).get(machine.name):
            now = await journal_time(journal)
            server = server._replace(
                backup_every_s=machine.backup_every_s, backup_due_since=now, backup_keys=keys_label
            )
            await roster.note(journal, machine.name, server)
        nodes = [member.endpoint for member in await journal.members()]
        if place_elsewhere := await trio.to_thread.run_sync(_copy_out, machine, file, nodes):
            copy = Copy(place_elsewhere, await journal_time(journal), machine.backup_every_s)
            await journal.offer(copy_offer(copy, machine.name))

    try:
        roster.on_journal(folder, run)
    finally:  # also if a copy failed: that may go on for long
        others = [each for each in saved(folder, machine) if each != file] if exists(file) else []
        for old in others[: max(len(others) + 1 - machine.backups_kept, 0)]:
            old.unlink()
    return file


def _copy_out(machine: Machine, file: Path, nodes: Sequence[str]) -> str:
    """Copy a backup if the machine is set to; return the place beyond the servers that has it, if any."""
    if not machine.copy_to:
        return str(file.parent) if places.outlives_servers(file, nodes) else ""
    place = sftp.parse_place(machine.copy_to)
    check_elsewhere(place, nodes)
    place.upload(file)
    place.delete_oldest(_pattern(machine), machine.backups_kept, _by_age(machine))
    return machine.copy_to


def check_elsewhere(place: sftp.Place, nodes: Sequence[str]) -> None:
    """Refuse a place for copies that would be lost with the servers. ``nodes``: their endpoints."""
    host = place.host()
    if not places.addresses_of(host):
        raise MachineError(f"the host {host} is unknown")
    if not places.is_elsewhere(host, places.server_addresses(nodes)):
        hint = "Name a machine that runs no node, at best at another site."
        raise MachineError(f"{host} is one of the servers, and its copies would be lost with them", hint)


def _place(folder: MachineFolder, machine: Machine) -> Path:
    return Path(machine.backup_dir or folder.path / "backups")


def check_keys_place(folder: MachineFolder, place: Path) -> None:
    """Refuse a directory for the keys unless it is empty, or has a copy of this cluster's."""
    if place.resolve().is_relative_to(folder.path.resolve()):
        raise MachineError(f"{place} is inside {folder.path}, and would be lost with it")
    copy, own = Keyring(place), Keyring(folder.identity("node")).authorities()
    if disk.entries(place) and not (copy.is_there and own.keys() & copy.authorities().keys()):
        hint = "Name an empty directory, apart from the backups."
        raise MachineError(f"{place} holds something other than this cluster's keys", hint)


def check_apart(folder: MachineFolder, machine: Machine) -> None:
    """Refuse to keep the keys among the backups: whoever is given those would have them too."""
    place = _place(folder, machine)
    if machine.keys_dir and Path(machine.keys_dir).resolve().is_relative_to(place.resolve()):
        hint = "Name a directory for --keys that is outside that of --to."
        raise MachineError(f"the keys in {machine.keys_dir} would be among the backups in {place}", hint)


def copy_keys(folder: MachineFolder, place: Path) -> None:
    """Bring a copy of the CA's keys and the sealing keys up to date. It keeps every sealing key."""
    own = Registrar(folder.identity("node"))
    authorities, sealing = own.node_keys()
    place.mkdir(mode=0o700, parents=True, exist_ok=True)
    write_authorities(place, authorities, own.trusted(None))
    Vault.install(place, sealing)
