"""The vault: a value decrypts only with the right key and for the right record."""

import random
import stat
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from journal.errors import InvalidRequest, VaultClosed
from journal.security.vault import SEALING, Vault, key_id_of, new_key

NAME = b"secret/1/value"
DATA = b"correct horse battery staple"


def test_secret_decrypts_only_under_the_journal_key_that_it_was_encrypted_for(tmp_path: Path) -> None:
    vault = Vault.make(tmp_path / "identity")
    sealed = vault.seal(NAME, DATA)
    assert DATA not in sealed
    assert vault.seal(NAME, DATA) != sealed, "equal secrets must not show that they are"
    assert Vault(tmp_path / "identity").open(NAME, sealed) == DATA
    assert vault.open(NAME, vault.seal(NAME, b"")) == b""
    with pytest.raises(InvalidRequest, match="not encrypted for b'secret/2/value', or is damaged"):
        vault.open(b"secret/2/value", sealed)
    assert stat.S_IMODE((tmp_path / "identity" / SEALING).stat().st_mode) == 0o600


def test_modified_or_truncated_ciphertext_does_not_decrypt(tmp_path: Path) -> None:
    vault = Vault.make(tmp_path)
    sealed = vault.seal(NAME, DATA)
    for position in range(len(sealed)):
        changed = bytearray(sealed)
        changed[position] ^= 1
        with pytest.raises((InvalidRequest, VaultClosed)):
            vault.open(NAME, bytes(changed))
        with pytest.raises((InvalidRequest, VaultClosed)):
            vault.open(NAME, sealed[:position])


def test_new_key_encrypts_and_old_keys_still_decrypt(tmp_path: Path) -> None:
    one = Vault.make(tmp_path / "1")
    other = Vault.install(tmp_path / "2", one.pack())
    before = one.seal(NAME, DATA)
    added = one.add_key()
    after = one.seal(NAME, DATA)
    assert added.encode() in after and added.encode() not in before
    assert one.open(NAME, before) == one.open(NAME, after) == DATA
    assert other.open(NAME, before) == DATA
    with pytest.raises(VaultClosed, match=f"encrypted with the key '{added}'"):
        other.open(NAME, after)
    Vault.install(tmp_path / "2", one.pack())  # an existing ``Vault`` reloads the file
    assert other.open(NAME, after) == DATA
    assert Vault.make(tmp_path / "2").open(NAME, after) == DATA, "making it again must not lose its keys"


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("", "there is no key"),
        ("a " + "0" * 64 + "\nb 12ab\n", "line 2 is not an id and 32 bytes in hex"),
        ("a " + "0" * 64 + "\na " + "1" * 64, "line 2 repeats the id a"),
    ],
)
def test_invalid_key_file_error_names_the_line_but_not_its_content(
    tmp_path: Path, text: str, why: str
) -> None:
    with pytest.raises(VaultClosed, match=r"No such file or directory\. `synod init` creates the keys"):
        Vault(tmp_path)
    Vault.make(tmp_path)
    good = (tmp_path / SEALING).read_bytes()
    with pytest.raises(VaultClosed, match=why):
        Vault.install(tmp_path, text.encode())
    assert (tmp_path / SEALING).read_bytes() == good
    (tmp_path / SEALING).write_text(text)
    with pytest.raises(VaultClosed, match=why) as raised:
        Vault(tmp_path)
    assert "12ab" not in str(raised.value)


def test_added_key_decrypts_at_once_but_encrypts_only_after_it_is_activated(tmp_path: Path) -> None:
    one = Vault.make(tmp_path / "1")
    other, [first], (key, secret) = Vault.install(tmp_path / "2", one.pack()), one.key_ids, new_key()
    for vault in (one, other, other):
        vault.add(key, secret)
        assert key_id_of(vault.seal(NAME, DATA)) == first
    one.use(key)
    assert key_id_of(one.seal(NAME, DATA)) == key
    assert other.open(NAME, one.seal(NAME, DATA)) == DATA
    before = one.pack()
    for wrong in ((key, bytes(32)), ("a b", secret), ("short", b"1")):
        with pytest.raises(InvalidRequest):
            one.add(*wrong)
    with pytest.raises(InvalidRequest, match="no sealing key"):
        one.use("other")
    assert one.pack() == before


def test_installing_keys_from_a_lagging_node_changes_nothing(tmp_path: Path) -> None:
    vault = Vault.make(tmp_path)
    behind = vault.pack()
    vault.add_key()
    ahead = vault.pack()
    assert Vault.install(tmp_path, behind).pack() == ahead


def test_installing_another_nodes_keys_renames_and_replaces_a_corrupt_key_file(tmp_path: Path) -> None:
    good = Vault.make(tmp_path).pack()
    (tmp_path / SEALING).write_text("damaged")
    assert Vault.install(tmp_path, good).pack() == good
    assert [file.read_text() for file in tmp_path.glob(f"{SEALING}.damaged-*")] == ["damaged"]


def test_keys_that_are_added_at_the_same_time_are_all_kept(tmp_path: Path) -> None:
    [first] = Vault.make(tmp_path).key_ids
    with ThreadPoolExecutor(4) as threads:
        added = set(threads.map(lambda _: Vault(tmp_path).add_key(), range(40)))
    assert set(Vault(tmp_path).key_ids) == added | {first}


def test_key_id_of_distinguishes_ciphertext_from_arbitrary_bytes(tmp_path: Path) -> None:
    vault, rng = Vault.make(tmp_path), random.Random(1)
    empty = vault.seal(NAME, b"")
    assert [key_id_of(empty)] == vault.key_ids
    assert not any(key_id_of(empty[:length]) for length in range(len(empty)))
    for _ in range(2_000):
        assert key_id_of(b"\x01\x08\xff" + rng.randbytes(rng.randrange(64))) is None
