"""Reads what ``synod status`` needs to list a cluster's problems. ``cluster.status`` judges it.

That command must start quickly, so this asks one node by blocking calls instead of the client, reads no task,
and imports the records only where there is something to judge.
"""

import socket
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Set
from contextlib import suppress
from functools import partial

lazy import msgpack

from cluster.status.nodes import of_nodes, of_settings
from cluster.status.problems import Problem, ProblemType, Source, current
from cluster.status.processes import is_local, of_balancers
from journal.errors import JournalError, Unavailable
from journal.once import statuses as ask_statuses
from journal.rpc import methods
from journal.rpc.client.blocking import ask
from journal.rpc.pb import journal_pb2 as pb
from journal.security.access import Access
from journal.status import NodeStatus
from journal.util.endpoints import host_of
lazy from cluster.codec import Record, RecordInvalid
lazy from cluster.outdated import OLDEST_BALANCERS_FIELD, refusal
lazy from cluster.records import Alive, ContainerInstance, TaskStatus
lazy from cluster.records.alarms import CompositeAlarm
lazy from cluster.status.backups import PREFIXES, of_recovery
lazy from cluster.status.machines import of_exposure, of_machine

CLUSTERS, ALIVE, INSTANCE, STATUS = b"cluster/", b"alive/", b"instance/", b"status/"
BALANCERS, LISTENERS = b"balancer/process/", b"balancer/listener/"
COMPOSITE_ALARMS = b"alarm/composite/"
"""As ``cluster.keys`` has them, which is too slow to import."""
PAGE_KEYS = 256
SHOWN_MAX = 10
"""Problems of one type, for each cluster."""

Scan = Callable[[bytes, bytes, bool], pb.ScanReply]
"""Reads one page from a start to an end; with the values, or without."""


def find_problems(
    answers: Mapping[str, NodeStatus], timeout_s: float, access: Access | None
) -> list[Problem]:
    """Return a cluster's problems, given the nodes that have just answered, by endpoint."""
    now = time.time()
    statuses = [*answers.values(), *_other_statuses(answers.values(), timeout_s, access)]
    judged = {Source.NODES: [*of_nodes(statuses, now), *of_settings(statuses)]}
    led = [(status.lag, endpoint) for endpoint, status in answers.items() if status.leader]
    if not led or (access and access.credentials.identity.role in ("agent", "app")):
        return current(judged, {})  # nothing current can be read, or not by a worker or an application
    _lag, endpoint = min(led)
    status, raised = answers[endpoint], {}
    new_scan = partial(scan_at, endpoint, status.cluster, timeout_s, access)
    # Nodes without TLS have no keys. With ``--tls local`` tasks run as their owner by design.
    has_keys = any(status.tls in ("require", "allow") for status in statuses)
    try:
        raised = _raised(new_scan())
        judged[Source.FLEET] = of_fleet(new_scan(), raised)
    except JournalError as error:
        text = f"could not check whether agents are connected: {error}"
        judged[Source.NODES].append(ProblemType.FLEET_UNKNOWN.of(text=text))
    if has_keys or not is_local(status):
        try:
            prefixes, scan = PREFIXES, new_scan()
            records = {key: value for prefix in prefixes for key, value in _pairs(scan, prefix, True)}
            judged[Source.RECOVERY] = list(of_recovery(status, records, now))
            if has_keys:
                nodes = {int(member.node): _names_of(host_of(member.endpoint)) for member in status.members}
                judged[Source.NODES] += _exposures(new_scan(), nodes)
        except JournalError as error:
            text = f"could not check the backups, or whether tasks can read a node's keys: {error}"
            judged[Source.NODES].append(ProblemType.RECOVERY_UNKNOWN.of(text=text))
    return current(judged, raised)


def _other_statuses(
    known: Collection[NodeStatus], timeout_s: float, access: Access | None
) -> list[NodeStatus]:
    """Ask the running members that are not among ``known``."""
    running = {peer.node for status in known for peer in status.peers if peer.connected}
    unasked = running - {status.node for status in known}
    endpoints = {member.endpoint for status in known for member in status.members if member.node in unasked}
    answers = (
        ask_statuses(sorted(endpoints), next(iter(known)).cluster, timeout_s, access) if endpoints else {}
    )
    return [answer for answer in answers.values() if not isinstance(answer, str)]


def scan_at(endpoint: str, cluster: str, timeout_s: float, access: Access | None) -> Scan:
    """Return what reads a node's own copy, all pages within ``timeout_s``. It raises ``JournalError``."""
    left_s = timeout_s

    def scan(start: bytes, end: bytes, with_values: bool) -> pb.ScanReply:
        nonlocal left_s
        if left_s < 0:
            raise Unavailable(f"timed out after {timeout_s:g} s (--timeout)")
        request = pb.ScanRequest(
            range=pb.Range(start=start, end=end),
            consistency=pb.CONSISTENCY_LOCAL,
            limit_keys=PAGE_KEYS,
            keys_only=not with_values,
        )
        metadata, asked_at = ((methods.MD_CLUSTER, cluster),), time.monotonic()
        reply: pb.ScanReply = ask(endpoint, methods.SCAN, request, metadata, timeout_s, access)
        left_s -= time.monotonic() - asked_at  # imports between pages do not count
        return reply

    return scan


def of_fleet(scan: Scan, raised: Collection[str]) -> list[Problem]:
    """Return the verdicts on the agents and balancers that are not well. ``raised`` names alarms."""
    processes = _values(scan, BALANCERS)
    troubles = {name: _field(value, "troubles") for name, value in processes.items()}
    balancers = of_balancers(
        {name: texts if isinstance(texts, list) else [] for name, texts in troubles.items()},
        has_listeners=bool(troubles) or any(_pairs(scan, LISTENERS, False)),
    )
    agents = (problem for prefix in _clusters(scan) for problem in _of_agents(scan, prefix, raised))
    outdated = (
        ProblemType.OUTDATED.of(text=refusal(f"balancer {name}"))
        for name, value in processes.items()
        if OLDEST_BALANCERS_FIELD not in value
    )
    return [*agents, *_abridged([*balancers, *outdated], raised, "see `synod lb list`")]


def _raised(scan: Scan) -> dict[str, str]:
    """Return the text of each raised built-in alarm, by its name."""
    values = (value for value in _values(scan, COMPOSITE_ALARMS).values() if _field(value, "rule") == "TRUE")
    alarms = filter(None, (_parsed(CompositeAlarm, value) for value in values))
    return {alarm.name: alarm.raised_for for alarm in alarms if alarm.raised_for}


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


def _of_agents(scan: Scan, prefix: bytes, raised: Collection[str]) -> list[Problem]:
    cluster, alive = _name(prefix[:-1], CLUSTERS), _values(scan, prefix + ALIVE)
    well = {id_ for id_, value in alive.items() if not (_field(value, "trouble") or _field(value, "warning"))}
    registered = (key for key, _ in _pairs(scan, prefix + INSTANCE, False))
    suspects = {key for key in registered if _name(key, prefix + INSTANCE) not in well}
    verdicts = [
        verdict
        for id_, instance in _instances(scan, prefix + INSTANCE, suspects)
        for verdict in of_machine(
            cluster, id_, instance, _parsed(Alive, alive[id_]) if id_ in alive else None
        )
    ]
    if verdicts and not alive:
        text = f"No agent of cluster {cluster} is reachable: no task can start there"
        verdicts.insert(0, ProblemType.NO_AGENT.of(text=text))
    return _abridged(verdicts, raised, f"see `synod instance list --cluster-name {cluster}`")


def _instances(scan: Scan, prefix: bytes, keys: Set[bytes]) -> Iterator[tuple[str, ContainerInstance]]:
    """Yield the instances at these keys with their ids, and skip the pages between them."""
    left = sorted(keys)
    while left:
        page = scan(left[0], left[-1] + b"\0", True)
        for record in page.records:
            id_ = _name(record.key, prefix)
            if (
                record.key in keys
                and "/" not in id_
                and (instance := _parsed(ContainerInstance, record.value))
            ):
                yield id_, instance
        left = [key for key in left if page.next and key >= page.next]


def _abridged(verdicts: list[Problem], raised: Collection[str], more: str) -> list[Problem]:
    """Keep the verdicts whose alarms are raised, and ``SHOWN_MAX`` problems of each type. Count the rest."""
    kept = [verdict for verdict in verdicts if verdict.text is None]
    for problem_type in dict.fromkeys(verdict.type for verdict in verdicts):
        problems = [verdict for verdict in verdicts if verdict.type is problem_type and verdict.text]
        shown = problems[:SHOWN_MAX] + [late for late in problems[SHOWN_MAX:] if late.alarm in raised]
        kept += shown
        if len(problems) > len(shown):
            kept.append(Problem(problem_type, "", f"and {len(problems) - len(shown)} more: {more}"))
    return kept


def _exposures(scan: Scan, nodes: Mapping[int, Set[str]]) -> Iterator[Problem]:
    for prefix in _clusters(scan):
        for id_, instance in _records(scan, prefix + INSTANCE, ContainerInstance):
            tasks = _records(scan, prefix + STATUS + id_.encode() + b"/", TaskStatus)
            yield from of_exposure(_name(prefix[:-1], CLUSTERS), id_, instance, nodes, tasks)


def _names_of(host: str) -> set[str]:
    names = {host}
    with suppress(OSError, UnicodeError):
        names.update(str(address[0]) for *_, address in socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM))
    return names


def _pairs(scan: Scan, prefix: bytes, with_values: bool) -> Iterator[tuple[bytes, bytes]]:
    """Yield each key that begins with ``prefix``, and its value."""
    start = prefix
    while start:
        page = scan(start, _end_of(prefix), with_values)
        yield from ((record.key, record.value) for record in page.records)
        start = page.next


def _values(scan: Scan, prefix: bytes) -> dict[str, bytes]:
    return {_name(key, prefix): value for key, value in _pairs(scan, prefix, True)}


def _records[R: Record](scan: Scan, prefix: bytes, kind: type[R]) -> Iterator[tuple[str, R]]:
    """Yield the valid records directly below a prefix, with the last part of their keys."""
    for name, value in _values(scan, prefix).items():
        if "/" not in name and (record := _parsed(kind, value)):
            yield name, record


def _parsed[R: Record](kind: type[R], value: bytes) -> R | None:
    """Return a record; None if it is invalid: schedulers report that."""
    try:
        return kind.unpack(value)
    except RecordInvalid:
        return None


def _field(value: bytes, name: str) -> object:
    """Return one field of a record; None if it has none, or is invalid."""
    if name.encode() not in value:  # records leave out what is empty, so a healthy cluster needs no msgpack
        return None
    try:
        return msgpack.unpackb(value).get(name)
    except ValueError, TypeError, AttributeError, msgpack.UnpackException:
        return None


def _name(key: bytes, prefix: bytes) -> str:
    return key.removeprefix(prefix).decode(errors="replace")


def _split(key: bytes) -> tuple[bytes, bytes]:
    """Return the prefix of a cluster's keys, and the rest of ``key``."""
    name, _, rest = key.removeprefix(CLUSTERS).partition(b"/")
    return CLUSTERS + name + b"/", rest


def _end_of(prefix: bytes) -> bytes:
    """Return the first key after all that begin with ``prefix``."""
    return prefix[:-1] + bytes([prefix[-1] + 1])
