"""The service discovery table: all records under ``names/``, decoded. PURE."""

from collections.abc import Iterator, Mapping
from typing import Any

from cluster.keys import Kind, Parsed
from cluster.records.names import Aliases, Endpoint, Namespace, Registry, endpoint_label
from cluster.state.indexes import put_in, put_within
from cluster.state.views import At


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
        self._members: dict[tuple[str, str], dict[tuple[str, str], At[Endpoint]]] = {}
        """By (cluster, network), then by (task, owner)."""
        self._below: dict[tuple[str, str], dict[str, bool]] = {}
        """The ids of the registries below (namespace id, name), and of the namespaces below ("", name)."""

    def has_below(self, namespace: Namespace, name: str) -> bool:
        """Say whether DNS has a longer name that ends with ``name``, which is in lower case."""
        return (namespace.id, name) in self._below or ("", f"{name}.{namespace.name.lower()}") in self._below

    def endpoints(self, registry: str) -> Mapping[str, At[Endpoint]]:
        """Return what a registry holds, by ``endpoint_label``."""
        by_hand, of_tasks = self._by_hand.get(registry, {}), self._of_tasks.get(registry, {})
        return by_hand | of_tasks if by_hand and of_tasks else by_hand or of_tasks

    def members(self, cluster: str, network: str) -> list[Endpoint]:
        """Return the containers in a network, on the machines that route to each other."""
        return [at.record for at in self._members.get((cluster, network), {}).values()]

    def put(self, parsed: Parsed, record: At[Any] | None) -> None:
        match parsed.kind:
            case Kind.NAMESPACE:
                self._put_named(self.namespaces, record, parsed.name)
            case Kind.REGISTRY:
                self._put_named(self.registries, record, parsed.name)
            case Kind.ALIASES:
                put_in(self.aliases, parsed.cluster, record)
            case Kind.ENDPOINT:
                put_within(self._by_hand, parsed.owner, endpoint_label(parsed.name), record)
            case Kind.TASK_ENDPOINT:
                old = self.published.get((parsed.cluster, parsed.task), {}).get(parsed.owner)
                for at, value in ((old, None), (record, record)):
                    for network in at.record.networks if at else ():
                        put_within(
                            self._members, (parsed.cluster, network), (parsed.task, parsed.owner), value
                        )
                put_within(self._of_tasks, parsed.owner, endpoint_label(parsed.task), record)
                put_within(self.published, (parsed.cluster, parsed.task), parsed.owner, record)

    def _put_named(self, into: dict[str, At[Any]], record: At[Any] | None, key: str) -> None:
        for above in _names_above(into.get(key)):
            put_within(self._below, above, key, None)
        for above in _names_above(record):
            self._below.setdefault(above, {})[key] = True
        put_in(into, key, record)


def _names_above(at: At[Any] | None) -> Iterator[tuple[str, str]]:
    match at.record if at else None:
        case Registry(namespace=within, name=name, ttls=ttls) if ttls:
            pass
        case Namespace(name=name, in_dns=True):
            within = ""
        case _:
            return
    while name := name.partition(".")[2]:
        yield within, name.lower()
