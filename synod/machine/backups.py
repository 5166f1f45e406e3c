"""A server's scheduled snapshots, and its copy of the cluster's keys."""

from __future__ import annotations

import shutil
import time
from pathlib import Path

from journal.client import Journal
from journal.security.authority import write_atomically
from journal.security.credentials import TRUSTED
from journal.security.keyring import Keyring
from journal.security.registrar import Registrar
from journal.security.vault import Vault
from journal.util.files import exists
from synod.admin.snapshots import save
from synod.machine import disk, roster
from synod.machine.folder import MachineError, MachineFolder
from synod.machine.plan import Machine

SPARE_BYTES = 512 << 20
"""What a backup leaves free, beyond the size of the journal: the node may share the disk."""


def saved(folder: MachineFolder, machine: Machine) -> list[Path]:
    """Return this machine's backups, the newest last."""
    return sorted(_place(folder, machine).glob(f"{machine.name}-*Z.synod"))


def is_due(folder: MachineFolder, machine: Machine) -> bool:
    files = saved(folder, machine)
    return not files or not 0 <= time.time() - files[-1].stat().st_mtime < machine.backup_every_s


def back_up(folder: MachineFolder) -> Path:
    """Save and verify a snapshot, note that in the journal, and delete the oldest ones."""
    with folder.locked("backup-lock", waits=True):  # a scheduled one may be under way
        return _back_up(folder)


def new_file(place: Path, machine: Machine, now: float) -> Path:
    """Return the name for a backup: that of this second, or of the next one that has none."""
    while exists(file := place / time.strftime(f"{machine.name}-%Y%m%dT%H%M%SZ.synod", time.gmtime(now))):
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
        await save(journal, file)
        if machine.keys_dir:  # after the snapshot, so that they open all of it
            copy_keys(folder, Path(machine.keys_dir))
        if server := (await roster.servers(journal)).get(machine.name):
            now = server._replace(backup_every_s=machine.backup_every_s, backup_due_since=time.time())
            await roster.note(journal, machine.name, now)

    try:
        roster.on_journal(folder, run)
    finally:  # also if the keys could not be copied: that may go on for long
        others = [each for each in saved(folder, machine) if each != file] if exists(file) else []
        for old in others[: max(len(others) + 1 - machine.backups_kept, 0)]:
            old.unlink()
    return file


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
    Keyring(place).add_authorities(authorities)
    trusted = own.trusted(None)
    write_atomically(place / TRUSTED, b"".join(trusted), 0o600)  # or a key that nobody trusts might sign
    Keyring(place).delete_older_than(trusted[0])
    Vault.install(place, sealing)
