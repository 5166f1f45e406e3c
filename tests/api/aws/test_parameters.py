"""Declared parameters: the notation, and every handler's declaration against the installed botocore."""

from collections import defaultdict
from collections.abc import Iterator
from typing import Any

import pytest
from botocore.loaders import Loader
from botocore.model import ServiceModel

from synod.api.aws import model as models
from synod.api.aws.model import load
from synod.api.aws.parameters import Declared, Exemption, acts_on, declared_by, members_of
from synod.api.core.calls import Service
from synod.server.services import SERVICES
from tests.agent.world import world
from tests.api import virtual
from tests.api.virtual import Client, Failed, api_process
from tests.support.api.unenforced import accept


def mismatches(declared: Declared, shapes: list[Any], where: str) -> Iterator[str]:
    """Compare one declaration with the inputs of all the operations that share it."""
    members = defaultdict(list)
    for shape in shapes:
        for name, member in members_of(shape).items():
            members[name].append(member)
    yield from (f"{where}{name} is not in the model" for name in declared if name not in members)
    for name, inner_shapes in members.items():
        inner = declared.get(name)
        if inner is None:
            yield f"{where}{name} is not declared"
        elif isinstance(inner, dict):
            yield from mismatches(inner, inner_shapes, f"{where}{name}.")


@pytest.mark.parametrize("service", SERVICES, ids=lambda service: service.name)
def test_declarations_cover_the_model_and_name_nothing_else(service: Service[Any]) -> None:
    """After an upgrade of botocore, this lists the new parameters to implement, exempt or refuse."""
    model = load(service.name, service.version)
    sharing = defaultdict(list)
    for operation, handler in service.handlers.items():
        sharing[id(declared_by(handler))].append(operation)
    found = []
    for operations in sharing.values():
        declared = declared_by(service.handlers[operations[0]])
        assert declared is not None, f"{operations}: a handler must declare its parameters with @acts_on"
        inputs = [model.operations[operation].input for operation in operations]
        found += mismatches(declared, inputs, f"{operations[0]}: ")
    assert not found, "\n".join(found)


def test_groups_and_dots_name_the_same_members() -> None:
    handler = acts_on("a b(c d.e(f)) b.g", stored="b.h", ignored={"i j": "why"}, refused="k")(lambda: None)
    assert declared_by(handler) == {
        "a": {},
        "b": {"c": {}, "d": {"e": {"f": {}}}, "g": {}, "h": Exemption("stored")},
        "i": Exemption("ignored", "why"),
        "j": Exemption("ignored", "why"),
        "k": Exemption("refused"),
    }


@pytest.mark.parametrize(("names", "stored"), [("a", "a"), ("a.b", "a"), ("a(b", "")])
def test_a_contradictory_declaration_fails_at_import(names: str, stored: str) -> None:
    with pytest.raises(AssertionError):
        acts_on(names, stored=stored)


async def test_what_a_newer_botocore_adds_is_refused_by_name(tmp_path, monkeypatch, autojump_clock) -> None:
    newer = Loader().load_service_model("ecs", "service-2")
    for shape in ("ListTasksRequest", "PortMapping", "ProxyConfiguration"):
        newer["shapes"][shape]["members"]["novelty"] = {"shape": "String"}
    monkeypatch.setattr(virtual, "_model", lambda _name: ServiceModel(newer, "ecs"))
    monkeypatch.setattr(
        "synod.api.core.app.load",
        lambda name, version: models._model(name, newer) if name == "ecs" else load(name, version),
    )
    async with world(tmp_path) as here, api_process(here) as app:
        ecs = Client(app, "ecs")
        await ecs("CreateCluster")
        with pytest.raises(Failed, match="InvalidParameterException: The parameter novelty is not supported"):
            await ecs("ListTasks", novelty="a filter")

        container = {"name": "main", "image": "x", "memory": 4}
        ports = [{"containerPort": 80}, {"containerPort": 81, "novelty": "a protection"}]
        with pytest.raises(
            Failed, match=r"containerDefinitions\[0\]\.portMappings\[1\]\.novelty is not supp"
        ):
            await ecs(
                "RegisterTaskDefinition",
                family="a",
                containerDefinitions=[{**container, "portMappings": ports}],
            )
        assert (await ecs("ListTaskDefinitions"))["taskDefinitionArns"] == []

        stored = {"containerName": "main", "novelty": "inside what is not enforced"}
        await accept(here, "app-mesh")
        await ecs(
            "RegisterTaskDefinition", family="a", containerDefinitions=[container], proxyConfiguration=stored
        )


@pytest.mark.parametrize(
    ("service", "operation", "others", "name", "value"),
    [
        ("ec2", "CreateSecurityGroup", {"GroupName": "a", "Description": "a"}, "MaxRules", 5),
        ("elbv2", "CreateTargetGroup", {"Name": "a"}, "QuicCidEncryptionEnabled", True),
        (
            "iam",
            "CreateRole",
            {"RoleName": "a", "AssumeRolePolicyDocument": "{}"},
            "MaxSigninSessionDuration",
            3_600,
        ),
    ],
)
async def test_a_limit_or_protection_that_would_not_hold_is_refused(
    tmp_path, autojump_clock, service, operation, others, name, value
):
    async with world(tmp_path) as here, api_process(here) as app:
        with pytest.raises(Failed, match=name):
            await Client(app, service)(operation, **others, **{name: value})
