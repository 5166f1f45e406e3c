"""The table of names: everything under ``names/``, decoded. PURE."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from cluster.codec import Record
from cluster.keys import Kind, Parsed
from cluster.records.names import Aliases, Endpoint, Namespace, Registry, endpoint_label
from cluster.state.views import At

NAME_RECORDS: Mapping[Kind, type[Record]] = {
    Kind.NAMESPACE: Namespace,
    Kind.REGISTRY: Registry,
    Kind.ENDPOINT: Endpoint,
    Kind.TASK_ENDPOINT: Endpoint,
    Kind.ALIASES: Aliases,
}


class NameTable:
    """Only ``ClusterState`` changes it."""

    def __init__(self) -> None:
        self.namespaces: dict[str, At[Namespace]] = {}
        self.registries: dict[str, At[Registry]] = {}
        """Both by id."""
        self.aliases: dict[str, At[Aliases]] = {}
        """By cluster."""
        self.published: dict[tuple[str, str], dict[str, At[Endpoint]]] = {}
        """By (cluster, task), then by registry."""
        self._by_hand: dict[str, dict[str, At[Endpoint]]] = {}
        self._of_tasks: dict[str, dict[str, At[Endpoint]]] = {}

    def endpoints(self, registry: str) -> Mapping[str, At[Endpoint]]:
        """Return what a registry holds, by ``endpoint_label``."""
        by_hand, of_tasks = self._by_hand.get(registry, {}), self._of_tasks.get(registry, {})
        return by_hand | of_tasks if by_hand and of_tasks else by_hand or of_tasks

    def put(self, parsed: Parsed, record: At[Any] | None) -> None:
        match parsed.kind:
            case Kind.NAMESPACE:
                _put(self.namespaces, record, parsed.name)
            case Kind.REGISTRY:
                _put(self.registries, record, parsed.name)
            case Kind.ALIASES:
                _put(self.aliases, record, parsed.cluster)
            case Kind.ENDPOINT:
                _put(self._by_hand, record, parsed.owner, endpoint_label(parsed.name))
            case Kind.TASK_ENDPOINT:
                _put(self._of_tasks, record, parsed.owner, endpoint_label(parsed.task))
                _put(self.published, record, (parsed.cluster, parsed.task), parsed.owner)


def _put(into: dict[Any, Any], record: At[Any] | None, key: object, *deeper: object) -> None:
    """Set or delete in nested dictionaries, and leave no empty one."""
    if deeper:
        _put(into.setdefault(key, {}), record, *deeper)
    else:
        into[key] = record
    if not into[key]:
        del into[key]
