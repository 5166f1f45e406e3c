"""Encryption ("sealing") of secrets that are stored in the journal. Only the nodes' disks have the keys.

``sealing.keys`` in a node's identity directory has one line ``ID HEX`` per key of 32 random bytes. The last
key encrypts; all decrypt. A new key is added to all nodes (``Vault.add``) before any encrypts with it
(``Vault.use``). No key is ever removed, since history and old snapshots need them. Without this file, the
journal, its snapshots and its backups reveal no secret.

A ciphertext is bound to its record's key: copied to another key, it does not decrypt. Its format::

    01 | length of ID | ID | 12-byte nonce | AES-256-GCM ciphertext and tag (associated data: record's key)
"""

import fcntl
import os
import re
from collections.abc import Callable
from pathlib import Path
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from journal.errors import InvalidRequest, VaultClosed
from journal.util.files import exists, write_atomically

SEALING = "sealing.keys"
"""The file in a node's identity directory that holds the keys that encrypt secrets."""

KEYS_MAX: Final = 10_000
"""Limit on a node's encryption keys. Each key rotation adds one, and none is ever removed."""

_FORMAT_VERSION: Final = 1
_KEY_BYTES: Final = 32
_NONCE_BYTES: Final = 12
_TAG_BYTES: Final = 16
_ID: Final = re.compile(r"[A-Za-z0-9_-]{1,32}")
_LINE: Final = re.compile(rf"({_ID.pattern}) ([0-9a-f]{{64}})")

Keys = dict[str, bytes]
"""Keys by id. The last one encrypts."""


class Vault:
    """Encrypts and decrypts secrets with the keys in an identity directory, reloading the key file when it
    changes. Any use raises ``VaultClosed`` if the file is missing or invalid; ``make`` creates it."""

    def __init__(self, folder: str | Path) -> None:
        self._path = Path(folder) / SEALING
        self._loaded_stamp: tuple[int, int, int] | None = None
        self._keys: dict[str, AESGCM] = {}
        self._refresh()

    @classmethod
    def make(cls, folder: str | Path) -> Vault:
        """Return a directory's vault, creating its first key if it has none."""
        path = Path(folder) / SEALING
        if not exists(path):
            path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            _change(path, lambda keys: keys or dict([new_key()]))
        return cls(folder)

    @classmethod
    def install(cls, folder: str | Path, keys: bytes) -> Vault:
        """Merge another node's keys (from ``pack``) into a directory's own, and return its vault.

        Raises ``VaultClosed``, and leaves the file unchanged, if ``keys`` is malformed. A corrupt local file
        is renamed, not deleted.
        """
        theirs = _read(keys, "the received keys")
        Path(folder).mkdir(parents=True, exist_ok=True, mode=0o700)
        path = Path(folder) / SEALING
        try:
            _change(path, lambda own: merged(own, theirs))
        except VaultClosed:
            path.replace(path.with_name(f"{SEALING}.damaged-{os.urandom(4).hex()}"))
            _change(path, lambda own: merged(own, theirs))
        return cls(folder)

    @property
    def key_ids(self) -> list[str]:
        """The ids of the vault's keys. The last key encrypts; all decrypt."""
        self._refresh()
        return list(self._keys)

    def pack(self) -> bytes:
        """Return the key file's content. It must be sent only to other nodes."""
        self._refresh()
        return self._path.read_bytes()

    def add(self, key: str, secret: bytes) -> None:
        """Store a key for decryption only, until ``use``. Raises ``InvalidRequest``."""
        if not _ID.fullmatch(key):
            raise InvalidRequest("id", "must be 1 to 32 letters, digits, hyphens and underscores")
        if len(secret) != _KEY_BYTES:
            raise InvalidRequest("secret", f"must have {_KEY_BYTES} bytes, not {len(secret)}")

        def add(keys: Keys) -> Keys:
            if keys.get(key, secret) != secret:
                raise InvalidRequest("id", f"{key} is the id of another key")
            if key not in keys and len(keys) >= KEYS_MAX:
                raise InvalidRequest("id", f"this node has {KEYS_MAX} sealing keys, which is the limit")
            return keys if key in keys else {key: secret} | keys

        self._refresh()
        _change(self._path, add)

    def use(self, key: str) -> None:
        """Encrypt with a stored key from now on. Raises ``InvalidRequest`` if there is no such key."""
        if key not in self.key_ids:
            raise InvalidRequest("use", f"this node has no sealing key {key[:32]!r}")
        _change(self._path, lambda keys: _with_active_key(keys, key))

    def add_key(self) -> str:
        """Add a key and use it at once; return its id. Only for a vault that no other node shares."""
        key, secret = new_key()
        self.add(key, secret)
        self.use(key)
        return key

    def seal(self, name: bytes, data: bytes) -> bytes:
        """Encrypt ``data`` so that it decrypts only for the journal key ``name``."""
        self._refresh()
        key, cipher = next(reversed(self._keys.items()))
        nonce = os.urandom(_NONCE_BYTES)
        return _head(key) + nonce + cipher.encrypt(nonce, data, name)

    def open(self, name: bytes, sealed: bytes) -> bytes:
        """Decrypt a value that was encrypted for the record at ``name``.

        Raises ``InvalidRequest`` if it was encrypted for another record or is corrupt, and ``VaultClosed`` if
        this node lacks its key, which another node may have.
        """
        self._refresh()
        if len(sealed) < 2 or sealed[0] != _FORMAT_VERSION:
            raise InvalidRequest("sealed", "is not valid ciphertext")
        end = 2 + sealed[1]
        key = sealed[2:end].decode("ascii", "replace")
        cipher = self._keys.get(key)
        if cipher is None:
            raise VaultClosed(f"it was encrypted with the key {key!r}, which is not in {self._path}")
        try:
            return cipher.decrypt(sealed[end : end + _NONCE_BYTES], sealed[end + _NONCE_BYTES :], name)
        except InvalidTag, ValueError:
            raise InvalidRequest("sealed", f"was not encrypted for {name!r}, or is damaged") from None

    def _refresh(self) -> None:
        try:
            stat = self._path.stat()
            stamp = (stat.st_mtime_ns, stat.st_ino, stat.st_size)
            if stamp != self._loaded_stamp:
                keys = _read(self._path.read_bytes(), str(self._path))
                self._keys = {key: AESGCM(secret) for key, secret in keys.items()}
                self._loaded_stamp = stamp
        except OSError as error:
            raise VaultClosed(f"{self._path}: {error.strerror}. `synod init` creates the keys") from None


def new_key() -> tuple[str, bytes]:
    """Return a new random encryption key as (id, secret)."""
    return os.urandom(4).hex(), AESGCM.generate_key(_KEY_BYTES * 8)


def key_id_of(sealed: bytes) -> str | None:
    """Return the id of the key that encrypted a value, or None if it is not in the ciphertext format."""
    if (
        len(sealed) < 2
        or sealed[0] != _FORMAT_VERSION
        or len(sealed) < 2 + sealed[1] + _NONCE_BYTES + _TAG_BYTES
    ):
        return None
    key = sealed[2 : 2 + sealed[1]].decode("ascii", "replace")
    return key if _ID.fullmatch(key) else None


def merged(own: Keys, theirs: Keys) -> Keys:
    """Merge this node's keys with another node's.

    The other node's encryption key is adopted only if it is new here, which means that this node missed a
    rotation. Otherwise the other node may be the one that is behind.
    """
    newest = next(reversed(theirs))
    return _with_active_key(theirs | own, next(reversed(own)) if newest in own else newest)


def _with_active_key(keys: Keys, key: str) -> Keys:
    return {other: secret for other, secret in keys.items() if other != key} | {key: keys[key]}


def _change(path: Path, change: Callable[[Keys], Keys]) -> None:
    """Rewrite the key file under a lock: a lost update would lose a key, and all that it encrypted."""
    folder = os.open(path.parent, os.O_RDONLY)
    try:
        fcntl.flock(folder, fcntl.LOCK_EX)
        before = _read(path.read_bytes(), str(path)) if exists(path) else {}
        after = change(before)
        if list(after.items()) != list(before.items()):
            lines = (f"{key} {secret.hex()}\n" for key, secret in after.items())
            write_atomically(path, "".join(lines).encode(), 0o600)
    finally:
        os.close(folder)


def _read(data: bytes, where: str) -> Keys:
    """Parse a key file, keeping the order. Errors give the line number, never the line's content."""
    keys = {}
    for number, line in enumerate(data.decode("ascii", "replace").splitlines(), 1):
        match = _LINE.fullmatch(line)
        if match is None:
            raise VaultClosed(f"{where}: line {number} is not an id and {_KEY_BYTES} bytes in hex")
        if match[1] in keys:
            raise VaultClosed(f"{where}: line {number} repeats the id {match[1]}")
        keys[match[1]] = bytes.fromhex(match[2])
    if not keys:
        raise VaultClosed(f"{where}: there is no key")
    return keys


def _head(key: str) -> bytes:
    return bytes((_FORMAT_VERSION, len(key))) + key.encode()
