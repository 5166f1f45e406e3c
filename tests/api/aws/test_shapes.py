"""What the model says is checked, each kind of fault at its place; and answers are what the shapes say."""

from typing import Any

import pytest

from synod.api.aws.errors import ApiError
from synod.api.aws.model import load
from synod.api.aws.shapes import answer, check
from tests.support.api.shapes import dummy

OPERATIONS = load("ecs").operations


def refusal(operation: str, params: Any) -> str:
    with pytest.raises(ApiError) as raised:
        check(OPERATIONS[operation].input, params)
    assert raised.value.code == "ValidationException"
    assert raised.value.status == 400
    return raised.value.message


@pytest.mark.parametrize(
    ("operation", "params", "said"),
    [
        ("RunTask", {}, "taskDefinition is required"),
        ("RunTask", {"taskDefinition": None}, "taskDefinition is required"),
        ("RunTask", {"taskDefinition": 7}, "taskDefinition: expected a string, got '7'"),
        ("RunTask", {"taskDefinition": "a", "cuont": 1}, "cuont: no such parameter"),
        ("RunTask", {"taskDefinition": "a", "count": "1"}, "count: expected an integer"),
        ("RunTask", {"taskDefinition": "a", "count": True}, "count: expected an integer, got true"),
        ("RunTask", {"taskDefinition": "a", "count": 1.5}, "count: expected an integer"),
        ("RunTask", {"taskDefinition": "a", "count": 2**31}, "count: 2147483648 does not fit in 32 bits"),
        ("RunTask", {"taskDefinition": "a", "launchType": "MOON"}, "launchType: 'MOON' is not one of EC2"),
        ("RunTask", {"taskDefinition": "a", "tags": {}}, "tags: expected a list, got an object"),
        ("RunTask", {"taskDefinition": "a", "tags": [None]}, "tags[0]: expected an object, got null"),
        (
            "RunTask",
            {"taskDefinition": "a", "tags": [{"key": ""}]},
            "tags[0].key: expected at least 1 character",
        ),
        ("RunTask", {"taskDefinition": "a", "tags": [{"key": "k" * 129}]}, "tags[0].key: at most 128"),
        (
            "RunTask",
            {"taskDefinition": "a", "tags": [{"key": "k?"}]},
            "tags[0].key: 'k?' contains characters",
        ),
        ("RunTask", {"taskDefinition": "a", "tags": [{"key": "a"}] * 51}, "tags: at most 50 items"),
        ("RunTask", {"taskDefinition": "\ud800"}, "taskDefinition: not valid Unicode"),
        (
            "RunTask",
            {"taskDefinition": "a", "overrides": {"containerOverrides": [{"cpu": "x"}]}},
            "overrides.containerOverrides[0].cpu: expected an integer",
        ),
        (
            "RegisterTaskDefinition",
            {"family": "a", "containerDefinitions": [{"dockerLabels": {"a": 1}}]},
            "containerDefinitions[0].dockerLabels.a: expected a string",
        ),
        ("UpdateTaskProtection", {"cluster": "c", "tasks": [], "protectionEnabled": 1}, "true or false"),
        ("SubmitTaskStateChange", {"pullStartedAt": "now"}, "pullStartedAt: expected a time"),
        ("SubmitTaskStateChange", {"pullStartedAt": float("inf")}, "pullStartedAt: expected a time"),
        ("ListTasks", [], "The request: expected an object, got a list"),
    ],
)
def test_a_fault_is_refused_at_its_place(operation: str, params: Any, said: str) -> None:
    assert said in refusal(operation, params)


def test_what_is_right_passes() -> None:
    tags = [{"key": "größe 1", "value": "ein:wert/mit+allem=@-_."}, {"key": "b", "value": ""}]
    good = {"taskDefinition": "a", "count": 3, "tags": tags, "overrides": None}
    check(OPERATIONS["RunTask"].input, good)
    check(OPERATIONS["SubmitTaskStateChange"].input, {"pullStartedAt": 1.5, "containers": []})


def test_nesting_is_bounded() -> None:
    """No shape of the model is that deep, so only a document could be."""
    deep: Any = {}
    for _ in range(100):
        deep = {"a": deep}
    check(OPERATIONS["DescribeClusters"].input, {})
    assert "no such parameter" in refusal("DescribeClusters", {"deep": deep})


def test_every_operation_takes_no_garbage() -> None:
    for name, operation in OPERATIONS.items():
        assert "no such parameter" in refusal(name, {"noSuchThing": 1, **dummy(operation.input)})


def test_an_answer_is_of_its_shape() -> None:
    shape = OPERATIONS["DescribeTasks"].output
    said = {
        "tasks": [
            {
                "taskArn": "arn",
                "createdAt": 5,
                "startedBy": None,
                "containers": ({"name": "a", "exitCode": 0, "networkBindings": []},),
                "folder": "not ECS's",
                "version": "of another type",
            }
        ],
        "failures": [],
    }
    assert answer(shape, said) == {
        "tasks": [
            {
                "containers": [{"name": "a", "exitCode": 0, "networkBindings": []}],
                "createdAt": 5.0,
                "taskArn": "arn",
            }
        ],
        "failures": [],
    }
    assert isinstance(answer(shape, said)["tasks"][0]["createdAt"], float)
