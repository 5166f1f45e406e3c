"""What a snapshot file says about its cluster's keys, and how a restore gets them."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from journal.security.authority import Authority
from journal.security.credentials import TRUSTED
from journal.security.identity import owner_of
from journal.security.keyring import Keyring
from journal.security.records import AUTHORITIES, ISSUED
from journal.security.recovery import ENVELOPES, Envelope, RecoveryKey, RecoveryKeyInvalid, read_envelopes
from journal.security.vault import Vault
from journal.snapshots.file import reading
from journal.space.record import VERSION, decode, value_of
from journal.storage.records import CURRENT, SESSION
from journal.util.files import write_atomically

_OF_SECURE_CLUSTERS = (AUTHORITIES, ENVELOPES, ISSUED)


class BackupKeys(NamedTuple):
    """The security records of a snapshot, at its newest revision."""

    is_secure: bool
    """Whether its cluster had identities."""
    envelopes: list[Envelope]


def read_backup_keys(file: Path) -> BackupKeys:
    """Raises ``SnapshotDamaged``, ``RecordDamaged`` or ``OSError``."""
    prefixes = tuple(CURRENT + prefix for prefix in _OF_SECURE_CLUSTERS)
    is_secure, envelopes = False, []
    with reading(file) as reader:
        for key, stored in reader.records():
            is_secure = is_secure or key.startswith(prefixes) or _is_session_of_identity(key)
            if is_secure and key > CURRENT + ENVELOPES:
                break
            if key == CURRENT + ENVELOPES and (record := decode(key, stored))[VERSION]:
                envelopes = read_envelopes(value_of(record))
    return BackupKeys(is_secure, envelopes)


def _is_session_of_identity(stored_key: bytes) -> bool:
    """Return whether a record shows that a client with an identity has written. Nothing else may: the
    certificates of ``synod up`` are not recorded."""
    return stored_key.startswith(SESSION) and bool(owner_of(stored_key[2:]))


@contextmanager
def recovered(envelopes: list[Envelope], key: RecoveryKey) -> Iterator[Path]:
    """Yield a private, temporary directory with the decrypted keys. Raises ``RecoveryKeyInvalid``."""
    if not envelopes:
        raise RecoveryKeyInvalid("the backup was made before its cluster had a recovery key: give --keys")
    decrypted = [key.decrypt(envelope) for envelope in envelopes]
    with TemporaryDirectory(prefix="synod-keys-") as name:
        for keys in decrypted:
            Vault.install(name, keys.sealing.encode())
        authorities = [packed.encode() for packed in decrypted[-1].authorities]
        write_authorities(Path(name), authorities, [Authority.unpack(each).pem for each in authorities])
        yield Path(name)


@contextmanager
def generated(cluster: str) -> Iterator[Path]:
    """Yield a private, temporary directory with a new CA and a new sealing key."""
    with TemporaryDirectory(prefix="synod-keys-") as name:
        Keyring(Path(name)).add_authorities([Authority.new(cluster).pack()])
        Vault.make(name)
        yield Path(name)


def write_authorities(folder: Path, authorities: Iterable[bytes], trusted: list[bytes]) -> None:
    """Store packed CAs in a directory of keys, with the certificates (PEM) of the trusted ones."""
    Keyring(folder).add_authorities(authorities)
    write_atomically(folder / TRUSTED, b"".join(trusted), 0o600)  # or a key that nobody trusts might sign
    Keyring(folder).delete_older_than(trusted[0])
