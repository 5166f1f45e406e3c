"""A handler declares its operation and its parameters, and any other parameter is refused. PURE.

Requests are validated against the installed botocore's models, and those grow. Without a declaration, a
filter or a protection that AWS adds next year would be accepted and ignored::

    @acts_on(
        "Name Tags(Key Value) Properties.DnsProperties.SOA.TTL",
        stored="KmsKeyId",
        ignored={"Vpc": "there is one network"},
    )
    async def create_private_dns_namespace(call): ...

A handler is named as boto3 names its operation, unless it lists the operations that it ``serves``.

Members of a structure, also of one in a list or a map, are declared too: ``A(B C)`` is ``A.B A.C``. An
exemption covers all that is inside its parameter. A handler of several operations declares the parameters
of all. Names that an older botocore lacks do no harm: ``shapes.check`` refuses them first.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from types import FunctionType, ModuleType
from typing import Any, NamedTuple

from api.aws.errors import invalid


class Exemption(NamedTuple):
    """Why a parameter has no effect."""

    kind: str
    """``stored``, ``ignored``, ``unenforced`` or ``refused``: see ``acts_on``."""
    reason: str = ""
    warns: Callable[[Any], bool] = lambda value: bool(value) and value != "DISABLED"
    """Of ``unenforced``: whether to warn of a value. By default, if it turns the protection on."""


Declared = dict[str, "Declared | Exemption"]
"""The members of a structure, by name. One that takes effect has its own members, if any."""


def acts_on[H: Callable[..., Any]](
    names: str = "",
    *,
    serves: str = "",
    stored: str = "",
    ignored: Mapping[str, str] | None = None,
    unenforced: Mapping[str, str | Exemption] | None = None,
    refused: str = "",
) -> Callable[[H], H]:
    """Declare a handler's parameters. A wrapper keeps the declaration with ``functools.wraps``.

    ``names`` take effect. The exemptions are listed in the manual, and are never for a filter, an order or
    a protection: ``stored`` are kept and returned, and do nothing else; ``ignored`` have no meaning here,
    each for the reason given; ``refused`` are those that the handler rejects with a message of its own.
    ``unenforced`` are protections that an earlier release accepted and that Synod cannot give, each with what
    to do instead, or a whole ``Exemption``. A call that asks for one succeeds with a warning.
    """
    declared: Declared = {}
    groups: list[tuple[str, Exemption | None]] = [
        (names, None),
        (stored, Exemption("stored")),
        (refused, Exemption("refused")),
        *((text, Exemption("ignored", reason)) for text, reason in (ignored or {}).items()),
        *(
            (text, Exemption("unenforced", advice) if isinstance(advice, str) else advice)
            for text, advice in (unenforced or {}).items()
        ),
    ]
    for text, exemption in groups:
        for *parents, name in _paths(text):
            members = declared
            for parent in parents:
                inner = members.setdefault(parent, {})
                assert isinstance(inner, dict), f"{parent} is exempt as a whole"
                members = inner
            assert name not in members, f"{'.'.join((*parents, name))} is declared twice"
            members[name] = exemption or {}

    def declare(handler: H) -> H:
        operations = serves.split() or [handler.__name__.title().replace("_", "")]
        vars(handler).update(parameters=declared, operations=operations)
        return handler

    return declare


def declared_by(handler: Callable[..., Any]) -> Declared | None:
    return getattr(handler, "parameters", None)


def handlers_in(*modules: ModuleType) -> dict[str, Any]:
    """Return the handlers that these modules declare, by operation."""
    handlers: dict[str, Any] = {}
    for module in modules:
        for handler in vars(module).values():
            if isinstance(handler, FunctionType) and handler.__module__ == module.__name__:
                for operation in getattr(handler, "operations", ()):
                    assert operation not in handlers, f"{operation} has two handlers"
                    handlers[operation] = handler
    return handlers


def members_of(shape: Any) -> Mapping[str, Any]:
    """Return the shapes that a declaration of ``shape`` names: its members, or those of its items."""
    while shape is not None and shape.type_name in ("list", "map"):
        shape = shape.member if shape.type_name == "list" else shape.value
    return shape.members if shape is not None and shape.type_name == "structure" else {}


def _without_effect(
    declared: Declared, shape: Any, value: Any, where: str = ""
) -> Iterator[tuple[str, Exemption | None, Any]]:
    """Yield the path, exemption (None: undeclared) and value of parts of ``value``, except null and []."""
    if shape.type_name == "list":
        if shape.member.type_name != "string":  # the common case, and the long lists
            for index, item in enumerate(value):
                yield from _without_effect(declared, shape.member, item, f"{where}[{index}]")
    elif shape.type_name == "map":
        for key, item in value.items():
            yield from _without_effect(declared, shape.value, item, f"{where}.{key[:60]}")
    elif shape.type_name == "structure" and not shape.metadata.get("document"):
        for name, item in value.items():
            if item is None or item == []:
                continue
            inner, path = declared.get(name), f"{where}.{name}" if where else name
            if isinstance(inner, dict):
                yield from _without_effect(inner, shape.members[name], item, path)
            else:
                yield path, inner, item


def check_declared(handler: Callable[..., Any], shape: Any, params: Mapping[str, Any]) -> dict[str, str]:
    """Return a warning by path for each protection that is not enforced. Raise for what is not declared.

    A test makes declarations mandatory in Synod. Handlers written against release 0.2.0 have none.
    """
    declared, warnings = declared_by(handler), {}
    for path, exemption, value in () if declared is None else _without_effect(declared, shape, params):
        if exemption is None:
            raise invalid(f"The parameter {path} is not supported by this version of Synod.")
        if exemption.kind == "unenforced" and exemption.warns(value):
            warnings[path] = f"is not enforced: {exemption.reason}"
    return warnings


def _paths(text: str) -> Iterator[list[str]]:
    parents: list[str] = []
    for token in re.findall(r"[\w.]+\(?|\S", text):
        if token.endswith("("):
            parents.append(token[:-1])
        elif token == ")":
            parents.pop()
        else:
            yield ".".join((*parents, token)).split(".")
    assert not parents, f"{parents[-1]}( is not closed"
