"""SQL over the cluster's state: an in-memory SQLite, filled from one revision, that only reads.

Everything that somebody might send is bounded: one statement, of so many steps, with so many
rows, of values of so many bytes; and nothing but reading is authorized.
"""

import json
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

from cluster.records import Capacity, ContainerInstance, DeploymentRollout, Service, Tag, TaskDefinition
from cluster.state import ClusterState, Counts, InstanceView, ServiceView, TaskView
from cluster.status.health import running_count
from journal.types import Revision
from journal.util.lazy import dataclass

ROWS_MAX = 100_000
STEPS_MAX = 200_000_000
"""Instructions of SQLite's machine: some seconds."""
VALUE_BYTES_MAX = 10_000_000
_STEPS_AT_ONCE = 100_000


class SqlInvalid(ValueError):
    """A statement that cannot be run; the text says why."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Answer:
    """What a statement found in the state of one revision."""

    at: Revision
    columns: tuple[str, ...]
    rows: tuple[tuple[Any, ...], ...]


def query(state: ClusterState, statement: str) -> Answer:
    """Run one SELECT. Raises ``SqlInvalid``."""
    connection = database(state)
    steps = 0

    def count() -> int:
        nonlocal steps
        steps += _STEPS_AT_ONCE
        return int(steps > STEPS_MAX)

    try:
        connection.set_progress_handler(count, _STEPS_AT_ONCE)
        cursor = connection.execute(statement)
        if cursor.description is None:
            raise SqlInvalid("expected a SELECT statement")
        rows = cursor.fetchmany(ROWS_MAX + 1)
        columns = tuple(column[0] for column in cursor.description)
    except (sqlite3.Error, sqlite3.Warning) as error:
        raise SqlInvalid(_why(error, steps)) from error
    finally:
        connection.close()
    if len(rows) > ROWS_MAX:
        raise SqlInvalid(f"more than {ROWS_MAX} rows: add a LIMIT")
    return Answer(at=state.revision, columns=columns, rows=tuple(rows))


def database(state: ClusterState) -> sqlite3.Connection:
    """Return a database of the state that can only be read; close it."""
    connection = sqlite3.connect(":memory:")
    connection.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, VALUE_BYTES_MAX)
    for name, table in _TABLES.items():
        columns = ", ".join(f"{column} {kind}" for column, kind in TABLES[name].items())
        connection.execute(f"create table {name} ({columns})")
        rows = ([value(row) for _, value in table.columns.values()] for row in table.rows(state))
        connection.executemany(f"insert into {name} values ({', '.join('?' * len(table.columns))})", rows)
    for function in ("json_each", "json_tree"):  # the first use sets one up, which is no reading
        connection.execute(f"select * from {function}('[]')").fetchall()
    connection.commit()
    connection.execute("pragma query_only = on")
    connection.set_authorizer(_authorize)
    return connection


_ALLOWED = {sqlite3.SQLITE_SELECT, sqlite3.SQLITE_READ, sqlite3.SQLITE_RECURSIVE}
_FORBIDDEN_FUNCTIONS = {"load_extension", "readfile", "writefile", "edit", "fts3_tokenizer"}


def _authorize(action: int, _: str | None, name: str | None, *__: str | None) -> int:
    if action in _ALLOWED:
        return sqlite3.SQLITE_OK
    if action == sqlite3.SQLITE_FUNCTION and (name or "").lower() not in _FORBIDDEN_FUNCTIONS:
        return sqlite3.SQLITE_OK
    return sqlite3.SQLITE_DENY


def _why(error: Exception, steps: int) -> str:
    text = str(error)
    if steps > STEPS_MAX:
        return f"the statement takes more than {STEPS_MAX} steps"
    if "no such table" in text:
        return f"{text}; there are {', '.join(TABLES)}"
    if "no such column" in text:
        return f"{text}; `synod sql` without a statement lists them"
    if "not authorized" in text or "prohibited" in text:
        return f"the database is read-only: {text}"
    return text


# -- tables ----------------------------------------------------------------------------


class _Table[T]:
    """``rows`` yields what each row is made from. A column is its type, and its value for one of these."""

    def __init__(
        self, rows: Callable[[ClusterState], Iterable[T]], **columns: tuple[str, Callable[[T], object]]
    ) -> None:
        self.rows, self.columns = rows, columns


class _Instance(NamedTuple):
    view: InstanceView
    record: ContainerInstance
    left: Capacity | None
    tasks: Counts


class _Service(NamedTuple):
    view: ServiceView
    record: Service
    rollout: DeploymentRollout | None
    tasks: Counts


def _instances(state: ClusterState) -> Iterator[_Instance]:
    for cluster in state.cluster_names():
        for view in state.instances(cluster):
            left = view.capacity.record if view.capacity else None
            yield _Instance(view, view.record, left, state.counts(cluster, instance=view.id))


def _services(state: ClusterState) -> Iterator[_Service]:
    for cluster in state.cluster_names():
        for view in state.services(cluster):
            service = view.service
            rollout = view.rollout.deployment(service.primary.id) if service.primary else None
            tasks = replace(state.counts(cluster, group=service.group), running=running_count(state, view))
            yield _Service(view, service, rollout, tasks)


def _resources(left: Capacity | None) -> dict[str, int]:
    return {name: max(number, 0) for name, number in left.resources.items()} if left else {}


def _tags(tags: Sequence[Tag]) -> str:
    return _json({tag.key: tag.value for tag in tags})


def _json(value: object) -> str:
    """Return JSON; bytes that a later version may have put into a record become text."""
    return json.dumps(value, default=repr)


_TABLES: Mapping[str, _Table[Any]] = {
    "instances": _Table[_Instance](
        _instances,
        cluster=("text", lambda it: it.view.cluster),
        id=("text", lambda it: it.view.id),
        status=("text", lambda it: it.record.status),
        connected=("integer", lambda it: it.view.connected),
        away_since=("real", lambda it: it.view.away_since),
        zone=("text", lambda it: it.view.attributes.get("ecs.availability-zone")),
        instance_type=("text", lambda it: it.view.attributes.get("ecs.instance-type")),
        host=("text", lambda it: it.record.host or None),
        ec2_instance_id=("text", lambda it: it.record.ec2_instance_id or None),
        agent_version=("text", lambda it: it.record.version_info and it.record.version_info.agent_version),
        cpu=("integer", lambda it: it.record.cpu),
        memory=("integer", lambda it: it.record.memory),
        cpu_left=("integer", lambda it: it.left and it.left.cpu),
        memory_left=("integer", lambda it: it.left and it.left.memory),
        running_tasks=("integer", lambda it: it.tasks.running),
        pending_tasks=("integer", lambda it: it.tasks.pending),
        registered_at=("real", lambda it: it.record.registered_at),
        ports=("text", lambda it: _json(it.left.ports if it.left else ())),
        ports_udp=("text", lambda it: _json(it.left.ports_udp if it.left else ())),
        resources_left=("text", lambda it: _json(_resources(it.left))),
        attributes=("text", lambda it: _json(dict(it.view.attributes))),
        tags=("text", lambda it: _tags(it.view.settings.record.tags if it.view.settings else ())),
    ),
    "attributes": _Table[tuple[InstanceView, str]](
        lambda state: ((it.view, name) for it in _instances(state) for name in sorted(it.view.attributes)),
        cluster=("text", lambda it: it[0].cluster),
        instance=("text", lambda it: it[0].id),
        name=("text", lambda it: it[1]),
        value=("text", lambda it: it[0].attributes[it[1]]),
    ),
    "tasks": _Table[TaskView](
        lambda state: (view for cluster in state.cluster_names() for view in state.tasks(cluster)),
        cluster=("text", lambda it: it.cluster),
        id=("text", lambda it: it.id),
        instance=("text", lambda it: it.instance),
        definition=("text", lambda it: it.task.task_definition),
        family=("text", lambda it: it.task.family),
        task_group=("text", lambda it: it.task.group),
        service=("text", lambda it: it.task.service or None),
        started_by=("text", lambda it: it.task.started_by),
        desired_status=("text", lambda it: it.task.desired_status),
        last_status=("text", lambda it: it.last_status),
        health=("text", lambda it: it.status and it.status.health_status),
        cpu=("integer", lambda it: it.task.cpu),
        memory=("integer", lambda it: it.task.memory),
        ports=("text", lambda it: _json(it.task.ports)),
        created_at=("real", lambda it: it.task.created_at),
        started_at=("real", lambda it: it.status and it.status.started_at),
        stopped_at=("real", lambda it: it.status and it.status.stopped_at),
        stop_code=("text", lambda it: (it.status and it.status.stop_code) or it.task.stop_code),
        reason=("text", lambda it: (it.status and it.status.stopped_reason) or it.task.stopped_reason),
        exit_code=("integer", lambda it: it.status and it.status.exit_code),
        tags=("text", lambda it: _tags(it.task.tags)),
    ),
    "task_definitions": _Table[TaskDefinition](
        lambda state: (at.record for family in state.family_names() for at in state.revisions(family)),
        family=("text", lambda it: it.family),
        revision=("integer", lambda it: it.revision),
        status=("text", lambda it: it.status),
        cpu=("integer", lambda it: it.claim().cpu),
        memory=("integer", lambda it: it.claim().memory),
        network_mode=("text", lambda it: it.network_mode or "bridge"),
        registered_at=("real", lambda it: it.registered_at),
        containers=("text", lambda it: _json([each.to_map() for each in it.container_definitions])),
        tags=("text", lambda it: _tags(it.tags)),
    ),
    "services": _Table[_Service](
        _services,
        cluster=("text", lambda it: it.view.cluster),
        name=("text", lambda it: it.view.name),
        status=("text", lambda it: it.record.status),
        strategy=("text", lambda it: it.record.scheduling_strategy),
        definition=("text", lambda it: it.record.task_definition),
        desired=("integer", lambda it: it.record.desired_count),
        running=("integer", lambda it: it.tasks.running),
        pending=("integer", lambda it: it.tasks.pending),
        rollout=("text", lambda it: it.rollout and it.rollout.rollout_state),
        created_at=("real", lambda it: it.record.created_at),
        deployments=("text", lambda it: _json([each.to_map() for each in it.record.deployments])),
        tags=("text", lambda it: _tags(it.record.tags)),
    ),
}
TABLES = {name: {column: kind for column, (kind, _) in it.columns.items()} for name, it in _TABLES.items()}
"""Columns and types, by table. Lists and maps are JSON, for ``json_extract`` and ``json_each``;
times are seconds since the epoch. ``group`` is a word of SQL, so a task's is ``task_group``."""
