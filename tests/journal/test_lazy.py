"""``journal.util.lazy.dataclass`` generates methods on first use, and behaves like the standard one."""

import copy
import dataclasses
import inspect
import itertools
from abc import ABC
from importlib import import_module
from pathlib import Path
from unittest import mock

import pytest

from journal.util import lazy

NAMES = ("frozen", "slots", "kw_only", "eq", "repr")
OPTIONS = [dict(zip(NAMES, values, strict=True)) for values in itertools.product((False, True), repeat=5)]


def behaviour(dataclass, options):
    calls = []

    @dataclass(**options)
    class Base(ABC):
        number: int
        notes: list = dataclasses.field(default_factory=list, compare=False, repr=False)
        fixed: int = dataclasses.field(default=3, init=False)

        def __post_init__(self):
            calls.append(self.number)

    @dataclass(**options)
    class Child(Base):
        name: str = "a"
        fixed: int = 4

    @dataclasses.dataclass(**options)
    class UsersChild(Base):
        size: int = 0

    class Plain(Base):
        pass

    @dataclass(**options)
    class OwnMethods(Base):
        def __hash__(self):
            return 7

    for cls, use in itertools.product(
        (Plain, Child, UsersChild, OwnMethods, Base),
        (
            lambda cls: (str(inspect.signature(cls)), cls.__match_args__, repr(cls.__dataclass_params__)),
            lambda cls: cls().number,
            lambda cls: repr(cls(1)).partition(" at 0x")[0],
            lambda cls: (cls(number=1) == cls(number=1, notes=[1]), cls(number=1) != cls(number=2)),
            lambda cls: (len({cls(number=1), cls(number=1)}), hash(cls(number=1)) == 7),
            lambda cls: setattr(cls(number=1), "number", 2),
            lambda cls: delattr(cls(number=1), "number"),
            lambda cls: (vars(cls).get("__slots__"), hasattr(cls(number=1), "__dict__")),
            lambda cls: dataclasses.asdict(copy.deepcopy(dataclasses.replace(cls(number=1), number=2))),
        ),
    ):
        try:
            yield use(cls)
        except (TypeError, AttributeError) as error:
            yield repr(error)
    yield calls


@pytest.mark.parametrize("options", [*OPTIONS, {}, {"order": True}, {"init": False}], ids=str)
def test_lazy_dataclass_behaves_like_the_standard_decorator(options):
    assert list(behaviour(lazy.dataclass, options)) == list(behaviour(dataclasses.dataclass, options))


def test_lazy_dataclass_generates_only_the_methods_that_are_used():
    @lazy.dataclass(slots=True)
    class Point:
        x: int

    assert Point(1).x == 1
    methods = ("__init__", "__repr__", "__eq__")
    assert [inspect.isfunction(vars(Point)[name]) for name in methods] == [True, False, False]


@pytest.mark.slow
def test_every_lazy_dataclass_in_the_source_can_generate_its_init():
    """An invalid lazy dataclass would otherwise go unnoticed: it raises at its first use, not at import."""
    root = Path(lazy.__file__).parents[2]
    packages = ("journal", "cluster", "schedulers", "agent", "balancer", "synod")
    files = [file for package in packages for file in (root / package).rglob("*.py")]
    users = [file for file in files if "from journal.util.lazy import dataclass" in file.read_text()]
    assert len(users) > 300
    for file in users:
        module = import_module(
            ".".join(file.relative_to(root).with_suffix("").parts).removesuffix(".__init__")
        )
        for cls in vars(module).values():
            if isinstance(cls, type) and dataclasses.is_dataclass(cls):
                assert inspect.isfunction(cls.__init__), cls


def test_ungenerated_init_can_be_mocked_and_subclass_of_frozen_class_can_set_its_own_slot():
    @lazy.dataclass(frozen=True, slots=True)
    class Point:
        x: int

    class Labelled(Point):
        __slots__ = ("label",)

    with mock.patch.object(Point, "__init__", autospec=True, return_value=None) as init:
        Point(1)
    point = Labelled(2)
    point.label = "here"
    assert (init.call_count, point.x, point.label) == (1, 2, "here")
