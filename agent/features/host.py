"""Watches for changes in the host facts that an agent is built from: its address, and Docker's settings.

Its registration, listeners, attributes and runtimes all depend on these. Tasks outlive their agent, so the
simplest way to have every part follow a change is to build the agent again (``agent.main``).
"""

import errno
import socket
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import field

import trio

from agent.docker.api import DockerApi, DockerError
from agent.net.repair import SetTrouble
from agent.serve.introspection import OFF
from agent.serve.task_metadata import engine_bridge
from cluster.peers import address_if_known, has_route, listen_for_peers
from journal.util.endpoints import host_port
from journal.util.lazy import dataclass

LOOK_S, WAITING_S = 5.0, 1.0
"""How often the facts are read: usually, and while the address or the port is missing."""
ENGINE_S = 30.0
"""The engine's are read less often, because it runs programs to answer."""
ADDRESS, PORT = "the machine's address", "the agent's port"
OF_ENGINE = {
    "CgroupDriver": "Docker's cgroup driver",
    "DefaultRuntime": "Docker's default runtime",
    "LoggingDriver": "Docker's log driver",
    "ServerVersion": "Docker's version",
}

Facts = Mapping[str, str]
"""By what each is called in the log. One that cannot be read at present is left out."""


class HostChanged(Exception):
    """The agent has to be built again; the text says why."""


def changes(built_from: Facts, present: Facts) -> list[str]:
    """Return what differs. A fact that has become unreadable has not changed: it may be back in a moment."""
    return [
        f"{name} is {value or 'none'} (was {built_from.get(name, 'unknown') or 'none'})"
        for name, value in present.items()
        if built_from.get(name) != value
    ]


@dataclass(eq=False)
class HostFacts:
    """``listen``: the option ``--logs``."""

    endpoints: Sequence[str]
    listen: str
    engine: DockerApi | None
    built_from: dict[str, str] = field(default_factory=dict)

    @property
    def address(self) -> str:
        """Where other machines reach this one; "" if they do not, or not yet."""
        return self.built_from.get(ADDRESS, "")

    async def read(self) -> None:
        """Note the facts, before anything is built from them."""
        self.built_from = {**await self._of_machine(), **await self._of_engine()}

    async def watch(
        self, set_trouble: SetTrouble, has_port: bool, is_shutting_down: Callable[[], bool]
    ) -> None:
        """Report a missing address until cancelled. Raises ``HostChanged``.

        A shutdown takes the address away, too. The agent then stays, to stop its tasks in order.
        """
        try:
            await self._watch(set_trouble, has_port)
        except HostChanged:
            if not is_shutting_down():
                raise

    async def _watch(self, set_trouble: SetTrouble, has_port: bool) -> None:
        lacks_port = not has_port and self.listen != OFF
        engine_due = trio.current_time() + ENGINE_S
        while True:
            trouble = await trio.to_thread.run_sync(self._trouble, abandon_on_cancel=True)
            await self._compare(self._of_machine)  # first: the agent is not ready with the old facts
            if lacks_port and await self._can_listen():
                raise HostChanged(f"{PORT} is available")
            set_trouble(trouble, source="address")
            if trio.current_time() >= engine_due:
                await self._compare(self._of_engine)
                engine_due = trio.current_time() + ENGINE_S
            await trio.sleep(WAITING_S if trouble else LOOK_S)

    async def _compare(self, read: Callable[[], Awaitable[Facts]]) -> None:
        if changed := changes(self.built_from, await read()):
            raise HostChanged("; ".join(changed))

    async def _of_machine(self) -> Facts:
        address = await trio.to_thread.run_sync(address_if_known, self.endpoints, abandon_on_cancel=True)
        return {} if address is None else {ADDRESS: address}

    async def _of_engine(self) -> Facts:
        facts = {}
        if self.engine is not None:
            with suppress(DockerError):
                info = await self.engine.info()
                facts = {name: str(info.get(key, "")) for key, name in OF_ENGINE.items()}
                if bridge := await engine_bridge(self.engine):
                    facts["the address of Docker's bridge"] = str(bridge)
        return facts

    async def _can_listen(self) -> bool:
        try:
            sockets, _ = await listen_for_peers(self.listen, self.endpoints)
        except OSError, ValueError:
            return False
        for listener in sockets:
            listener.socket.close()
        return True

    def _trouble(self) -> str:
        if ADDRESS not in self.built_from and not has_route(self.endpoints):
            return "this machine has no route to the journal: check its network"
        addresses = [self.address]
        with suppress(ValueError):  # "" and "off" name none
            addresses.append(host_port(self.listen)[0])
        missing = next((address for address in addresses if address and _is_missing(address)), "")
        return missing and f"this machine does not have its address {missing}: check its network, or DHCP"


def _is_missing(address: str) -> bool:
    try:
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.bind((address, 0))
    except OSError as error:
        return error.errno == errno.EADDRNOTAVAIL
    return False
