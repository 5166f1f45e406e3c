"""What only nodes have in the folder of their identity, beside the keys that seal (``vault``).

====================  ===================================================================================
``authority/*.pem``   an authority each, with its key (``Authority.pack``); named by its fingerprint
``tokens/*.json``     join tokens of before there was a journal to keep them: those that ``synod init`` made
``issued/*.pem``      certificates that were signed on this disk, until the node has told the journal of them
====================  ===================================================================================
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from pathlib import Path

from journal.errors import InvalidRequest
from journal.security.authority import Authority, serial_of, write_whole
from journal.security.credentials import CredentialsUnusable
from journal.security.records import Token, read_token

AUTHORITIES = "authority"
TOKENS = "tokens"
ISSUED = "issued"
OPERATOR = "operator"
"""Where the first operator's identity is, within the first node's."""


_unpacked = lru_cache(maxsize=8)(Authority.unpack)
"""Every agent asks for the CAs now and then, and parsing a key is slow."""


class Keyring:
    """In the folder of a node's identity. Raises ``CredentialsUnusable`` where it cannot be read."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    @property
    def is_there(self) -> bool:
        return (self._folder / AUTHORITIES).exists()

    def authorities(self) -> dict[str, Authority]:
        """Return the authorities by their fingerprints, the newest last. There is one at least."""
        folder = self._folder / AUTHORITIES
        try:
            read = [_unpacked(file.read_bytes()) for file in folder.glob("*.pem")]
        except (OSError, ValueError) as error:
            raise CredentialsUnusable(f"{folder} cannot be read: {error}") from None
        if not read:
            raise CredentialsUnusable(f"{folder} holds no CA key: only nodes have it")
        read.sort(key=lambda authority: authority.certificate.serial_number)
        return {authority.fingerprint: authority for authority in read}

    def take_in(self, authorities: Iterable[bytes]) -> None:
        """Keep authorities that another node has as well. Raises ``ValueError`` for what is none."""
        folder = self._folder / AUTHORITIES
        folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        for packed in authorities:
            authority = Authority.unpack(packed)
            file = folder / f"{authority.fingerprint}.pem"
            if not file.exists():
                write_whole(file, authority.pack(), 0o600)

    def forget_before(self, oldest: bytes) -> None:
        """Forget the authorities that were before this one (PEM). A later one stays: the journal may be about
        to tell of it."""
        for fingerprint, authority in list(self.authorities().items())[:-1]:
            if authority.certificate.serial_number < serial_of(oldest):
                (self._folder / AUTHORITIES / f"{fingerprint}.pem").unlink(missing_ok=True)

    def note_issued(self, certificate: bytes) -> None:
        """Keep a certificate (PEM) that was signed here, without the journal."""
        folder = self._folder / ISSUED
        folder.mkdir(exist_ok=True, mode=0o700)
        write_whole(folder / f"{serial_of(certificate):x}.pem", certificate, 0o600)

    def issued(self) -> list[Path]:
        """Return the files of ``note_issued``."""
        return sorted((self._folder / ISSUED).glob("*.pem"))

    def token(self, digest: str) -> Token | None:
        """Return a join token that is kept here and not in the journal."""
        try:
            return read_token((self._folder / TOKENS / f"{digest}.json").read_bytes())
        except FileNotFoundError:
            return None
        except (OSError, InvalidRequest) as error:
            raise CredentialsUnusable(f"{self._folder / TOKENS} cannot be read: {error}") from None

    def keep_token(self, digest: str, token: Token) -> None:
        folder = self._folder / TOKENS
        folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        write_whole(folder / f"{digest}.json", token.pack(), 0o600)
