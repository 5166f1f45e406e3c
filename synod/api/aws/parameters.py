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

import re
from collections.abc import Awaitable, Callable, Iterator, Mapping
from types import FunctionType, ModuleType
from typing import Any, NamedTuple

from cluster.records.protections import Protection
from synod.api.aws.errors import invalid


class Exemption(NamedTuple):
    """Why a parameter has no effect."""

    kind: str
    """``stored``, ``ignored``, ``unenforced`` or ``refused``: see ``acts_on``."""
    reason: str = ""
    """Of ``unenforced``: the ``Protection``."""
    harmless: tuple[object, ...] = ("DISABLED",)
    """Of ``unenforced``: the values that ask for nothing, besides empty ones. A list may consist of them."""


class Unenforced(NamedTuple):
    """A part of a request that asks for a protection which Synod cannot give."""

    path: str
    protection: Protection
    value: Any

    def is_in(self, params: Mapping[str, Any]) -> bool:
        """Say whether other parameters have the same value there, at any place in their lists."""
        values: list[Any] = [params]
        for name in re.sub(r"\[\d+\]", "", self.path).split("."):
            items = (item for value in values for item in (value if isinstance(value, list) else [value]))
            values = [item[name] for item in items if isinstance(item, Mapping) and name in item]
        return self.value in values


def unless(protection: Protection, *harmless: object) -> Exemption:
    """Return an entry of ``unenforced`` for a parameter of which some values ask for nothing."""
    return Exemption("unenforced", protection, harmless)


Stored = Callable[[Any], Awaitable[Mapping[str, Any]]]
"""Takes a call, and returns the present settings of the resource that it changes, as its parameters."""


Declared = dict[str, "Declared | Exemption"]
"""The members of a structure, by name. One that takes effect has its own members, if any."""


def acts_on[H: Callable[..., Any]](
    names: str = "",
    *,
    serves: str = "",
    stored: str = "",
    ignored: Mapping[str, str] | None = None,
    unenforced: Mapping[str, Protection | Exemption] | None = None,
    present: Stored | None = None,
    refused: str = "",
) -> Callable[[H], H]:
    """Declare a handler's parameters. A wrapper keeps the declaration with ``functools.wraps``.

    ``names`` take effect. The exemptions are listed in the manual, and are never for a filter, an order or
    a protection: ``stored`` are kept and returned, and do nothing else; ``ignored`` have no meaning here,
    each for the reason given; ``refused`` are those that the handler rejects with a message of its own.
    ``unenforced`` ask for a protection that Synod cannot give. Such a call is refused, unless an operator has
    accepted that protection, or ``present`` shows that the resource has the same value already.
    """
    declared: Declared = {}
    groups: list[tuple[str, Exemption | None]] = [
        (names, None),
        (stored, Exemption("stored")),
        (refused, Exemption("refused")),
        *((text, Exemption("ignored", reason)) for text, reason in (ignored or {}).items()),
        *(
            (text, entry if isinstance(entry, Exemption) else Exemption("unenforced", entry))
            for text, entry in (unenforced or {}).items()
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
        vars(handler).update(parameters=declared, operations=operations, present=present)
        return handler

    return declare


def declared_by(handler: Callable[..., Any]) -> Declared | None:
    return getattr(handler, "parameters", None)


def present_of(handler: Callable[..., Any]) -> Stored | None:
    return getattr(handler, "present", None)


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


def check_declared(handler: Callable[..., Any], shape: Any, params: Mapping[str, Any]) -> list[Unenforced]:
    """Return the parts that ask for a protection which is not enforced. Raise for what is not declared.

    A test makes declarations mandatory for the handlers of every service.
    """
    declared, asked = declared_by(handler), []
    for path, exemption, value in () if declared is None else _without_effect(declared, shape, params):
        if exemption is None:
            raise invalid(f"The parameter {path} is not supported by this version of Synod.")
        items = value if isinstance(value, list) else [value]
        if exemption.kind == "unenforced" and any(item and item not in exemption.harmless for item in items):
            assert isinstance(exemption.reason, Protection)
            asked.append(Unenforced(path, exemption.reason, value))
    return asked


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
