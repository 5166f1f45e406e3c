"""A backup and the recovery key restore everything, and a restore never opens a secure cluster."""

import re
import shlex
import stat
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from journal.client import Journal, OfferRejected
from journal.errors import Unavailable
from journal.offers import Offer, Put
from journal.security.exposure_file import CLOSED, EXPOSURE
from journal.security.keyring import Keyring
from journal.security.recovery import (
    PUBLIC_KEY,
    Contents,
    NodeKeys,
    RecoveryKey,
    RecoveryKeyInvalid,
    encrypt,
    pack_envelopes,
    read_envelopes,
    with_envelope,
)
from journal.security.vault import SEALING
from synod.admin.backup_keys import read_backup_keys
from synod.admin.recovery import set_key
from synod.local.state import free_ports
from tests.agent.world import world
from tests.journal.space.world import World
from tests.support.journal.snapshots import save
from tests.support.restored_nodes import started
from tests.support.waiting import until


def envelope(key, *sealing):
    return encrypt(NodeKeys(("ca",), " ".join(sealing)), Contents(key.public_key, ("f",), sealing))


def test_only_the_recovery_key_decrypts_an_envelope():
    key = RecoveryKey()
    [stored] = read_envelopes(pack_envelopes([envelope(key, "a")]))
    assert RecoveryKey.parse(f"Recovery key:\n  {key.reveal()}\n").decrypt(stored) == NodeKeys(("ca",), "a")
    with pytest.raises(RecoveryKeyInvalid, match="mistyped"):
        RecoveryKey().decrypt(stored)
    for text in ("", key.reveal()[:-1], key.reveal() + "é", key.public_key):
        with pytest.raises(RecoveryKeyInvalid, match="expected synod-recovery-"):
            RecoveryKey.parse(text)


def test_a_leader_that_lacks_a_sealing_key_does_not_drop_it_from_backups():
    key = RecoveryKey()
    old, lacking, complete = envelope(key, "a", "b"), envelope(key, "a", "c"), envelope(key, "a", "b", "c")
    assert with_envelope([old], lacking) == [old, lacking]
    assert with_envelope([old, lacking], complete) == [complete]
    assert with_envelope([old], replaced := envelope(RecoveryKey(), "a")) == [replaced]


@pytest.mark.parametrize("value", [None, b"", b"{", b"[1]", b'[{"public_key": 1}]'])
def test_a_malformed_record_counts_as_absent(value):
    assert read_envelopes(value) == []


class Interrupted(BaseException):
    """Stands for Ctrl-C, which would end the test run."""


@pytest.mark.parametrize("old", [None, b"old"])
@pytest.mark.parametrize("is_committed", [True, False])
async def test_a_key_that_nobody_saw_does_not_come_into_force(tmp_path, monkeypatch, old, is_committed):
    offer, sent = Journal.offer, []

    async def interrupted(journal, first):
        monkeypatch.setattr(Journal, "offer", offer)
        sent.append(first)
        if is_committed:
            await journal.offer(first)
        raise Interrupted

    async with world(tmp_path) as here:
        if old:
            await here.journal.put(PUBLIC_KEY, old)
        monkeypatch.setattr(Journal, "offer", interrupted)
        with pytest.raises(Interrupted):
            await set_key(here.journal, RecoveryKey(), replace=True)
        with pytest.raises(OfferRejected):  # if it arrives only now
            await here.journal.offer(*sent)
        record = await here.journal.get(PUBLIC_KEY)
        assert (record and record.value) == old


async def test_a_key_that_cannot_be_taken_back_is_reported():
    journal = AsyncMock(
        **{"get.return_value": None, "offer.side_effect": Interrupted, "put.side_effect": Unavailable}
    )
    with pytest.raises(Unavailable, match=r"may be in force.*--replace"):
        await set_key(journal, RecoveryKey(), replace=True)


@pytest.mark.slow
def test_a_secure_cluster_is_restored_with_its_recovery_key_or_a_new_ca(synod, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    old, new = (f"127.0.0.1:{port}" for port in free_ports(2))
    made = synod("init", "--cluster", "c", "--members", f"1={old}", "--dir", "old", "--json").json
    at, home = ("--endpoints", old, "--identity", made["operator"], "--timeout", "60"), Path(made["identity"])

    def done(*words):
        result = synod(*words, *at)
        assert result.code == 0, result
        return result.out

    with started([made["starts"][0]["command"]]):
        until(lambda: synod("get", "identity/recovery/keys", *at).code == 0)
        assert "give --replace" in synod("recovery-key", *at).err
        done("put", "payroll", "confidential")
        done("snapshot", "save", "no-secrets")
        done("secret", "put", "heirloom", "--value", "hush")
        done("snapshot", "save", "first")
        [second_key] = re.findall(r"synod-recovery-\w+", done("recovery-key", "--replace"))
        done("ca", "rotate")
        assert "New backups carry it" in done("secret", "rotate-key")
        done("snapshot", "save", "rotated")
    Path("first-key").write_text(made["recovery_key"])
    Path("second-key").write_text(f"{second_key}\r\n", "utf-8-sig")

    content = Path("rotated").read_bytes()
    assert stat.S_IMODE(Path("rotated").stat().st_mode) == 0o600
    assert b"PRIVATE" not in content and (home / SEALING).read_bytes().split()[-1] not in content
    on_disk = b"".join(file.read_bytes() for file in Path("old").rglob("*") if file.is_file())
    assert b"synod-recovery-" not in on_disk

    def restore(file, *more, members=f"1={new}"):
        return synod("snapshot", "restore", file, "--dir", f"from-{file}", "--members", members, *more)

    for more, why in (
        ((), "such as secrets, need its keys"),
        (("--recovery-key", "first-key"), "was not the cluster's at the time"),
        (("--recovery-key", second_key), "takes a file"),
        (("--recovery-key", "nowhere"), "nowhere"),
    ):
        refused = restore("rotated", *more)
        assert refused.code and why in refused.err and not Path("from-rotated").exists(), refused
    one_of_two = restore("no-secrets", "--only", "1", "--cluster", "d", members=f"1={new},2={old}")
    assert "each machine would create another CA" in one_of_two.err
    assert restore("first", "--recovery-key", "first-key").code == 0

    for file, more, command, expected in (
        ("rotated", ("--recovery-key", "second-key"), "secret get heirloom", "hush"),
        ("no-secrets", (), "get payroll", "confidential"),
    ):
        restored = restore(file, *more, "--json").json
        folder, words = Path(restored["folders"]["1"]), [*shlex.split(command), "--endpoints", new]
        is_same_ca = Keyring(folder / "identity").authorities().keys() <= Keyring(home).authorities().keys()
        assert is_same_ca == bool(more) and (folder / EXPOSURE).read_bytes() == CLOSED
        with started(restored["commands"]):
            assert (
                synod(*words, "--identity", restored["operator"], "--timeout", "60").out.strip() == expected
            )
            assert "call it with an identity" in synod(*words).err


@pytest.mark.parametrize(("client", "is_secure"), [(b"operator/admin:1", True), (b"anonymous", False)])
def test_a_write_by_an_identity_shows_that_a_cluster_was_secure(tmp_path, client, is_secure):
    world = World()
    world.offer(Offer((Put(b"k", b"v"),)), client=client)
    world.flush()
    save(world.storage, tmp_path / "backup")
    assert read_backup_keys(tmp_path / "backup") == (is_secure, [])
