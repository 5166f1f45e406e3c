"""Finds the agents that are disconnected or not ready, the balancers that report errors, and built-in alarms.

``synod status`` must start quickly, so this asks one node by blocking calls instead of the client, and
imports the records only where there is something to report.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence, Set
from contextlib import suppress
from typing import TYPE_CHECKING

from journal.errors import Unavailable
from journal.rpc import methods
from journal.rpc.client.blocking import ask
from journal.rpc.pb import journal_pb2 as pb
from journal.status import Alarm

if TYPE_CHECKING:
    from journal.security.access import Access

CLUSTERS, ALIVE, INSTANCE = b"cluster/", b"alive/", b"instance/"
BALANCERS, LISTENERS = b"balancer/process/", b"balancer/listener/"
COMPOSITE_ALARMS = b"alarm/composite/"
"""As ``cluster.keys`` has them, which is too slow to import."""
PAGE_KEYS = 256
SHOWN_MAX = 10
"""Warnings of one kind, for each cluster."""
ID_SHOWN = 8

Scan = Callable[[bytes, bytes, bool], pb.ScanReply]
"""Reads one page from a start to an end; with the values, or without."""


def scan_at(endpoint: str, cluster: str, timeout_s: float, access: Access | None) -> Scan:
    """Return what reads a node's own copy, all pages within ``timeout_s``. It raises ``JournalError``."""
    deadline = time.monotonic() + timeout_s

    def scan(start: bytes, end: bytes, with_values: bool) -> pb.ScanReply:
        if time.monotonic() > deadline:
            raise Unavailable(f"timed out after {timeout_s:g} s (--timeout)")
        request = pb.ScanRequest(
            range=pb.Range(start=start, end=end),
            consistency=pb.CONSISTENCY_LOCAL,
            limit_keys=PAGE_KEYS,
            keys_only=not with_values,
        )
        metadata = ((methods.MD_CLUSTER, cluster),)
        reply: pb.ScanReply = ask(endpoint, methods.SCAN, request, metadata, timeout_s, access)
        return reply

    return scan


def troubles(scan: Scan) -> list[Alarm]:
    """Return a warning for each agent and balancer that is not well, and each raised built-in alarm.

    No task is read.
    """
    of_agents = (alarm for prefix in _clusters(scan) for alarm in _of_agents(scan, prefix))
    return [*of_agents, *_of_balancers(scan), *_built_in(scan)]


def _built_in(scan: Scan) -> list[Alarm]:
    values = [value for _, value in _records(scan, COMPOSITE_ALARMS, True) if _field(value, "rule") == "TRUE"]
    if not values:
        return []
    from cluster.records.alarms import CompositeAlarm
    from cluster.records.events import readable

    alarms = filter(None, (readable(CompositeAlarm, value) for value in values))
    others = (alarm for alarm in alarms if not alarm.name.startswith("synod:machine/"))  # see ``_of_agents``
    return sorted(Alarm(alarm.name, alarm.raised_for) for alarm in others if alarm.raised_for)


def _clusters(scan: Scan) -> list[bytes]:
    """Return the prefixes of the clusters' keys."""
    prefixes, start = set[bytes](), CLUSTERS
    while start:
        page = scan(start, _end_of(CLUSTERS), False)
        keys = (*(record.key for record in page.records), page.next)
        prefixes.update(prefix for prefix, rest in map(_split, keys) if rest)
        prefix, rest = _split(page.next)
        start = _end_of(prefix) if rest else page.next
    return sorted(prefixes)


def _of_agents(scan: Scan, prefix: bytes) -> list[Alarm]:
    cluster = prefix.removeprefix(CLUSTERS)[:-1].decode(errors="replace")
    alive = dict(_records(scan, prefix + ALIVE, True))
    reasons = {id_: _field(value, "trouble") for id_, value in alive.items()}
    warnings = {id_: warning for id_, value in alive.items() if (warning := _field(value, "warning"))}
    registered = (id_ for id_, _ in _records(scan, prefix + INSTANCE, False))
    suspects = {id_ for id_ in registered if reasons.get(id_, True) or id_ in warnings}
    names = dict(_in_service(scan, prefix, suspects)) if suspects else {}
    if names and not reasons:
        advice = "no task can start there. Start its agents, or deregister the instances that are gone"
        return [Alarm("no_agent", f"No agent of cluster {cluster} is reachable: {advice}")]
    not_ready = [f"{name} is not ready: {reasons[id_]}" for id_, name in names.items() if reasons.get(id_)]
    degraded = [f"{name} is degraded: {warnings[id_]}" for id_, name in names.items() if id_ in warnings]
    advice = "Start it, or remove the instance if it is gone"
    away = [f"{name} is disconnected. {advice}" for id_, name in names.items() if id_ not in reasons]
    more = f"see `synod instance list --cluster-name {cluster}`"
    return [
        *_alarms("agent_not_ready", [f"the agent of {text}" for text in not_ready], more),
        *_alarms("agent_degraded", degraded, more),
        *_alarms("agent_away", [f"the agent of {text}" for text in away], more),
    ]


def _in_service(scan: Scan, prefix: bytes, ids: Set[bytes]) -> Iterator[tuple[bytes, str]]:
    """Yield those of the instances that were not deregistered, each with its name for people."""
    from cluster.codec import RecordInvalid
    from cluster.records import ContainerInstance, InstanceStatus

    within, left = prefix + INSTANCE, sorted(ids)
    while left:
        page = scan(within + left[0], within + left[-1] + b"\0", True)
        for record in page.records:
            if (id_ := record.key.removeprefix(within)) in ids and b"/" not in id_:
                with suppress(RecordInvalid):
                    instance = ContainerInstance.unpack(record.value)
                    if instance.status is not InstanceStatus.INACTIVE:
                        host = f" on {instance.host}" if instance.host else ""
                        yield id_, f"instance {id_.decode(errors='replace')[:ID_SHOWN]}{host}"
        left = [id_ for id_ in left if page.next and within + id_ >= page.next]


def _of_balancers(scan: Scan) -> list[Alarm]:
    processes = dict(_records(scan, BALANCERS, True))
    if not processes and any(_records(scan, LISTENERS, False)):
        effect = "listeners get no new targets, or are not served. Start one with `synod balancer`"
        return [Alarm("no_balancer", f"No balancer is running: {effect}")]
    texts = []
    for name, value in processes.items():
        reasons = _field(value, "troubles")
        if isinstance(reasons, list) and reasons:
            texts.append(f"balancer {name.decode(errors='replace')}: {'; '.join(map(str, reasons))}")
    return _alarms("balancer", texts, "see `synod lb list`")


def _alarms(name: str, texts: Sequence[str], more: str) -> list[Alarm]:
    left_out = [f"and {len(texts) - SHOWN_MAX} more: {more}"] if len(texts) > SHOWN_MAX else []
    return [Alarm(name, text) for text in (*texts[:SHOWN_MAX], *left_out)]


def _records(scan: Scan, prefix: bytes, with_values: bool) -> Iterator[tuple[bytes, bytes]]:
    """Yield the rest of each key that begins with ``prefix``, and its value."""
    start = prefix
    while start:
        page = scan(start, _end_of(prefix), with_values)
        yield from ((record.key.removeprefix(prefix), record.value) for record in page.records)
        start = page.next


def _field(value: bytes, name: str) -> object:
    """Return one field of a record; None if it has none, or is invalid: schedulers report that."""
    if name.encode() not in value:  # records leave out what is empty, so a healthy cluster needs no msgpack
        return None
    import msgpack

    try:
        return msgpack.unpackb(value).get(name)
    except ValueError, TypeError, AttributeError, msgpack.UnpackException:
        return None


def _split(key: bytes) -> tuple[bytes, bytes]:
    """Return the prefix of a cluster's keys, and the rest of ``key``."""
    name, _, rest = key.removeprefix(CLUSTERS).partition(b"/")
    return CLUSTERS + name + b"/", rest


def _end_of(prefix: bytes) -> bytes:
    """Return the first key after all that begin with ``prefix``, which ends with a slash."""
    return prefix[:-1] + b"0"
