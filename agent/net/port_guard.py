"""Keeps the table of ``agent.decide.private_ports``, and closes a task's ports before anything listens there.

The table is replaced as a whole. So the guard notes its ports and peers in the agent's directory: the next
agent starts tasks before it has seen all running ones, or heard the journal.
"""

import json
import os
from collections.abc import Callable, Iterable, Mapping, Set
from contextlib import suppress
from pathlib import Path

import trio

from agent.decide.network import name_of
from agent.decide.private_ports import PRIVATE, HostPort, Private, private_rules
from agent.decide.volumes import Unfit
from agent.net.network import run
from agent.net.tables import Table
from agent.supervision.state import put_text

NOTE = "port-guard.json"
LOOPBACK = "127.0.0.1"


def why_no_firewall() -> str:
    """Return why this process cannot have nftables rules; "" if it can. Blocks."""
    if os.geteuid() != 0:
        return "the agent is not root"
    try:
        run("nft", "list", "tables")
    except OSError:
        return "`nft` does not work: install nftables"
    return ""


def clear(instance: str, folder: Path) -> None:
    """Remove an agent's table, if it may have one. Blocks, and raises ``OSError``."""
    with suppress(FileNotFoundError):
        (folder / NOTE).unlink()
        _table_of(instance).keep([])


def _table_of(instance: str) -> Table:
    return Table(f"{name_of(instance)}-{PRIVATE}")


class PortGuard:
    """``why_not``: as ``why_no_firewall`` returns it. ``is_alone``: no other machine needs these ports."""

    def __init__(self, instance: str, folder: Path, why_not: str, *, is_alone: bool) -> None:
        self.why_not, self._is_alone = why_not, is_alone
        self._name, self._table, self._note = name_of(instance), _table_of(instance), folder / NOTE
        self._ports_by_task: dict[str, set[HostPort]] = {}
        self._private = Private()
        """Without the ports."""
        self._noted = ""
        self._loading = trio.Lock()
        with suppress(OSError, ValueError, TypeError, KeyError, AttributeError):
            noted = json.loads(self._note.read_bytes())
            self._ports_by_task = {
                task: {(str(protocol), int(port)) for protocol, port in ports}
                for task, ports in noted["ports"].items()
            }
            self._private = Private(peers=frozenset(map(str, noted["peers"])))

    @property
    def needs_loopback(self) -> bool:
        """Whether dynamic ports must be bound to loopback, for lack of a firewall."""
        return bool(self.why_not) and self._is_alone

    @property
    def peers(self) -> frozenset[str]:
        return self._private.peers

    async def close(self, task: str, ports: Set[HostPort]) -> None:
        """Close ports that a task is about to get. Raises ``Unfit`` if that is impossible."""
        if not ports or self.needs_loopback:
            return
        why_not = self.why_not
        if not why_not:
            self._ports_by_task.setdefault(task, set()).update(ports)
            try:
                await self.load()
            except OSError as error:
                why_not = str(error.strerror or error)
        if why_not:
            raise Unfit(
                f"dynamic host ports would be open to the whole network, because {why_not}."
                " Name a hostPort, or give the agent --dynamic-ports public"
            )

    def update(
        self,
        private: Private,
        bound: Mapping[str, Set[HostPort]],
        is_over: Callable[[str], bool],
        named: Iterable[HostPort],
    ) -> bool:
        """Follow the tasks; return whether the table must be loaded again.

        ``bound``: running tasks' ports. ``named``: fixed ones, which may have been dynamic before.
        """
        before, fixed = self._wanted(), set(named)
        self._private = private
        self._ports_by_task = {
            task: ports
            for task in self._ports_by_task.keys() | bound.keys()
            if not is_over(task)
            if (ports := {*self._ports_by_task.get(task, set()) - fixed, *bound.get(task, ())})
        }
        return self._wanted() != before

    async def load(self) -> None:
        """Make the table as it should be. Raises ``OSError``."""
        async with self._loading:
            rules = private_rules(self._name, self._wanted())
            ports = {task: sorted(ports) for task, ports in self._ports_by_task.items()}
            text = json.dumps({"ports": ports, "peers": sorted(self.peers)}, sort_keys=True)
            if text != self._noted and (rules or self._noted):
                with suppress(OSError):  # a full disk must not stop the rules
                    put_text(str(self._note), text)
                    self._noted = text
            await trio.to_thread.run_sync(self._table.keep, rules)

    def _wanted(self) -> Private:
        return self._private._replace(ports=frozenset[HostPort]().union(*self._ports_by_task.values()))
