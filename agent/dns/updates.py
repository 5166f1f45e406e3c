"""The stream of msgpack updates from an agent to its own stand-in. Both run the same release. PURE."""

from collections.abc import Sequence
from ipaddress import IPv4Interface, IPv4Network, IPv6Interface, ip_interface
from typing import Any

import msgpack

from agent.decide.blocks import Block
from cluster.state import ClusterState
from journal.types import Revision
from journal.util.lazy import dataclass

Change = tuple[bytes, bytes | None]
"""A key below ``names/``, and its value; None if it was deleted."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Setting:
    """All that a ``DnsServer`` needs besides the names."""

    cluster: str = ""
    upstreams: tuple[tuple[str, int], ...] = ()
    local: tuple[IPv4Interface | IPv6Interface, ...] = ()
    blocks: tuple[Block, ...] = ()
    has_tasks: bool = False
    """Without any, a stand-in exits with its agent."""


def pack(setting: Setting, changes: Sequence[Change], *, is_whole: bool) -> bytes:
    """Return one update. ``is_whole``: its ``changes`` replace all names."""
    blocks = [(str(it.subnet), sorted(it.networks), it.has_resolvers, it.is_cut_off) for it in setting.blocks]
    local = [str(each) for each in setting.local]
    fields = (setting.cluster, setting.upstreams, local, blocks, setting.has_tasks)
    packed: bytes = msgpack.packb((fields, changes, is_whole))
    return packed


class Replica:
    """What the updates so far add up to. One that is cut short has no effect."""

    def __init__(self) -> None:
        self.setting = Setting()
        self.state = ClusterState()
        self._unpacker = msgpack.Unpacker(use_list=False, max_buffer_size=0)

    def feed(self, data: bytes | bytearray) -> None:
        self._unpacker.feed(data)
        for fields, changes, is_whole in self._unpacker:
            self.setting = _setting(*fields)
            if is_whole:
                self.state = ClusterState()
            self.state.jump(((key, value, Revision(0)) for key, value in changes), Revision(0))


def _setting(cluster: str, upstreams: Any, local: Any, blocks: Any, has_tasks: bool) -> Setting:
    return Setting(
        cluster=cluster,
        upstreams=upstreams,
        local=tuple(map(ip_interface, local)),
        blocks=tuple(Block(IPv4Network(subnet), frozenset(names), *rest) for subnet, names, *rest in blocks),
        has_tasks=has_tasks,
    )
