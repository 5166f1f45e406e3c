"""Finds the ECS clusters that have container instances, and no connected agent.

``synod status`` must start quickly, so this asks one node by blocking calls instead of the client, and
imports the records only where there is something to report.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from journal.errors import Unavailable
from journal.rpc import methods
from journal.rpc.client.ask import ask
from journal.rpc.pb import journal_pb2 as pb

if TYPE_CHECKING:
    from journal.security.access import Access

CLUSTERS, ALIVE, INSTANCE = b"cluster/", b"alive/", b"instance/"
"""As ``cluster.keys`` has them, which is too slow to import."""
PAGE_KEYS = 256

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


def clusters_without_agents(scan: Scan) -> list[str]:
    """Return their names. It reads a few pages of each cluster, however many tasks that has."""
    connected, registered = set[bytes](), set[bytes]()
    start = CLUSTERS
    while start:
        page = scan(start, _end_of(CLUSTERS), False)
        for record in page.records:
            prefix, rest = _split(record.key)
            if rest.startswith(ALIVE):
                connected.add(prefix)
            elif rest.startswith(INSTANCE):
                registered.add(prefix)
        start = page.next
        prefix, rest = _split(start)
        if prefix in connected or prefix in registered or rest >= _end_of(INSTANCE):
            start = _end_of(prefix) if rest else start
        elif rest >= _end_of(ALIVE):
            start = max(start, prefix + INSTANCE)
    silent = (prefix for prefix in sorted(registered - connected) if _expects_agent(scan, prefix))
    return [prefix.removeprefix(CLUSTERS)[:-1].decode() for prefix in silent]


def _split(key: bytes) -> tuple[bytes, bytes]:
    """Return the prefix of a cluster's keys, and the rest of ``key``."""
    name, _, rest = key.removeprefix(CLUSTERS).partition(b"/")
    return CLUSTERS + name + b"/", rest


def _end_of(prefix: bytes) -> bytes:
    """Return the first key after all that begin with ``prefix``, which ends with a slash."""
    return prefix[:-1] + b"0"


def _expects_agent(scan: Scan, prefix: bytes) -> bool:
    """Whether a cluster has an instance that was not deregistered."""
    from cluster import keys
    from cluster.codec import RecordInvalid
    from cluster.records import ContainerInstance, InstanceStatus

    start = prefix + INSTANCE
    while start:
        page = scan(start, _end_of(prefix + INSTANCE), True)
        for record in page.records:
            with suppress(RecordInvalid):
                status = ContainerInstance.unpack(record.value).status
                if status in (InstanceStatus.ACTIVE, InstanceStatus.DRAINING) and keys.parse(record.key):
                    return True
        start = page.next
    return False
