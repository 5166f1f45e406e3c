"""A repository that restic opens at once. With a key of its own making, each command begins with scrypt."""

import hashlib
import json
import os
from base64 import b64encode
from pathlib import Path

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305

IRREDUCIBLE = "25b468838dcb75"


def create_repository(folder: Path, password: str) -> None:
    """Write what `restic init` would, with the least parameters of scrypt."""
    for name in ("data", "index", "keys", "locks", "snapshots"):
        (folder / name).mkdir(parents=True)
    master, salt = os.urandom(64), os.urandom(64)
    config = {"version": 2, "id": os.urandom(32).hex(), "chunker_polynomial": IRREDUCIBLE}
    (folder / "config").write_bytes(_sealed(master, config))
    key = hashlib.scrypt(password.encode(), salt=salt, n=2, r=1, p=1, dklen=64)
    data = _sealed(key, {"encrypt": master[:32], "mac": {"k": master[32:48], "r": master[48:]}})
    text = _json({"kdf": "scrypt", "N": 2, "r": 1, "p": 1, "salt": salt, "data": data})
    (folder / "keys" / hashlib.sha256(text).hexdigest()).write_bytes(text)


def _json(value: object) -> bytes:
    return json.dumps(value, default=lambda data: b64encode(data).decode()).encode()


def _sealed(key: bytes, value: object) -> bytes:
    nonce = os.urandom(16)
    encrypted = Cipher(algorithms.AES(key[:32]), modes.CTR(nonce)).encryptor().update(_json(value))
    mask = Cipher(algorithms.AES(key[32:48]), modes.ECB()).encryptor().update(nonce)
    return nonce + encrypted + Poly1305.generate_tag(key[48:] + mask, encrypted)
