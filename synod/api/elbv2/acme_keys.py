"""The keys and certificates of ACME orders, as PEM."""

from base64 import urlsafe_b64encode

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from cluster.network.certificate_names import names_in


class OrderFailed(Exception):
    """The text is the cause, for people. ``ends_order``: the next attempt needs a new order."""

    def __init__(self, cause: str, retry_after_s: float = 0.0, *, ends_order: bool = False) -> None:
        super().__init__(cause)
        self.retry_after_s, self.ends_order = retry_after_s, ends_order


def new_key() -> bytes:
    return ec.generate_private_key(ec.SECP256R1()).private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def private_key(pem: bytes) -> ec.EllipticCurvePrivateKey:
    """Raises ``ValueError`` for anything but a key such as ``new_key`` makes."""
    try:
        key = serialization.load_pem_private_key(pem, None)
    except ValueError, TypeError:
        key = None
    if not isinstance(key, ec.EllipticCurvePrivateKey) or not isinstance(key.curve, ec.SECP256R1):
        raise ValueError("it is not an unencrypted P-256 key")  # noqa: TRY004
    return key


def validity_of(chain: bytes, key: bytes, host: str) -> tuple[float, float]:
    """Return when a chain's validity begins and ends. Raises ``OrderFailed`` unless it is as ordered."""
    leaf = x509.load_pem_x509_certificate(chain) if host in names_in(chain) else None
    if leaf is None or leaf.public_key() != private_key(key).public_key():
        raise OrderFailed("the CA's certificate is not for this host and its key", ends_order=True)
    if not _is_whole(chain):
        raise OrderFailed("the CA's certificate chain is damaged", ends_order=True)
    return leaf.not_valid_before_utc.timestamp(), leaf.not_valid_after_utc.timestamp()


def _is_whole(chain: bytes) -> bool:
    try:
        return len(x509.load_pem_x509_certificates(chain)) == chain.count(b"-----BEGIN")
    except ValueError, x509.InvalidVersion:
        return False


def certificate_id(chain: bytes) -> str:
    """Return the name that ARI has for a chain's first certificate; "" if it has none."""
    try:
        leaf = x509.load_pem_x509_certificate(chain)
        issuer = leaf.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value.key_identifier
    except ValueError, x509.ExtensionNotFound:
        return ""
    serial = leaf.serial_number.to_bytes(leaf.serial_number.bit_length() // 8 + 1, signed=True)  # as in DER
    return (
        ".".join(urlsafe_b64encode(part, padded=False).decode() for part in (issuer, serial))
        if issuer
        else ""
    )
