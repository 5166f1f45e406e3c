"""Keeps a process without an identity on loopback, unless its operator gave ``--tls off``.

Releases up to 1.1.0 served any address. So that an upgrade stops no process, a data directory of theirs stays
open if its process listens beyond loopback at the first start since. Every start records the outcome in the
directory. One that was closed once, such as by an identity, never opens again by itself.

Likewise, such a node on loopback keeps serving all users of its machine.
"""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from journal.security.exposure_file import CLOSED, EXPOSURE, KEPT_OPEN, KEPT_SHARED, record_exposure
from journal.security.owner import resolves_to_loopback
from journal.util.endpoints import host_port
from journal.util.files import exists

GUIDE = "docs/guides/security.md"
OPEN_BY_NAME = f"--tls off serves other machines without authentication: give it an identity ({GUIDE})"
OPEN_SINCE_UPGRADE = (
    f"it serves other machines without authentication, as before its upgrade: give it an identity ({GUIDE})"
)
SHARED_SINCE_UPGRADE = (
    "it serves every user of its machine, as before its upgrade: write `closed` to the file `exposure` in its"
    " --dir, and restart it"
)
TLS_ALLOW = f"--tls allow accepts peers without a certificate: omit it once all have identities ({GUIDE})"


class Exposure(NamedTuple):
    """A process's listeners, and the settings that decide whether they may face the network."""

    listeners: Mapping[str, str]
    """Each ``host:port`` by the words that name it in an error. An empty address is no listener."""
    tls: str
    """The TLS mode in effect: ``off`` without an identity."""
    is_open: bool
    """Whether ``--tls off`` was on the command line."""
    state_file: Path | None = None
    """A file that the process's data directory has after any release's first start."""

    def check(self) -> None:
        """Raise ``ValueError`` if the process must not start. Call it before the directory is created."""
        if (public := self._public()) and not self.is_open and not self._may_stay_open():
            raise ValueError(
                f"{public[0]} can be reached from other machines, and this process has no identity to"
                f" authenticate them. Give it one (`synod init`, --join-token: {GUIDE}), use a loopback"
                " address, or give --tls off to let anyone in"
            )

    def record(self) -> list[str]:
        """Record in the data directory whether it stays open; return the unsafe settings. After ``check``."""
        is_public = bool(self._public())
        if self.stays_shared():
            return [SHARED_SINCE_UPGRADE]
        if self.state_file is not None:
            record_exposure(self.state_file.parent, KEPT_OPEN if is_public and not self.is_open else CLOSED)
        if is_public:
            return [OPEN_BY_NAME if self.is_open else OPEN_SINCE_UPGRADE]
        return [TLS_ALLOW] if self.tls == "allow" else []

    def keep_shared(self) -> None:
        """At a node's first start since its upgrade, note that other users' programs may rely on it."""
        if (
            self.state_file is not None
            and self._trusts_loopback()
            and exists(self.state_file)
            and not exists(self.state_file.with_name(EXPOSURE))
        ):
            record_exposure(self.state_file.parent, KEPT_SHARED)

    def stays_shared(self) -> bool:
        """Return whether all users of the machine count as its owner."""
        with suppress(OSError):
            if self.state_file is not None and self._trusts_loopback():
                return self.state_file.with_name(EXPOSURE).read_bytes() == KEPT_SHARED
        return False

    def _trusts_loopback(self) -> bool:
        return self.tls in ("off", "local") and not self._public()

    def _public(self) -> list[str]:
        """Return the names of the listeners that would serve other machines without authentication."""
        if self.tls != "off":
            return []
        return [name for name, address in self.listeners.items() if address and is_public(address)]

    def _may_stay_open(self) -> bool:
        if self.state_file is None:
            return False
        try:
            file = self.state_file.with_name(EXPOSURE)
            return file.read_bytes() == KEPT_OPEN if exists(file) else exists(self.state_file)
        except OSError:
            return False


def is_public(address: str) -> bool:
    """Return whether ``host:port`` is beyond loopback, as a name that does not resolve yet may be.

    Raises ``ValueError`` if it is malformed.
    """
    host, _port = host_port(address)
    try:
        return not resolves_to_loopback(host)
    except OSError, ValueError:
        return True


def named(option: str, address: str) -> dict[str, str]:
    """Return the entry of ``Exposure.listeners`` for an option."""
    return {f"{option} {address}": address}


def named_peer_port(option: str, address: str, endpoints: tuple[str, ...]) -> dict[str, str]:
    """Return the entries for a port that by default is opened on the network of the journal's nodes."""
    if address:
        return {} if address == "off" else named(option, address)
    return {f"its port on the network of {endpoint} ({option})": endpoint for endpoint in endpoints}
