"""Issuance of certificates, with the CA keys on this node's disk."""

import time
from collections.abc import Iterable
from contextlib import suppress
from datetime import timedelta
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes

from journal.errors import InvalidRequest, Unavailable
from journal.model.clocks import Bounds
from journal.security.authority import LIFE, Authority, new_key, new_serial, serial_of, write_identity
from journal.security.credentials import TRUSTED, host_name_of
from journal.security.identity import Identity, Role, parse_identity
from journal.security.keyring import Keyring
from journal.security.lifetime import Lifetime
from journal.security.records import Authorities, Issued
from journal.security.vault import Vault

LOOPBACK = ("localhost", "127.0.0.1", "::1")
"""The names by which any process is reachable on its own machine."""


class Registrar:
    """Issues and inspects certificates, using a node's identity directory."""

    def __init__(self, folder: Path, life: timedelta = LIFE) -> None:
        """``life`` is the lifetime of the certificates that this registrar issues."""
        self.keyring = Keyring(folder)
        self.life = life
        self._folder = folder

    def in_force(self, recorded: Authorities | None) -> Authorities:
        """Return the trusted CAs: the journal's record, or this node's oldest CA if there is no record or
        it was restored from a backup that predates that CA."""
        oldest = next(iter(self.keyring.authorities().values()))
        if recorded is None or serial_of(recorded.trusted[-1].encode()) < oldest.certificate.serial_number:
            return Authorities((oldest.pem.decode(),))
        return recorded

    def trusted(self, authorities: Authorities | None) -> list[bytes]:
        """Return the trusted CAs' certificates (PEM), newest last: from ``authorities``, else from disk."""
        if authorities is not None:
            return [pem.encode() for pem in authorities.trusted]
        own = [authority.pem for authority in self.keyring.authorities().values()]
        # A rotation that lost a race may have left the key of a CA that was never trusted.
        with suppress(FileNotFoundError):
            written = (self._folder / TRUSTED).read_bytes()
            return [pem for pem in own if pem in written] or own
        return own

    def signer(self, role: Role, authorities: Authorities | None) -> Authority:
        """Return the CA that signs for a role. Raises ``Unavailable`` if this node lacks its key so far."""
        trusted = self.trusted(authorities)
        # During a rotation, nodes are the first to get certificates from the new CA.
        index = -1 if role is Role.NODE or authorities is None else authorities.signs
        fingerprint = fingerprint_of(trusted[index])
        authority = self.keyring.authorities().get(fingerprint)
        if authority is None:
            raise Unavailable(f"this node has not received the key of the CA {fingerprint[:16]} yet")
        return authority

    def grant(
        self,
        who: Identity,
        public_key: bytes,
        hosts: Iterable[str],
        authorities: Authorities | None = None,
        above: int = 0,
        now: Bounds | None = None,
    ) -> tuple[bytes, Issued]:
        """Issue a certificate; return its chain (PEM) and its record for the journal. Raises
        ``InvalidRequest`` for a key or hosts that cannot be signed.

        ``now``: the time, if not this machine's. The certificate has its full life by either bound.
        """
        earliest, latest = now or (time.time(),) * 2
        life = self.life + timedelta(seconds=latest - earliest)
        authority = self.signer(who.role, authorities)
        try:
            certificate = authority.sign(who, public_key, hosts, life, above, earliest)
        except (ValueError, TypeError) as error:
            raise InvalidRequest("public_key", str(error)) from None
        cert = x509.load_pem_x509_certificate(certificate)
        expires_s = int(cert.not_valid_after_utc.timestamp())
        issued = Issued(cert.serial_number, authority.fingerprint, expires_s, grant=who.grant)
        is_rotating = len(self.trusted(authorities)) > 1
        return certificate + (authority.cross_signed if is_rotating else b""), issued

    def extending(self, old: Lifetime) -> Bounds:
        """Return the ``now`` for a certificate that replaces another on this machine's word alone. It is
        valid whenever the old one was, so it still works if the clock turns out to be wrong."""
        now = time.time()
        return Bounds(min(now, old.made_at), max(now, old.ends_at - self.life.total_seconds()))

    def write(self, who: Identity, hosts: Iterable[str], folder: Path, now: Bounds | None = None) -> bytes:
        """Write a new identity to a directory, without the journal; return its certificate. A node's
        directory also gets the CA keys and the keys that encrypt secrets."""
        if who.role is Role.NODE and folder != self._folder:
            authorities, sealing = self.node_keys()
            Vault.install(folder, sealing)
            Keyring(folder).add_authorities(authorities)
        private, public = new_key()
        certificate, _issued = self.grant(who, public, hosts_for(who, hosts), None, new_serial(), now)
        write_identity(folder, private, certificate, self.trusted(None))
        return certificate

    def describe(self, certificate: bytes) -> tuple[Identity, Issued] | None:
        """Return a certificate's (PEM) identity and its record for the journal; None if it is malformed,
        or was not issued by one of this node's CAs."""
        try:
            parsed = x509.load_pem_x509_certificate(certificate)
            names = parsed.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
            [uri] = names.get_values_for_type(x509.UniformResourceIdentifier)
            _hosts, authority = self.read(certificate, parsed.serial_number)
            expires_s = int(parsed.not_valid_after_utc.timestamp())
            who = parse_identity(uri)
            return who, Issued(parsed.serial_number, authority, expires_s, grant=who.grant)
        except ValueError, x509.ExtensionNotFound, InvalidRequest:
            return None

    def read(self, certificate: bytes, serial: int) -> tuple[list[str], str]:
        """Verify a certificate's serial and issuer; return its hosts and its CA's fingerprint.

        Raises ``InvalidRequest``."""
        try:
            parsed = x509.load_pem_x509_certificate(certificate)
            if parsed.serial_number != serial:
                raise InvalidRequest("certificate", "is not the one that this connection uses")
            for fingerprint, authority in self.keyring.authorities().items():
                if _is_issued_by(parsed, authority):
                    return hosts_in(certificate), fingerprint
            raise InvalidRequest("certificate", "was not issued by a CA that this node knows")
        except (ValueError, x509.ExtensionNotFound) as error:
            raise InvalidRequest("certificate", f"cannot be read: {error}") from None

    def node_keys(self) -> tuple[list[bytes], bytes]:
        """Return the keys that only nodes hold: the packed CAs, and the keys that encrypt secrets."""
        return [ca.pack() for ca in self.keyring.authorities().values()], Vault(self._folder).pack()


def _is_issued_by(certificate: x509.Certificate, authority: Authority) -> bool:
    try:
        certificate.verify_directly_issued_by(authority.certificate)
    except ValueError, TypeError, InvalidSignature:
        return False
    return True


def hosts_for(who: Identity, named: Iterable[str], address: str = "") -> list[str]:
    """Return the hosts of a new certificate: those ``named``, loopback and its holder's ``address``. An
    application gets only the first, or it could pose as a node on its machine to etcd's clients."""
    implied = () if who.grant else (*LOOPBACK, *filter(None, [address]))
    return list(dict.fromkeys((*named, *implied)))


def hosts_in(certificate: bytes) -> list[str]:
    """Return the hosts that a certificate (PEM) is for. Raises ``ValueError``, ``x509.ExtensionNotFound``."""
    parsed = x509.load_pem_x509_certificate(certificate)
    names = parsed.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    role_names = {host_name_of(role) for role in Role}
    hosts = [name for name in names.get_values_for_type(x509.DNSName) if name not in role_names]
    return [*hosts, *map(str, names.get_values_for_type(x509.IPAddress))]


def fingerprint_of(pem: bytes) -> str:
    """Return the SHA-256 of a certificate, in hex."""
    return x509.load_pem_x509_certificate(pem).fingerprint(hashes.SHA256()).hex()
