"""Profiles in the files that aws-cli and the SDKs read. All else in those files stays as it is."""

import configparser
import hashlib
import os
import re
from collections.abc import Mapping
from pathlib import Path

from journal.security.credentials import TRUSTED, Credentials
from journal.security.keyring import Keyring
from journal.util.files import exists, is_file, write_atomically
from synod.api.auth.policy.principals import KEY_PREFIX

_NAME = re.compile(r"[A-Za-z0-9+=,.@_-]{1,64}")


class ProfileRefused(Exception):
    """A profile cannot be written; the text says why."""


class Profile:
    """One profile, which need not exist. Raises ``ProfileRefused`` where it is not Synod's to write."""

    def __init__(self, name: str) -> None:
        if not _NAME.fullmatch(name):
            raise ProfileRefused(f"profile {name!r} is not 1 to 64 letters, digits and any of +=,.@_-")
        self.name = name
        self.config = _path("AWS_CONFIG_FILE", "config")
        self.credentials = _path("AWS_SHARED_CREDENTIALS_FILE", "credentials")
        self._section = name if name == "default" else f"profile {name}"
        self.settings = _read(self.config, self._section) | _read(self.credentials, name)
        if self.settings and not self.settings.get("aws_access_key_id", "").startswith(KEY_PREFIX):
            raise ProfileRefused(f"the profile {name} in {self.config.parent} exists, and is not Synod's")

    def write(self, access_key: str, secret: str, settings: Mapping[str, str]) -> None:
        """Raises ``OSError``."""
        _update(
            self.credentials, self.name, {"aws_access_key_id": access_key, "aws_secret_access_key": secret}
        )
        _update(self.config, self._section, settings)


def bundle_of(credentials: Credentials) -> Path:
    """Return the CA bundle for a profile: the identity's own, which follows rotations of the CA.

    The first operator's identity is in a node's private folder, so its profiles get a copy beside them.
    """
    folder = credentials.folder.absolute()
    if not Keyring(folder.parent).is_there:
        return folder / TRUSTED
    place = hashlib.sha256(os.fsencode(folder.resolve())).hexdigest()[:8]  # two clusters may have one id
    return _path("AWS_CONFIG_FILE", "config").with_name(
        f"synod-{credentials.identity.cluster[:64]}-{place}.pem"
    )


def update_bundle(credentials: Credentials, *, create: bool = False) -> None:
    """Bring the copy of ``bundle_of`` up to date, if there is one. Raises ``OSError``."""
    bundle, own = bundle_of(credentials), credentials.folder.absolute() / TRUSTED
    if bundle != own and (create or exists(bundle)):
        bundle.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        write_atomically(bundle, own.read_bytes(), 0o644)


def with_values(text: str, section: str, values: Mapping[str, str]) -> str:
    """Return an INI file's text with these values in a section. ``configparser`` would drop its comments."""
    lines, head = text.splitlines(), f"[{section}]"
    start = next((at for at, line in enumerate(lines) if line.strip().startswith(head)), None)
    if start is None:
        lines += ["", head] if lines else [head]
        start = len(lines) - 1
    end = next((at for at in range(start + 1, len(lines)) if lines[at].lstrip().startswith("[")), len(lines))
    kept = [line for line in lines[start + 1 : end] if line.partition("=")[0].rstrip().lower() not in values]
    lines[start + 1 : end] = [*(f"{name} = {value}" for name, value in values.items()), *kept]
    return "\n".join(lines) + "\n"


def _path(variable: str, name: str) -> Path:
    return Path(os.environ.get(variable) or f"~/.aws/{name}").expanduser().resolve()


def _text(path: Path) -> str:
    if exists(path) and not is_file(path):  # /dev/null is a common way to say "none"
        raise ProfileRefused(f"{path} is not a regular file")
    return path.read_text("utf-8-sig", "surrogateescape") if exists(path) else ""


def _read(path: Path, section: str) -> dict[str, str]:
    parser = configparser.RawConfigParser()
    try:
        parser.read_string(_text(path))
    except configparser.Error as error:  # its text would quote a line, which may hold a secret
        raise ProfileRefused(f"{path} is not a valid INI file ({type(error).__name__})") from None
    return dict(parser[section]) if section in parser else {}


def _update(path: Path, section: str, values: Mapping[str, str]) -> None:
    path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    write_atomically(
        path, with_values(_text(path), section, values).encode("utf-8", "surrogateescape"), 0o600
    )
