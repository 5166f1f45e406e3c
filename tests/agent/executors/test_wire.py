"""Calls of executors: what is read, and what is refused."""

import copy
import json
import random
from typing import Any

import pytest

from agent.executors import wire
from agent.executors.wire import CallInvalid, CallTooLarge, Subscribe, Update, parse_call
from journal.http.recordio import frame

UUID = "AAECAwQFBgcICQoLDA0ODw=="
STATUS = {"task_id": {"value": "t"}, "state": "TASK_RUNNING", "uuid": UUID}


def call(kind: str, **body: Any) -> dict[str, Any]:
    return {"type": kind, "framework_id": {"value": "f"}, "executor_id": {"value": "e"}, kind.lower(): body}


def parsed(value: Any) -> Any:
    return parse_call(json.dumps(value).encode(), "agent").body


def update(**fields: Any) -> dict[str, Any]:
    return call("UPDATE", status={**STATUS, **fields})


def test_a_status_is_passed_on_whole_but_cannot_name_another_sender() -> None:
    forged = {"agent_id": {"value": "x"}, "executor_id": {"value": "x"}, "source": "SOURCE_MASTER"}
    got = parsed(update(**forged, healthy=True, novel=[1], message=None))
    ids = {"agent_id": {"value": "agent"}, "executor_id": {"value": "e"}, "source": "SOURCE_EXECUTOR"}
    assert json.loads(got.status) == {**STATUS, **ids, "healthy": True, "novel": [1]}


def test_calls_are_read_leniently() -> None:
    assert parsed({**call("SUBSCRIBE"), "subscribe": None}) == Subscribe(frozenset(), ())
    one = parsed(
        call("SUBSCRIBE", unacknowledged_tasks={"task_id": {"value": "t"}}, unacknowledged_updates=None)
    )
    assert one == Subscribe(frozenset("t"), ())
    assert parsed(update(uuid="-_" * 10 + "AA")).uuid == "-_" * 10 + "AA"
    assert parsed(call("MESSAGE", data="aG\nk=")).data == "aG\nk="
    assert (
        parse_call(b"\xef\xbb\xbf" + json.dumps(call("HEARTBEAT")).encode() + b"\r\n", "agent").body is None
    )


@pytest.mark.parametrize(
    ("value", "why"),
    [
        ([], "the body: expected an object, got a list"),
        (call("KILL"), "type: expected SUBSCRIBE, UPDATE, MESSAGE or HEARTBEAT"),
        ({**call("HEARTBEAT"), "executor_id": {"value": 1}}, "executor_id.value: expected a string, got 1"),
        (update(state="TASK_STAGING"), "update.status.state: expected one of"),
        (update(uuid=None), "update.status.uuid: expected Base64, got nothing"),
        (update(uuid="aGk="), "update.status.uuid: expected 16 bytes"),
        (update(uuid=UUID + " " * 1024), "task_id or uuid has over 1024 characters"),
        (update(task_id={"value": "t" * 1025}), "task_id or uuid has over 1024 characters"),
        (update(timestamp=float("nan")), "not finite"),
        (update(labels=json.loads("[" * 40 + "]" * 40)), "levels deep"),
        (call("MESSAGE", data="ü"), "message.data: expected Base64"),
        (call("SUBSCRIBE", unacknowledged_updates=[{}]), r"subscribe.unacknowledged_updates\[0\].status"),
    ],
)
def test_a_refusal_names_the_field(value: Any, why: str) -> None:
    with pytest.raises(CallInvalid, match=why):
        parsed(value)


def test_what_would_not_fit_into_the_journal_is_refused() -> None:
    for value in (
        update(data="A" * wire.STATUS_BYTES_MAX),
        call("MESSAGE", data="A" * (wire.DATA_BYTES_MAX + 4)),
    ):
        with pytest.raises(CallTooLarge):
            parsed(value)


ODD = [None, True, 0, -1.5, 1e999, "", "\ud800", "\0", "=", [], [[]], {}, {"value": []}, "TASK_LOST", UUID]


def mutated(value: Any, rng: random.Random) -> Any:
    if not isinstance(value, dict | list) or not value or rng.random() < 0.15:
        return rng.choice(ODD)
    value = copy.copy(value)
    place = rng.choice(list(value) if isinstance(value, dict) else range(len(value)))
    value[place] = mutated(value[place], rng)
    return value


def test_any_bytes_are_a_call_or_a_refusal() -> None:
    rng, read = random.Random(30), 0
    again = call("SUBSCRIBE", unacknowledged_tasks=[STATUS], unacknowledged_updates=[{"status": STATUS}])
    seeds = [update(message="m", labels={"labels": [{"key": "k"}]}), call("MESSAGE", data="aGk="), again]
    bodies = [b"[" * 100_000, b"1" * 5_000, b"\xff\xfe{"]
    for _ in range(5_000):
        data = bytearray(json.dumps(mutated(rng.choice(seeds), rng)).encode())
        if rng.random() < 0.3:
            data[rng.randrange(len(data))] = rng.randrange(256)
        bodies.append(bytes(data))
    for body in bodies:
        try:
            got = parse_call(body, "agent").body
        except CallInvalid as error:
            str(error).encode()  # it goes into a response
            continue
        read += 1
        if isinstance(got, Update):
            assert got.status.isascii() and json.loads(got.status)["state"] in wire.STATES
    assert 100 < read < len(bodies) - 100


def test_a_record_is_ascii_on_one_line() -> None:
    assert frame({"a": "ü\n"}) == b'16\n{"a":"\\u00fc\\n"}'


def test_the_environment_has_checkpointing_only_where_it_is_on() -> None:
    plain = wire.environment("f", "e", "127.0.0.1:1", 5.0, checkpoint=False)
    assert plain["MESOS_EXECUTOR_SHUTDOWN_GRACE_PERIOD"] == "5secs"
    kept = wire.environment("f", "e", "127.0.0.1:1", 0.25, checkpoint=True)
    assert kept["MESOS_EXECUTOR_SHUTDOWN_GRACE_PERIOD"] == "250ms"
    assert {name.removeprefix("MESOS_") for name in kept.keys() - plain.keys()} == {
        "CHECKPOINT",
        "RECOVERY_TIMEOUT",
        "SUBSCRIPTION_BACKOFF_MAX",
    }
