"""Reads the operations of an ACCEPT. PURE."""

from cluster.records import Claim
from cluster.state import ClusterState
from journal.util.lazy import dataclass
from synod.api.mesos import updates
from synod.api.mesos.programs import Defaults, Program, program_of
from synod.api.mesos.resources import claim_of
from synod.api.mesos.wire import ID_CHARACTERS_MAX, Invalid, Json, Message, dumps, event, value_of

TASKS_MAX = 2_000
"""Of one ACCEPT."""
INFO_BYTES_MAX = 384 * 1024
"""Of a ``TaskInfo``, with its data and its executor."""
LISTED_BYTES_MAX = 16 * 1024
"""Of its labels and discovery information."""

_OPERATIONS = dict(
    enumerate(("LAUNCH", "RESERVE", "UNRESERVE", "CREATE", "DESTROY", "LAUNCH_GROUP"), start=1)
)
_OPERATIONS |= enumerate(("GROW_VOLUME", "SHRINK_VOLUME", "CREATE_DISK", "DESTROY_DISK"), start=11)


@dataclass(frozen=True, slots=True, kw_only=True)
class Wanted:
    """A valid ``TaskInfo``."""

    task_id: str
    name: str
    agent: str
    claim: Claim
    program: Program
    """Its own, or its executor's."""
    executor_id: str
    info: Message
    listed: str


def read(
    state: ClusterState, accept: Message, defaults: Defaults, now: float
) -> tuple[list[Wanted], list[Json]]:
    """Return the valid tasks, and the events that refuse everything else.

    Raises ``Invalid`` for what no event could name, such as a task without an id.
    """
    infos: list[tuple[Message, str]] = []
    refusals: list[Json] = []
    for operation in accept.parts("operations"):
        kind = operation.choice("type", _OPERATIONS, "LAUNCH")
        if kind == "LAUNCH":
            infos += ((info, kind) for info in operation.part("launch").parts("task_infos"))
        elif kind == "LAUNCH_GROUP":
            infos += (
                (info, kind) for info in operation.part("launch_group").part("task_group").parts("tasks")
            )
        elif operation_id := operation.id("id"):  # Mesos drops the others silently
            refusals.append(operation_status(operation_id, "OPERATION_ERROR", f"{kind} is not supported"))
    if len(infos) > TASKS_MAX:
        raise accept.invalid("operations", f"at most {TASKS_MAX} tasks can be launched at once")
    tasks = []
    for info, kind in infos:
        task_id, agent = info.id("task_id", required=True), info.id("agent_id") or info.id("slave_id")
        try:
            if kind != "LAUNCH":
                raise Invalid("task groups are not supported: run a task definition with several containers")
            tasks.append(_wanted(state, Message(info.fields, "task"), defaults, task_id, agent))
        except Invalid as error:
            reason = "REASON_TASK_INVALID" if kind == "LAUNCH" else "REASON_TASK_GROUP_INVALID"
            refusals.append(updates.of_master(task_id, agent, "TASK_ERROR", reason, str(error), now))
    return tasks, refusals


def operation_status(operation_id: str, state: str, message: str) -> Json:
    status = {"operation_id": value_of(operation_id), "state": state, "message": message}
    return event("UPDATE_OPERATION_STATUS", status=status)


def _wanted(state: ClusterState, info: Message, defaults: Defaults, task_id: str, agent: str) -> Wanted:
    _check_id(info, "task_id")
    if len(dumps(info.fields)) > INFO_BYTES_MAX:
        raise Invalid(f"the task has more than {INFO_BYTES_MAX >> 10} KiB")
    executor, executor_id = info.part("executor"), ""
    if executor and info.has("command"):
        raise Invalid("a task has either a command or an executor, not both")
    if executor:
        executor_id = _check_id(executor, "executor_id")
        if executor.choice("type", {0: "UNKNOWN", 1: "DEFAULT", 2: "CUSTOM"}, "CUSTOM") == "DEFAULT":
            raise executor.invalid("type", "the default executor is not supported")
        program, claim = program_of(state, executor, defaults, is_executor=True), claim_of(info)
    else:
        program = program_of(state, info, defaults)
        claim = program.claim
    if not any(claim.numbers().values()) and not info.has("resources"):
        raise Invalid("the task uses no resources")
    shown = {"labels": info.part("labels").fields.get("labels"), "discovery": info.part("discovery").fields}
    listed = dumps({name: value for name, value in shown.items() if value})
    if len(listed) > LISTED_BYTES_MAX:
        raise info.invalid("labels", f"with discovery, they have more than {LISTED_BYTES_MAX >> 10} KiB")
    return Wanted(
        task_id=task_id,
        name="".join(filter(str.isprintable, info.text("name")[:ID_CHARACTERS_MAX])),
        agent=agent,
        claim=claim,
        program=program,
        executor_id=executor_id,
        info=info,
        listed="" if listed == "{}" else listed,
    )


def _check_id(info: Message, field: str) -> str:
    """Mesos's own rule: ids become parts of paths."""
    given = info.id(field, required=True)
    if (
        len(given) > ID_CHARACTERS_MAX
        or given in (".", "..")
        or not given.isprintable()
        or {*"/\\"} & {*given}
    ):
        raise info.invalid(field, f"expected at most {ID_CHARACTERS_MAX} printable characters, and no slash")
    return given
