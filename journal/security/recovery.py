"""The recovery key, and the record that carries the nodes' secret keys encrypted to it. PURE.

The recovery key is an X25519 private key that only its owner has. The journal holds the public half, and the
CA keys and sealing keys encrypted to that with HPKE (RFC 9180). So every snapshot carries the keys, however
it was made, and neither a snapshot nor a reader of the journal can decrypt them.

==================================  ===========================================================
``identity/recovery/public-key``    the public key, in hex
``identity/recovery/keys``          a JSON list of ``Envelope``, the newest last
``identity/recovery/abandoned``     empty; written to void an offer of a key that nobody saw
==================================  ===========================================================
"""

import base64
import json
from collections.abc import Sequence
from typing import Final, NamedTuple

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hpke
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey

PUBLIC_KEY: Final = b"identity/recovery/public-key"
ENVELOPES: Final = b"identity/recovery/keys"
ABANDONED: Final = b"identity/recovery/abandoned"
PREFIX: Final = "synod-recovery-"
"""What a recovery key begins with; the rest is its 32 bytes in base32."""

_SUITE: Final = hpke.Suite(hpke.KEM.X25519, hpke.KDF.HKDF_SHA256, hpke.AEAD.AES_256_GCM)
_INFO: Final = b"synod-recovery-1"


class RecoveryKeyInvalid(ValueError):
    """A recovery key is malformed, or does not decrypt what it was given for."""


class NodeKeys(NamedTuple):
    """The secret keys that only nodes hold."""

    authorities: tuple[str, ...]
    """Each trusted CA with its key (``Authority.pack``), the newest last."""
    sealing: str
    """The content of ``sealing.keys``."""


class Contents(NamedTuple):
    """The public description of an envelope."""

    public_key: str
    authorities: tuple[str, ...]
    """The CAs' fingerprints, the newest last."""
    sealing: tuple[str, ...]
    """The ids of the sealing keys. The last one encrypts."""


class Envelope(NamedTuple):
    """``NodeKeys``, encrypted to a recovery key."""

    contents: Contents
    ciphertext: bytes


class RecoveryKey:
    """A cluster's recovery key. No node ever has it."""

    def __init__(self, private: X25519PrivateKey | None = None) -> None:
        """Without ``private``, generate a new key."""
        self._private = private or X25519PrivateKey.generate()
        self.public_key = self._private.public_key().public_bytes_raw().hex()

    @classmethod
    def parse(cls, text: str) -> RecoveryKey:
        """Return the key in a text, which may have other words around it. Raises ``RecoveryKeyInvalid``."""
        word = next((word for word in text.split() if word.startswith(PREFIX)), "")
        try:
            raw = base64.b32decode(word.removeprefix(PREFIX), casefold=True, padded=False)
            return cls(X25519PrivateKey.from_private_bytes(raw))
        except ValueError:
            raise RecoveryKeyInvalid(f"expected {PREFIX} and 52 letters and digits") from None

    def reveal(self) -> str:
        """Return the key as its owner keeps it."""
        return PREFIX + base64.b32encode(self._private.private_bytes_raw(), padded=False).decode().lower()

    def decrypt(self, envelope: Envelope) -> NodeKeys:
        """Raises ``RecoveryKeyInvalid``."""
        try:
            fields = json.loads(_SUITE.decrypt(envelope.ciphertext, self._private, _INFO))
            return NodeKeys(tuple(map(str, fields["authorities"])), str(fields["sealing"]))
        except InvalidTag, ValueError, TypeError, KeyError:
            raise RecoveryKeyInvalid("it is mistyped, or was not the cluster's at the time") from None


def encrypt(keys: NodeKeys, contents: Contents) -> Envelope:
    """Raises ``ValueError`` if the public key is malformed."""
    public_key = X25519PublicKey.from_public_bytes(bytes.fromhex(contents.public_key))
    return Envelope(contents, _SUITE.encrypt(json.dumps(keys._asdict()).encode(), public_key, _INFO))


def with_envelope(stored: Sequence[Envelope], new: Envelope) -> list[Envelope]:
    """Return the envelopes to store. An older one stays if it has a sealing key that the new one lacks."""
    kept = [
        old
        for old in stored
        if old.contents.public_key == new.contents.public_key
        and not set(old.contents.sealing) <= set(new.contents.sealing)
    ]
    return [*kept, new]


def pack_envelopes(envelopes: Sequence[Envelope]) -> bytes:
    return json.dumps(
        [
            contents._asdict() | {"ciphertext": base64.b64encode(ciphertext).decode()}
            for contents, ciphertext in envelopes
        ]
    ).encode()


def read_envelopes(value: bytes | None) -> list[Envelope]:
    """Parse the record at ``ENVELOPES``. A malformed one counts as absent, so that the leader replaces it."""
    try:
        return [
            Envelope(
                Contents(fields["public_key"], tuple(fields["authorities"]), tuple(fields["sealing"])),
                base64.b64decode(fields["ciphertext"]),
            )
            for fields in json.loads(value or b"[]")
        ]
    except ValueError, TypeError, KeyError, RecursionError:
        return []


def newest_contents(value: bytes | None) -> Contents | None:
    """Return what the newest envelope in the record at ``ENVELOPES`` holds; None if there is none."""
    return next((envelope.contents for envelope in reversed(read_envelopes(value))), None)
