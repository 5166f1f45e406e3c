"""Declared parameters: the notation, and every handler's declaration against the installed botocore."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Any

import pytest

from api.aws.model import load
from api.aws.parameters import Declared, Exemption, acts_on, declared_by
from api.core.calls import Service
from api.services import SERVICES


def members_of(shape: Any) -> dict[str, Any]:
    while shape is not None and shape.type_name in ("list", "map"):
        shape = shape.member if shape.type_name == "list" else shape.value
    return dict(shape.members) if shape is not None and shape.type_name == "structure" else {}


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
        if declared is not None:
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
