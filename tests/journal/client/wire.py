"""A client's own way to the nodes of a cluster in this thread, which can be cut."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from journal.node import Node
from tests.journal.node.cluster import ByEndpoint, Cluster


class Wire(Mapping[str, Node]):
    """The nodes as one client reaches them: not at all, once it is cut."""

    def __init__(self, cluster: Cluster) -> None:
        self._nodes = ByEndpoint(cluster)
        self.is_cut = False

    def __getitem__(self, endpoint: str) -> Node:
        return {**self}[endpoint]

    def __iter__(self) -> Iterator[str]:
        return iter(() if self.is_cut else self._nodes)

    def __len__(self) -> int:
        return len(list(iter(self)))

    def get(self, endpoint: str, default: object = None) -> Node | None:  # type: ignore[override]
        return None if self.is_cut else self._nodes.get(endpoint)
