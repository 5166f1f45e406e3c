"""What a restore leaves on a machine's disk, and which history a machine follows. No cluster runs."""

import os
import shutil
import time
from collections.abc import Callable
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from cluster import keys
from cluster.records import Succession, UnknownTasks
from journal.errors import DataFolderError
from journal.model.witness import marked_at, new_mark
from journal.offers import Offer, Put
from journal.security.authority import LIFE, Authority
from journal.security.credentials import Credentials
from journal.security.identity import Role
from journal.security.keyring import Keyring
from journal.security.registrar import Registrar
from journal.security.vault import Vault
from journal.snapshots.first_revision import EPOCH_S, REVISIONS_A_SECOND
from journal.snapshots.restore import next_mark
from journal.space import Space
from journal.storage.identity import read_identity
from journal.storage.leveldb import LevelDBStorage
from journal.types import Revision
from synod.admin.enrolment import make_authority
from synod.machine import backups, enrol, restoring
from synod.machine.folder import MachineError, MachineFolder
from synod.machine.plan import Machine, options_of
from tests.journal.space.world import World
from tests.support.journal.snapshots import save
from tests.synod.cli.conftest import synod_alone

EARLY, LATE = new_mark(1_800_000_000, b"zzzz"), new_mark(1_800_000_001, b"aaaa")


@pytest.fixture
def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> MachineFolder:
    """The first server of cluster ``old``, with what is left of a journal."""
    monkeypatch.setenv("SYNOD_MACHINE_DIR", str(tmp_path / "machine"))
    folder = MachineFolder()
    (folder.path / "node").mkdir(parents=True)
    (folder.path / "node/CURRENT").write_text("precious")
    machine = Machine("old", "db-1a2b", "127.0.0.1", "1a2b", True, node=1, is_founder=True, is_node_made=True)
    folder.write(machine.with_roles("server"))
    folder.set_endpoints(["127.0.0.1:7401"])
    make_authority("old", 1, "127.0.0.1", folder.identity("node"), "db", folder.identity("operator"), LIFE)
    return folder


@pytest.fixture
def backup(tmp_path: Path) -> restoring.Backup:
    """It has the word of an earlier adoption, which would stop tasks."""
    world, word = World(), Succession(successor="old", unknown_tasks=UnknownTasks.STOP)
    world.offer(Offer((Put(b"k", b"v"), Put(keys.succession("old"), word.pack()))))
    world.flush()
    save(world.storage, tmp_path / "backup")
    return restoring.read_backup(tmp_path / "backup")


def restore(folder: MachineFolder, backup: restoring.Backup) -> None:
    restoring.restore_node(folder, Mock(), backup, folder.identity("node"), UnknownTasks.KEEP)


def restored(folder: MachineFolder) -> Revision:
    """Check that the journal, the certificate and the machine's record agree; return the revision."""
    machine, storage = folder.read(), LevelDBStorage(folder.path / "node")
    try:
        identity, space = read_identity(storage, "node"), Space.load(storage)
        assert identity and machine.mark and (identity.node, identity.mark) == (machine.node, machine.mark)
        assert Credentials(folder.identity("node")).identity.name == str(machine.node)
        kept, word = space.get(b"k"), space.get(keys.succession("old"))
        assert kept and word and Succession.unpack(word.value).unknown_tasks is UnknownTasks.KEEP
        return space.revision
    finally:
        storage.close()


def test_two_restores_of_one_file_share_no_mark_and_no_revision(
    server: MachineFolder, backup: restoring.Backup
) -> None:
    restore(server, backup)
    first, began = server.read(), restored(server)
    restore(server, backup)
    assert (first.node, server.read().node) == (101, 201) and first.mark < server.read().mark
    assert (time.time() - 600 - EPOCH_S) * REVISIONS_A_SECOND < began <= restored(server) - REVISIONS_A_SECOND
    assert restored(server) < 10**14
    assert f"old/{server.read().mark}" in options_of(server.read(), "balancer", "")


@pytest.mark.parametrize("joins", [False, True])
@pytest.mark.parametrize(
    ("followed", "digits"),
    [
        ([(EARLY, EPOCH_S)], 14),
        ([(EARLY, 0)], 15),
        ([(EARLY, 0), (LATE, EPOCH_S)], 15),
        ([(EARLY, None)], 15),
    ],
)
def test_a_restore_counts_from_1970_if_a_history_that_the_machine_followed_may_have(
    server: MachineFolder,
    backup: restoring.Backup,
    monkeypatch: pytest.MonkeyPatch,
    joins: bool,
    followed: list[tuple[str, int | None]],
    digits: int,
) -> None:
    """An epoch of None stands for a node that has not caught up."""
    for mark, epoch_s in followed:
        revision = 0 if epoch_s is None else (marked_at(mark) - epoch_s) * REVISIONS_A_SECOND
        node = Mock(history=f"old/{mark}", revision=revision, members=[Mock(endpoint="127.0.0.1:7401")])
        if joins:
            monkeypatch.setattr(enrol, "statuses", Mock(return_value={"": node}))
            server.write(enrol.with_mark_at(server, server.read(), [], server.identity("operator")))
        else:
            restoring.follow(server, Mock(), node)
    restore(server, backup)
    assert len(str(restored(server))) == digits


def test_a_restore_begins_above_an_old_node_that_answers_and_one_that_is_noted_beside_the_backup(
    server: MachineFolder, backup: restoring.Backup, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    reached, machine = int(time.time() + 86_400 - EPOCH_S) * REVISIONS_A_SECOND, server.read()
    restoring.restore_node(server, Mock(), backup, server.identity("node"), UnknownTasks.KEEP, None, reached)
    first = restored(server)
    server.write(machine)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "another"))
    restore(server, backup)
    assert reached < first < restored(server)


def test_a_mark_is_new_and_later_whatever_the_clock(backup: restoring.Backup) -> None:
    assert next_mark(backup.header, "", 5.0) != next_mark(backup.header, "", 5.0)
    assert next_mark(backup.header, LATE, 5.0) > LATE
    of_restored = backup.header._replace(revision=Revision(marked_at(LATE) * REVISIONS_A_SECOND))
    assert marked_at(next_mark(of_restored, "", 5.0)) > marked_at(LATE)


def test_a_wrong_clock_neither_repeats_revisions_nor_spoils_the_mark(backup: restoring.Backup) -> None:
    for revision, epoch_s in ((7, EPOCH_S), (10**13, EPOCH_S), (18 * 10**13 + 99_999, 0)):
        header = backup.header._replace(revision=Revision(revision), time_ms=1_800_000_000_000)
        first = (marked_at(next_mark(header, "", 5.0)) - epoch_s) * REVISIONS_A_SECOND
        assert 0.99e9 < first - revision <= 1e9
    with pytest.raises(DataFolderError, match="clock is past the year 2128"):
        next_mark(backup.header, "", 5e9)
    with pytest.raises(DataFolderError, match="revision is too high"):
        next_mark(backup.header._replace(revision=Revision(10**15)), "", 1.8e9)


def test_a_restore_that_is_cut_off_at_any_step_can_be_run_again(
    server: MachineFolder, backup: restoring.Backup, tmp_path: Path
) -> None:
    before, left = shutil.copytree(server.path, tmp_path / "before"), 0

    def cut(rename: Callable[..., None]) -> Callable[..., None]:
        def counted(*paths: Any) -> None:
            nonlocal left
            if (left := left - 1) < 0:
                raise OSError("cut off")
            rename(*paths)

        return counted

    for steps in count():
        shutil.rmtree(server.path)
        shutil.copytree(before, server.path)
        with pytest.MonkeyPatch.context() as patch:
            left = steps
            patch.setattr(os, "rename", cut(os.rename))
            patch.setattr(os, "replace", cut(os.replace))
            try:
                restore(server, backup)
                break
            except OSError:
                pass
        assert server.read().is_node_made or not server.read().is_founder, "a start would make a new CA"
        if not restoring.is_half_done(server, backup):
            restore(server, backup)
        restored(server)
        assert b"precious" in [file.read_bytes() for file in server.path.glob("node/lost-*/CURRENT")]
    assert steps > 8 and restoring.is_half_done(server, backup)


def node(mark: str, *, leader: int | None) -> Any:
    members = [SimpleNamespace(endpoint="127.0.0.2:7401")]
    return SimpleNamespace(
        node=1, leader=leader, revision=0, history=f"old/1.01020304,{mark}".strip(","), members=members
    )


def test_a_machine_follows_only_a_later_history_and_leaves_no_working_one(server: MachineFolder) -> None:
    machine = server.read()._replace(mark=EARLY)
    original, own, later = (node(mark, leader=1) for mark in ("", EARLY, LATE))
    assert restoring.choose(machine, [original], force=True) is None
    assert restoring.choose(machine, [original, own, node(LATE, leader=None)]) is own
    assert restoring.choose(machine, [later, original, node(EARLY, leader=None)]) is later
    with pytest.raises(MachineError, match="cluster old runs twice"):
        restoring.choose(machine, [later, own])
    assert restoring.choose(machine, [later, own], force=True) is later


def test_a_server_that_follows_a_restore_never_starts_its_old_node_again(server: MachineFolder) -> None:
    manager = Mock()
    restoring.follow(server, manager, node(LATE, leader=1))
    manager.remove.assert_called_once_with("node")
    assert (server.read().mark, server.read().is_node_made, server.read().is_founder) == (LATE, False, False)
    assert [file.parent.name[:5] for file in server.path.glob("node/**/CURRENT")] == ["lost-"]


def test_the_copy_of_the_keys_follows_a_rotation_and_overwrites_nothing(
    server: MachineFolder, tmp_path: Path
) -> None:
    copy, other, vault = tmp_path / "keys", tmp_path / "other", Vault(server.identity("node"))
    for _ in range(2):
        vault.use(vault.add_key())
        backups.check_keys_place(server, copy)
        backups.copy_keys(server, copy)
        assert Vault(copy).open(b"name", vault.seal(b"name", b"secret")) == b"secret"
    assert not [file for file in (copy, *copy.rglob("*")) if file.stat().st_mode & 0o077]
    make_authority("old", 1, "127.0.0.1", other, "db", tmp_path / "operator", LIFE)
    for place in (other, tmp_path, server.path / "keys"):
        with pytest.raises(MachineError, match=r"other than this cluster's keys|would be lost with it"):
            backups.check_keys_place(server, place)


def test_a_copy_of_the_keys_signs_with_none_that_a_failed_rotation_has_left(server, tmp_path):
    ring = Keyring(server.identity("node"))
    [trusted] = ring.authorities().values()
    ring.add_authorities([Authority.new(server.read().cluster, before=trusted).pack()])
    backups.copy_keys(server, tmp_path / "keys")
    assert Registrar(tmp_path / "keys").signer(Role.NODE, None).fingerprint == trusted.fingerprint


def test_a_new_machine_does_not_delete_the_keys_that_it_restores_with(
    server: MachineFolder, backup: restoring.Backup
) -> None:
    server.write(server.read()._replace(roles=(), wanted=("server",)))  # as after an attempt that failed
    restore(server, backup)
    restored(server)


@pytest.mark.system
def test_the_keys_are_not_put_among_the_backups(server: MachineFolder, tmp_path: Path) -> None:
    place, before = tmp_path / "safe", server.read()
    for copy in (place, place / "keys"):
        done = synod_alone("machine", "backup", "--to", str(place), "--keys", str(copy))
        assert done.code and "among the backups" in done.err, done
    assert server.read() == before and not place.exists()


def test_backups_take_turns_and_two_in_one_second_both_get_a_name(
    server: MachineFolder, monkeypatch: pytest.MonkeyPatch
) -> None:
    def save(*_: object) -> None:
        with pytest.raises(MachineError, match="another command"), server.locked("backup-lock"):
            pass

    monkeypatch.setattr("synod.machine.roster.on_journal", save)
    monkeypatch.setattr("time.time", lambda: 1_800_000_000.0)
    first = backups.back_up(server)
    first.touch()
    assert backups.back_up(server) > first


def test_new_backup_is_named_after_one_that_took_a_later_second(server, tmp_path):
    machine = server.read()
    (earlier := backups.new_file(tmp_path, machine, 1_800_000_002.0)).touch()
    assert backups.new_file(tmp_path, machine, 1_800_000_000.0) > earlier


def test_old_backups_go_although_the_keys_cannot_be_copied(server, monkeypatch, tmp_path):
    def save_and_fail(*_):
        backups.new_file(tmp_path, machine, 1_800_000_000.0).touch()
        raise OSError("the place for the keys is gone")

    machine = server.write(server.read()._replace(backup_dir=str(tmp_path), backups_kept=1))
    backups.new_file(tmp_path, machine, 1_700_000_000.0).touch()
    monkeypatch.setattr("time.time", lambda: 1_800_000_000.0)
    for failure, year in ((Mock(side_effect=OSError), "2023"), (save_and_fail, "2027")):
        monkeypatch.setattr("synod.machine.roster.on_journal", failure)
        with pytest.raises(OSError):
            backups.back_up(server)
        [left] = backups.saved(server, machine)
        assert f"-{year}" in left.name


def test_a_place_for_the_keys_that_takes_none_is_not_kept(server, tmp_path):
    (tmp_path / "file").touch()
    before = server.read()
    done = synod_alone("machine", "backup", "--keys", str(tmp_path / "file" / "keys"))
    assert done.code and "Traceback" not in done.err and server.read() == before, done


@pytest.mark.slow
def test_bad_input_changes_nothing(server: MachineFolder, backup: restoring.Backup, tmp_path: Path) -> None:
    (tmp_path / "cut").write_bytes(backup.file.read_bytes()[:-9])
    (tmp_path / "a.synod").touch()
    before = server.write(server.read()._replace(cluster="prod"))
    for words, why in (
        ([tmp_path / "none"], f"no file {tmp_path}/none\n  The newest beside it is {tmp_path}/a.synod"),
        ([tmp_path / "cut"], "cut"),
        ([backup.file], "is a backup of old, not of prod"),
        ([backup.file, "--keys", tmp_path], "holds no keys"),
        (["--keys", tmp_path], "without FILE"),
        (["--server", "a b"], "is not an address"),
    ):
        done = synod_alone("machine", "restore", *map(str, words))
        assert done.code and why in done.err and "Traceback" not in done.err, done
    assert server.read() == before
