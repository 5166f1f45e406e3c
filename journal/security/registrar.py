"""Signs for others, by the authorities' keys on this node's disk."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from datetime import timedelta
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes

from journal.errors import InvalidRequest, Unavailable
from journal.security.authority import LIFE, Authority, new_key, serial_of, write_identity
from journal.security.credentials import TRUSTED, host_name_of
from journal.security.identity import Identity, Role, parse_identity
from journal.security.keyring import Keyring
from journal.security.records import Authorities, Issued
from journal.security.vault import Vault

LOOPBACK = ("localhost", "127.0.0.1", "::1")
"""Everybody is reached by these on its own machine."""


class Registrar:
    """In the folder of a node's identity."""

    def __init__(self, folder: Path, life: timedelta = LIFE) -> None:
        """``life``: of the certificates that it signs."""
        self.keyring = Keyring(folder)
        self.life = life
        self._folder = folder

    def in_force(self, recorded: Authorities | None) -> Authorities:
        """Return whose word counts: as the journal says, unless it says nothing, or was restored from a
        backup of before the authority that this node has."""
        oldest = next(iter(self.keyring.authorities().values()))
        if recorded is None or serial_of(recorded.trusted[-1].encode()) < oldest.certificate.serial_number:
            return Authorities((oldest.pem.decode(),))
        return recorded

    def trusted(self, authorities: Authorities | None) -> list[bytes]:
        """Return whose word counts, PEM, the newest last; by the journal, where that says anything."""
        if authorities is not None:
            return [pem.encode() for pem in authorities.trusted]
        own = [authority.pem for authority in self.keyring.authorities().values()]
        # A rotation that lost a race has left a key that nobody trusts.
        with suppress(FileNotFoundError):
            written = (self._folder / TRUSTED).read_bytes()
            return [pem for pem in own if pem in written] or own
        return own

    def signer(self, role: Role, authorities: Authorities | None) -> Authority:
        """Return who signs for a role. Raises ``Unavailable`` where this node has not its key yet."""
        trusted = self.trusted(authorities)
        # While the authority is exchanged, nodes are the first to have certificates by the new one.
        index = -1 if role is Role.NODE or authorities is None else authorities.signs
        wanted = fingerprint_of(trusted[index])
        found = self.keyring.authorities().get(wanted)
        if found is None:
            raise Unavailable(f"this node has not received the key of the CA {wanted[:16]} yet")
        return found

    def grant(
        self,
        who: Identity,
        public_key: bytes,
        hosts: Iterable[str],
        authorities: Authorities | None = None,
        above: int = 0,
    ) -> tuple[bytes, Issued]:
        """Return a certificate with what convinces others of it, and what the journal notes of it.

        Raises ``InvalidRequest`` for a key or hosts that cannot be signed.
        """
        authority = self.signer(who.role, authorities)
        try:
            certificate = authority.sign(who, public_key, hosts, self.life, above)
        except (ValueError, TypeError) as error:
            raise InvalidRequest("public_key", str(error)) from None
        made = x509.load_pem_x509_certificate(certificate)
        issued = Issued(made.serial_number, authority.fingerprint, int(made.not_valid_after_utc.timestamp()))
        is_exchanged = len(self.trusted(authorities)) > 1
        return certificate + (authority.endorsed if is_exchanged else b""), issued

    def write(self, who: Identity, hosts: Iterable[str], folder: Path) -> bytes:
        """Write a new identity into a folder, without the journal; return its certificate. A node's gets the
        nodes' keys, too."""
        if who.role is Role.NODE and folder != self._folder:
            authorities, sealing = self.node_keys()
            Vault.install(folder, sealing)
            Keyring(folder).take_in(authorities)
        private, public = new_key()
        certificate, _issued = self.grant(who, public, dict.fromkeys((*hosts, *LOOPBACK)))
        write_identity(folder, private, certificate, self.trusted(None))
        return certificate

    def describe(self, certificate: bytes) -> tuple[Identity, Issued] | None:
        """Return whom a certificate (PEM) names, and what the journal notes of it; None if it is malformed,
        or by no authority that this node has."""
        try:
            shown = x509.load_pem_x509_certificate(certificate)
            names = shown.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
            [uri] = names.get_values_for_type(x509.UniformResourceIdentifier)
            _hosts, authority = self.read(certificate, shown.serial_number)
            expires_s = int(shown.not_valid_after_utc.timestamp())
            return parse_identity(uri), Issued(shown.serial_number, authority, expires_s)
        except (ValueError, x509.ExtensionNotFound, InvalidRequest):
            return None

    def read(self, certificate: bytes, serial: int) -> tuple[list[str], str]:
        """Return the hosts in a certificate of this serial, and its authority. Raises ``InvalidRequest``."""
        try:
            shown = x509.load_pem_x509_certificate(certificate)
            if shown.serial_number != serial:
                raise InvalidRequest("certificate", "is not the one that this connection uses")
            for fingerprint, authority in self.keyring.authorities().items():
                if _is_by(shown, authority):
                    return hosts_in(certificate), fingerprint
            raise InvalidRequest("certificate", "was not issued by a CA that this node knows")
        except (ValueError, x509.ExtensionNotFound) as error:
            raise InvalidRequest("certificate", f"cannot be read: {error}") from None

    def node_keys(self) -> tuple[list[bytes], bytes]:
        """Return what nodes have on their disks, and nobody else: the authorities, and the keys that seal."""
        return [each.pack() for each in self.keyring.authorities().values()], Vault(self._folder).pack()


def _is_by(certificate: x509.Certificate, authority: Authority) -> bool:
    try:
        certificate.verify_directly_issued_by(authority.certificate)
    except (ValueError, TypeError, InvalidSignature):
        return False
    return True


def hosts_in(certificate: bytes) -> list[str]:
    """Return the hosts that a certificate (PEM) is for. Raises ``ValueError``, ``x509.ExtensionNotFound``."""
    shown = x509.load_pem_x509_certificate(certificate)
    names = shown.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    own = {host_name_of(role) for role in Role}
    hosts = [name for name in names.get_values_for_type(x509.DNSName) if name not in own]
    return [*hosts, *map(str, names.get_values_for_type(x509.IPAddress))]


def fingerprint_of(pem: bytes) -> str:
    """Return the SHA-256 of a certificate, in hex."""
    return x509.load_pem_x509_certificate(pem).fingerprint(hashes.SHA256()).hex()
