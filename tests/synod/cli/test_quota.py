"""How ``synod quota`` reads amounts, and ``synod apply --team``."""

import click
import pytest

from synod.apply.files import Described, Service
from synod.apply.plan import PlanInvalid, There, plan
from synod.cli.quota import set_quota


def maximum(*given):
    return set_quota.make_context("set", ["data", *(f"--max={text}" for text in given)]).params["maximum"]


def test_amounts_are_numbers_or_none():
    assert maximum("cpu=1, GPU = 2", "tasks=None") == {"cpu": 1, "GPU": 2, "tasks": None}
    assert maximum("none,cpu=1") == {"*": None, "cpu": 1}
    assert maximum("memory=2G,cpu=1.5 vCPU") == {"memory": 2048, "cpu": 1536}
    assert maximum() == {}


@pytest.mark.parametrize(
    "text",
    [
        "",
        "cpu",
        "=1",
        "cpu=-1",
        "cpu=1.5",
        "memory=8X",
        "tasks=8G",
        "cpu=8G",
        "cpu=٣",
        "cpu=1,CPU=2",
        "cpu=" + "9" * 5000,
    ],
    ids=lambda text: text[:12],
)
def test_anything_else_is_refused(text):
    with pytest.raises(click.BadParameter):
        maximum(text)


def test_apply_charges_a_new_service_and_keeps_the_team_of_one_that_exists():
    params = {"serviceName": "s", "taskDefinition": "f:1", "tags": []}
    described = Described((), (Service(source="s.json", cluster="c", params=params),), ())
    definitions = {"f:1": {"taskDefinition": {"taskDefinitionArn": "f:1"}}}
    tags = [{"key": "synod:team", "value": "data"}]
    [step] = plan(described, There(definitions, {("c", "s"): None}), "data")
    assert step.calls[0][1]["tags"] == tags
    there = There(definitions, {("c", "s"): {**params, "status": "ACTIVE", "serviceArn": "s", "tags": tags}})
    assert not plan(described, there)[0].calls
    with pytest.raises(PlanInvalid, match="charged to team data"):
        plan(described, there, "web")
