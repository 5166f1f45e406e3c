"""Messages between an executor and its agent: Mesos's v1 executor API, in JSON. PURE."""

import base64
import json
from typing import Any

from journal.util.lazy import dataclass

Json = dict[str, Any]

STATUS_BYTES_MAX = DATA_BYTES_MAX = 480 * 1024
"""Of an update as JSON, and of a message in Base64. Each must fit into one record of the journal."""
VALUES_MAX = 500_000
"""Commas and opening brackets in a call. Python's reader of JSON stops all threads while it builds values."""
DEPTH_MAX = 32
UUID_BYTES = 16
ID_CHARACTERS_MAX = 1024
"""Of an update's task id and uuid, which the agent keeps and repeats."""
GRACE_S_DEFAULT, GRACE_S_MAX = 5.0, 3600.0
RUNNING, FINISHED, FAILED, KILLED, LOST = (
    f"TASK_{name}" for name in ("RUNNING", "FINISHED", "FAILED", "KILLED", "LOST")
)
ENDS = (FINISHED, FAILED, KILLED, LOST, "TASK_ERROR", "TASK_DROPPED", "TASK_GONE")
STATES = ("TASK_STARTING", RUNNING, "TASK_KILLING", *ENDS)
"""Those that an executor may report."""


class CallInvalid(ValueError):
    """The text says which field is wrong."""


class CallTooLarge(CallInvalid):
    pass


@dataclass(frozen=True, slots=True)
class Update:
    task_id: str
    uuid: str
    state: str
    message: str
    status: str
    """The whole ``TaskStatus``."""


@dataclass(frozen=True, slots=True)
class Subscribe:
    tasks: frozenset[str]
    """Those that it has got, and for which it has seen no acknowledgement."""
    updates: tuple[Update, ...]


@dataclass(frozen=True, slots=True)
class Message:
    data: str


@dataclass(frozen=True, slots=True)
class Call:
    framework_id: str
    executor_id: str
    body: Subscribe | Update | Message | None
    """None: a heartbeat."""


def parse_call(data: bytes, agent_id: str) -> Call:
    """Return a call, with the ids of its agent and executor in each status. Raises ``CallInvalid``."""
    if len(data) > VALUES_MAX and sum(map(data.count, b",[{")) > VALUES_MAX:
        raise CallTooLarge(f"the body has too many values: over {VALUES_MAX} commas and opening brackets")
    try:
        call = _object(json.loads(data), "the body")
    except CallInvalid:
        raise
    except (ValueError, RecursionError) as error:
        raise CallInvalid(f"the body is not valid JSON: {error}") from None
    framework, executor = _id(call, "framework_id", ""), _id(call, "executor_id", "")
    ids = {"agent_id": {"value": agent_id}, "executor_id": {"value": executor}}
    match call.get("type"):
        case "SUBSCRIBE":
            return Call(framework, executor, _subscribe(call.get("subscribe"), ids))
        case "UPDATE":
            return Call(framework, executor, _update(call.get("update"), "update", ids))
        case "MESSAGE":
            return Call(framework, executor, _message(call.get("message")))
        case "HEARTBEAT":
            return Call(framework, executor, None)
        case other:
            raise CallInvalid(f"type: expected SUBSCRIBE, UPDATE, MESSAGE or HEARTBEAT, got {_shown(other)}")


def _subscribe(value: Any, ids: Json) -> Subscribe:
    body = {} if value is None else _object(value, "subscribe")
    tasks, updates = (_items(body, f"unacknowledged_{name}") for name in ("tasks", "updates"))
    return Subscribe(
        frozenset(_id(_object(task, path), "task_id", f"{path}.") for path, task in tasks),
        tuple(_update(update, path, ids) for path, update in updates),
    )


def _update(value: Any, path: str, ids: Json) -> Update:
    status = _object(_object(value, path).get("status"), path := f"{path}.status")
    task_id, state, uuid = _id(status, "task_id", f"{path}."), status.get("state"), status.get("uuid")
    if state not in STATES:
        raise CallInvalid(f"{path}.state: expected one of {', '.join(STATES)}, got {_shown(state)}")
    if max(len(task_id), len(uuid) if isinstance(uuid, str) else 0) > ID_CHARACTERS_MAX:
        raise CallInvalid(f"{path}: its task_id or uuid has over {ID_CHARACTERS_MAX} characters")
    if len(_bytes(uuid, f"{path}.uuid")) != UUID_BYTES:
        raise CallInvalid(f"{path}.uuid: expected {UUID_BYTES} bytes, got {_shown(uuid)}")
    if _is_deep(status, DEPTH_MAX):
        raise CallInvalid(f"{path}: nested more than {DEPTH_MAX} levels deep")
    given = {name: field for name, field in status.items() if field is not None}
    try:
        text = encoded({**given, **ids, "source": "SOURCE_EXECUTOR"})
    except ValueError:
        raise CallInvalid(f"{path}: has a number that is not finite") from None
    if len(text) > STATUS_BYTES_MAX:
        raise CallTooLarge(f"{path}: has {len(text)} bytes; the limit is {STATUS_BYTES_MAX}")
    message = status.get("message")
    return Update(task_id, str(uuid), state, message if isinstance(message, str) else "", text)


def _message(value: Any) -> Message:
    data = _object(value, "message").get("data")
    if isinstance(data, str) and len(data) > DATA_BYTES_MAX:
        raise CallTooLarge(f"message.data: has {len(data)} bytes in Base64; the limit is {DATA_BYTES_MAX}")
    _bytes(data, "message.data")
    assert isinstance(data, str)
    return Message(data)


def _object(value: Any, path: str) -> Json:
    if not isinstance(value, dict):
        raise CallInvalid(f"{path}: expected an object, got {_shown(value)}")
    return value


def _items(body: Json, name: str) -> list[tuple[str, Any]]:
    """Return the items of a list with their paths. Some clients send one object for a list of one."""
    value = body.get(name) or []
    items = value if isinstance(value, list) else [value]
    return [(f"subscribe.{name}[{index}]", item) for index, item in enumerate(items)]


def _id(body: Json, name: str, prefix: str) -> str:
    value = _object(body.get(name), prefix + name).get("value")
    if not isinstance(value, str) or not value:
        raise CallInvalid(f"{prefix}{name}.value: expected a string, got {_shown(value)}")
    return value


def _bytes(value: Any, path: str) -> bytes:
    """Decode Base64 as protobuf's JSON has it: in either alphabet, padded or not. Line breaks are ignored."""
    if isinstance(value, str):
        text = "".join(value.split()).rstrip("=").replace("-", "+").replace("_", "/")
        try:
            return base64.b64decode(text, validate=True, padded=False)
        except ValueError:
            pass
    raise CallInvalid(f"{path}: expected Base64, got {_shown(value)}")


def _is_deep(value: Any, levels: int) -> bool:
    if not isinstance(value, dict | list):
        return False
    inner = value.values() if isinstance(value, dict) else value
    return levels == 0 or any(_is_deep(each, levels - 1) for each in inner)


def _shown(value: Any) -> str:
    if isinstance(value, dict | list):
        return "an object" if isinstance(value, dict) else "a list"
    return "nothing" if value is None else json.dumps(value)[:80]


def encoded(value: Json) -> str:
    return json.dumps(value, separators=(",", ":"), allow_nan=False)


def decoded(text: str) -> Json | None:
    """Return what a framework said at a launch; None if that is not a JSON object."""
    try:
        value = json.loads(text)
        encoded(value)
    except ValueError, RecursionError:
        return None
    return value if isinstance(value, dict) else None


def event(kind: str, **body: Any) -> Json:
    """Return an event. Its body is under its type in lower case."""
    return {"type": kind, kind.lower(): body} if body else {"type": kind}


def acknowledged(task_id: str, uuid: str) -> Json:
    return event("ACKNOWLEDGED", task_id={"value": task_id}, uuid=uuid)


def grace_s(value: Any, default: float) -> float:
    """Return the seconds of a ``DurationInfo``, whose number may be a string."""
    try:
        return min(max(int(value["nanoseconds"]) / 1e9, 0.0), GRACE_S_MAX)
    except TypeError, KeyError, ValueError, OverflowError:
        return default


def checkpoints(framework_info: Json) -> bool:
    return framework_info.get("checkpoint") in (True, "true")


def environment(
    framework_id: str, executor_id: str, endpoint: str, shutdown_s: float, *, checkpoint: bool
) -> dict[str, str]:
    """Return the variables by which an executor finds its agent."""
    seconds = f"{shutdown_s:.0f}secs" if shutdown_s % 1 == 0 else f"{shutdown_s * 1000:.0f}ms"
    variables = {
        "MESOS_FRAMEWORK_ID": framework_id,
        "MESOS_EXECUTOR_ID": executor_id,
        "MESOS_AGENT_ENDPOINT": endpoint,
        "MESOS_EXECUTOR_SHUTDOWN_GRACE_PERIOD": seconds,
    }
    if checkpoint:  # never "0": pymesos takes any value for true
        variables["MESOS_CHECKPOINT"] = "1"
        variables["MESOS_RECOVERY_TIMEOUT"] = "24hrs"
        variables["MESOS_SUBSCRIPTION_BACKOFF_MAX"] = "2secs"
    return variables
