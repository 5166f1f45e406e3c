"""A repository that restic opens at once. With a key of its own making, each command begins with scrypt."""

from __future__ import annotations

import hashlib
import json
import os
import subprocess
from base64 import b64encode
from pathlib import Path

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305


def create_repository(folder: Path, password: str) -> None:
    """Have restic create it, then encrypt its master key again with the least parameters of scrypt."""
    environment = os.environ | {"RESTIC_REPOSITORY": str(folder), "RESTIC_PASSWORD": password}
    subprocess.check_output(["restic", "--no-cache", "init"], env=environment)
    master = subprocess.check_output(["restic", "--no-cache", "-q", "cat", "masterkey"], env=environment)

    salt, nonce = os.urandom(64), os.urandom(16)
    key = hashlib.scrypt(password.encode(), salt=salt, n=2, r=1, p=1, dklen=64)
    encrypted = Cipher(algorithms.AES(key[:32]), modes.CTR(nonce)).encryptor().update(master)
    mask = Cipher(algorithms.AES(key[32:48]), modes.ECB()).encryptor().update(nonce)
    data = nonce + encrypted + Poly1305.generate_tag(key[48:] + mask, encrypted)

    [file] = (folder / "keys").iterdir()
    fields = {"N": 2, "r": 1, "p": 1, "salt": b64encode(salt).decode(), "data": b64encode(data).decode()}
    text = json.dumps(json.loads(file.read_text()) | fields).encode()
    file.unlink()
    file.with_name(hashlib.sha256(text).hexdigest()).write_bytes(text)
