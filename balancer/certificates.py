"""Copies listeners' certificates from the secret store to the balancer's directory and the running HAProxy.

A secret that is deleted, or whose new value is no certificate, changes nothing: the last good one is served.
"""

import re
from collections.abc import Callable, Sequence
from pathlib import Path

from balancer.config import certificate_file
from balancer.haproxy import Haproxy, HaproxyError
from cluster import keys
from cluster.network.certificate_names import names_in
from cluster.records import Listener
from cluster.records.balancing import certificate_trouble
from cluster.secrets import store
from cluster.secrets.policies import BALANCER
from cluster.secrets.references import SecretMissing, text_of
from journal.client import Journal, SnapshotPage
from journal.errors import PermissionDenied, VaultClosed
from journal.util.files import exists

PEM_BYTES_MAX = 15_000
"""What HAProxy takes in one command."""
_BLOCK = re.compile(r"-----BEGIN [A-Z ]+-----\n(?:[A-Za-z0-9+/=]+\n)+-----END [A-Z ]+-----")


class Unusable(Exception):
    """A secret holds nothing that can be served."""


class Certificates:
    """Of one balancer."""

    def __init__(self, journal: Journal, haproxy: Haproxy, folder: Path) -> None:
        self.troubles: dict[str, str] = {}
        self._journal = journal
        self._haproxy = haproxy
        self._folder = folder
        self._fresh: set[str] = set()
        """What was fetched since any secret last changed."""
        self._served: dict[str, str] = {}
        self._hosts: dict[str, set[str]] = {}

    async def follow(self, wake: Callable[[], None]) -> None:
        """Take note of changes of secrets, until cancelled."""
        async with self._journal.tail(None, (keys.NAMED_SECRETS, keys.PARAMETERS), snapshot=True) as tail:
            async for message in tail:
                if isinstance(message, SnapshotPage) or message.commits:
                    self._fresh = set()
                    wake()

    def has(self, name: str) -> bool:
        return exists(self._folder / certificate_file(name))

    def hosts_in(self, name: str) -> set[str]:
        """Return the hosts of a certificate that it ``has``. Raises ``OSError``."""
        if name not in self._hosts:
            self._hosts[name] = names_in((self._folder / certificate_file(name)).read_bytes())
        return self._hosts[name]

    async def refresh(self, listeners: Sequence[Listener]) -> None:
        """Have the certificates of these listeners, and no others. Raises ``JournalError``, ``OSError``."""
        wanted = {name: listener for listener in listeners for name in listener.certificates}
        fresh = self._fresh
        fresh &= wanted.keys()
        self.troubles = {name: why for name, why in self.troubles.items() if name in wanted}
        self._served = {name: pem for name, pem in self._served.items() if name in wanted}
        self._hosts = {name: hosts for name, hosts in self._hosts.items() if name in wanted}
        files = {self._folder / certificate_file(name) for name in wanted}
        for file in set(self._folder.glob("certificates/*")) - files:
            file.unlink()
        for name in sorted(wanted.keys() - fresh):
            try:
                await self._install(name, await self._fetch(name, wanted[name]))
                self.troubles.pop(name, None)
            except (Unusable, SecretMissing) as error:
                self.troubles[name] = certificate_trouble(name, str(error))
            except (VaultClosed, PermissionDenied) as error:
                # Either may end without any secret changing: a listener went, and another one names it.
                self.troubles[name] = certificate_trouble(name, str(error))
                continue
            fresh.add(name)

    async def _fetch(self, name: str, listener: Listener) -> str:
        found = await store.locate(self._journal, name, BALANCER)
        value = await store.read(self._journal, *found, keys.listener(listener.id)) if found else None
        if value is None:
            raise Unusable("the secret does not exist")
        return "\n".join(_BLOCK.findall(text_of(name, value).replace("\r", ""))) + "\n"

    async def _install(self, name: str, pem: str) -> None:
        if self._served.get(name) == pem:
            return
        if len(pem) > PEM_BYTES_MAX:
            raise Unusable(f"it is larger than {PEM_BYTES_MAX} bytes")
        file = self._folder / certificate_file(name)
        file.parent.mkdir(mode=0o700, exist_ok=True)
        new = file.with_suffix(".new")
        new.touch(mode=0o600)
        new.write_text(pem)
        try:
            if not exists(file) or file.read_text() != pem:
                await self._haproxy.check_certificate(new)
        except HaproxyError:
            why = "the secret is not a PEM certificate with its unencrypted key, or a key is too short"
            raise Unusable(why) from None
        if why := await self._haproxy.renew(certificate_file(name), pem):
            raise Unusable(why)
        new.replace(file)
        self._hosts.pop(name, None)
        self._served[name] = pem
