"""A network path from one client to an in-process cluster, which a test can cut."""

from collections.abc import Iterator, Mapping

from journal.node import Node
from tests.journal.node.cluster import ByEndpoint, Cluster


class Wire(Mapping[str, Node]):
    """The nodes that one client can reach: all, or none while ``is_cut``."""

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
