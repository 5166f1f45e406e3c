"""The CA keys and related files in a node's identity directory. For its encryption keys, see ``vault``.

====================  ===================================================================================
``authority/*.pem``   one CA per file, with its key (``Authority.pack``); named by its fingerprint
``tokens/*.json``     join tokens that ``synod init`` created before the journal existed
``issued/*.pem``      certificates signed offline, until the node has recorded them in the journal
``recovery.pub``      the public half of a new cluster's recovery key, until the journal has it
====================  ===================================================================================
"""

from collections.abc import Iterable
from functools import lru_cache
from pathlib import Path

from journal.errors import InvalidRequest
from journal.security.authority import Authority, serial_of
from journal.security.credentials import CredentialsUnusable
from journal.security.records import Token, read_token
from journal.util.files import exists, write_atomically

AUTHORITIES = "authority"
TOKENS = "tokens"
ISSUED = "issued"
RECOVERY_PUBLIC_KEY = "recovery.pub"
OPERATOR = "operator"
"""The name of the first operator's identity directory, which is inside the first node's."""


_unpacked = lru_cache(maxsize=8)(Authority.unpack)
"""Cached, because every agent polls for the CAs and parsing a key is slow."""


class Keyring:
    """A node's CA keys, offline join tokens and certificates on disk. May raise ``CredentialsUnusable``."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    @property
    def is_there(self) -> bool:
        return exists(self._folder / AUTHORITIES)

    def authorities(self) -> dict[str, Authority]:
        """Return the CAs by fingerprint, the newest last. There is at least one."""
        folder = self._folder / AUTHORITIES
        try:
            loaded = [_unpacked(file.read_bytes()) for file in folder.glob("*.pem")]
        except (OSError, ValueError) as error:
            raise CredentialsUnusable(f"{folder} cannot be read: {error}") from None
        if not loaded:
            raise CredentialsUnusable(f"{folder} holds no CA key: only nodes have it")
        loaded.sort(key=lambda authority: authority.certificate.serial_number)
        return {authority.fingerprint: authority for authority in loaded}

    def add_authorities(self, authorities: Iterable[bytes]) -> None:
        """Store packed CAs received from another node. Raises ``ValueError`` if one is malformed."""
        folder = self._folder / AUTHORITIES
        folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        for packed in authorities:
            authority = Authority.unpack(packed)
            file = folder / f"{authority.fingerprint}.pem"
            if not exists(file):
                write_atomically(file, authority.pack(), 0o600)

    def delete_older_than(self, oldest: bytes) -> None:
        """Delete the CAs older than ``oldest`` (PEM). Keep newer ones: the journal may soon list them."""
        for fingerprint, authority in list(self.authorities().items())[:-1]:
            if authority.certificate.serial_number < serial_of(oldest):
                (self._folder / AUTHORITIES / f"{fingerprint}.pem").unlink(missing_ok=True)

    def note_issued(self, certificate: bytes) -> None:
        """Store a certificate (PEM) that was signed offline, without the journal."""
        folder = self._folder / ISSUED
        folder.mkdir(exist_ok=True, mode=0o700)
        write_atomically(folder / f"{serial_of(certificate):x}.pem", certificate, 0o600)

    def issued(self) -> list[Path]:
        """Return the files of certificates that were signed offline and are not yet in the journal."""
        return sorted((self._folder / ISSUED).glob("*.pem"))

    def note_recovery_key(self, public_key: str) -> None:
        """Store the public half of a new cluster's recovery key, for the node to record in the journal."""
        write_atomically(self._folder / RECOVERY_PUBLIC_KEY, public_key.encode(), 0o600)

    def token(self, digest: str) -> Token | None:
        """Return the join token with this digest if it is stored on disk rather than in the journal."""
        try:
            return read_token((self._folder / TOKENS / f"{digest}.json").read_bytes())
        except FileNotFoundError:
            return None
        except (OSError, InvalidRequest) as error:
            raise CredentialsUnusable(f"{self._folder / TOKENS} cannot be read: {error}") from None

    def keep_token(self, digest: str, token: Token) -> None:
        folder = self._folder / TOKENS
        folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        write_atomically(folder / f"{digest}.json", token.pack(), 0o600)
