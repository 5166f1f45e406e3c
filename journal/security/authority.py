"""The cluster's certificate authority (CA). Its private key is stored only on the nodes' disks."""

import ipaddress
import os
import time
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from journal.security.credentials import OWN, TRUSTED, host_name_of
from journal.security.identity import Identity
from journal.security.lifetime import BACKDATED_S
from journal.util.files import write_atomically

LIFE = timedelta(days=90)
AUTHORITY_LIFE = timedelta(days=3650)
AUTHORITY_BEGINS = datetime.fromtimestamp(0, UTC)
"""A CA is valid from here on, so that no clock at its creation or later makes it "not valid yet"."""


class Authority:
    """A CA's key and certificate. ``new`` creates one; ``pack`` and ``unpack`` serialize it for storage."""

    def __init__(
        self, key: ec.EllipticCurvePrivateKey, certificate: x509.Certificate, cross_signed: bytes = b""
    ) -> None:
        self._key = key
        self.certificate = certificate
        self.cross_signed = cross_signed
        """This CA's certificate cross-signed by its predecessor (PEM), if any. It is sent in certificate
        chains, so that peers that trust only the old CA accept them."""

    @classmethod
    def new(cls, cluster: str, before: Authority | None = None, now: float | None = None) -> Authority:
        """Create a CA. ``before`` is the CA that it replaces, which cross-signs it. ``now``: the Unix time,
        if not this machine's."""
        now = time.time() if now is None else now
        key = ec.generate_private_key(ec.SECP256R1())
        serial = (
            NameOID.SERIAL_NUMBER,
            f"{new_serial() >> 64:x}",
        )  # CAs with one subject would be confused
        names = (NameOID.COMMON_NAME, f"Synod {cluster}"[:64]), serial
        name = x509.Name([x509.NameAttribute(*attribute) for attribute in names])
        above = before.certificate.serial_number if before is not None else 0
        certificate = _authority(name, name, key.public_key(), key, now, above)
        if before is None:
            return cls(key, certificate)
        cross_signed = _authority(name, before.certificate.subject, key.public_key(), before._key, now)
        return cls(key, certificate, cross_signed.public_bytes(serialization.Encoding.PEM))

    @property
    def pem(self) -> bytes:
        """The CA's certificate, for trust stores."""
        return self.certificate.public_bytes(serialization.Encoding.PEM)

    @property
    def expires_at(self) -> float:
        """The expiry time of the CA's certificate, as Unix time."""
        return self.certificate.not_valid_after_utc.timestamp()

    @property
    def fingerprint(self) -> str:
        """The SHA-256 of the CA's certificate, in hex. A joining machine verifies the CA with it."""
        return self.certificate.fingerprint(hashes.SHA256()).hex()

    def pack(self) -> bytes:
        return _key_pem(self._key) + self.pem + self.cross_signed

    @classmethod
    def unpack(cls, data: bytes) -> Authority:
        """Parse the output of ``pack``. Raises ``ValueError``."""
        key = serialization.load_pem_private_key(data, None)
        if not isinstance(key, ec.EllipticCurvePrivateKey):
            raise ValueError("a CA's key must be an elliptic-curve key")  # noqa: TRY004
        own, *cross_signed = x509.load_pem_x509_certificates(data)
        return cls(key, own, b"".join(each.public_bytes(serialization.Encoding.PEM) for each in cross_signed))

    def sign(
        self,
        who: Identity,
        public_key: bytes,
        hosts: Iterable[str] = (),
        life: timedelta = LIFE,
        above: int = 0,
        now: float | None = None,
    ) -> bytes:
        """Return a certificate (PEM) of ``who`` for a public key (PEM). Raises ``ValueError``.

        ``hosts``: extra names and addresses, for clients that verify host names, such as browsers.
        ``above``: the serial will be greater than this, regardless of the time.
        ``now``: the Unix time of the issue, if not this machine's.
        """
        key = serialization.load_pem_public_key(public_key)
        if not isinstance(key, ec.EllipticCurvePublicKey):
            raise ValueError("the key must be an elliptic-curve key")  # noqa: TRY004
        names: list[x509.GeneralName] = [
            x509.UniformResourceIdentifier(str(who)),
            x509.DNSName(host_name_of(who.role)),
            *(_host(host) for host in hosts),
        ]
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, who.short)])
        now = time.time() if now is None else now
        issue = datetime.fromtimestamp(now, UTC)
        begin = issue - timedelta(seconds=BACKDATED_S)
        end = min(issue + life, self.certificate.not_valid_after_utc)  # it cannot outlive its CA
        serial = max(new_serial(now), above + 1)
        builder = _builder(
            subject, self.certificate.subject, key, begin, end, self._key.public_key(), serial=serial
        )
        uses = [ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH]
        certificate = (
            builder.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_usage(signs=False), critical=True)
            .add_extension(x509.ExtendedKeyUsage(uses), critical=False)
            .add_extension(x509.SubjectAlternativeName(names), critical=False)
            .sign(self._key, hashes.SHA256())
        )
        return certificate.public_bytes(serialization.Encoding.PEM)


def new_key() -> tuple[bytes, bytes]:
    """Return a new private key and its public key, both PEM."""
    key = ec.generate_private_key(ec.SECP256R1())
    public = key.public_key().public_bytes(
        serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    return _key_pem(key), public


def write_identity(folder: Path, private_key: bytes, certificate: bytes, trusted: Sequence[bytes]) -> None:
    """Write an identity's directory (see ``credentials``). Each file is replaced atomically."""
    folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    write_atomically(folder / TRUSTED, b"".join(trusted), 0o644)
    write_atomically(folder / OWN, private_key + certificate, 0o600)


def _authority(
    name: x509.Name,
    issuer: x509.Name,
    public: ec.EllipticCurvePublicKey,
    signer: ec.EllipticCurvePrivateKey,
    now: float,
    above: int = 0,
) -> x509.Certificate:
    """Return a CA certificate. Its path length of 1 lets it cross-sign its successor."""
    serial, end = max(new_serial(now), above + 1), datetime.fromtimestamp(now, UTC) + AUTHORITY_LIFE
    builder = _builder(name, issuer, public, AUTHORITY_BEGINS, end, signer.public_key(), serial)
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=1), critical=True)
    return builder.add_extension(_usage(signs=True), critical=True).sign(signer, hashes.SHA256())


def _builder(
    subject: x509.Name,
    issuer: x509.Name,
    key: ec.EllipticCurvePublicKey,
    begin: datetime,
    end: datetime,
    signer: ec.EllipticCurvePublicKey,
    serial: int,
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(serial)
        .not_valid_before(begin)
        .not_valid_after(end)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(signer), critical=False)
    )


def new_serial(now: float | None = None) -> int:
    """Return a serial that increases with time, so that all certificates before a moment can be revoked."""
    now = time.time() if now is None else now
    return max(int(now * 1000), 1) << 64 | int.from_bytes(os.urandom(8), "big")


def serial_of(certificate: bytes) -> int:
    """Return the serial of a certificate (PEM). A later CA always has a higher serial."""
    return x509.load_pem_x509_certificate(certificate).serial_number


def _usage(*, signs: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs,
        key_cert_sign=signs,
        crl_sign=signs,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _host(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _key_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
