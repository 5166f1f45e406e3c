"""Programs written against a release go on working: what they import, call, send and type is still there."""

from __future__ import annotations

import importlib
from collections.abc import Iterator
from functools import cache
from inspect import Parameter
from typing import Any

import pytest

from tests.harness.sets import in_ci
from tests.released.conftest import FIRST, FOURTH, LATEST, SECOND, THIRD, Released, shared
from tests.released.promises import commands, described, exported, wire


@pytest.fixture(params=[FIRST, SECOND, THIRD, FOURTH, LATEST])
def release(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Released:
    return shared(request.param, tmp_path_factory)


@pytest.fixture(scope="module")
def today() -> dict[str, Any]:
    """Return today's promises, in the form in which the release's were kept."""
    return {"wire": list(wire()), "commands": commands()}


def test_every_method_field_and_value_of_the_protocols_is_there(
    release: Released, today: dict[str, Any]
) -> None:
    assert set(release.promises["wire"]) - set(today["wire"]) == set()


def test_every_command_has_its_options(release: Released, today: dict[str, Any]) -> None:
    commands = today["commands"]
    gone = {
        words: sorted(set(options) - set(commands.get(words, ())))
        for words, options in release.promises["commands"].items()
    }
    assert {words: options for words, options in gone.items() if options or words not in commands} == {}


def test_everything_that_programs_import_is_called_as_it_was(release: Released) -> None:
    broken = [
        f"{door}.{name}: {why}"
        for door, names in release.promises["doors"].items()
        for name, was in names.items()
        for why in _broken(was, _found(door, name))
        if not (name == "Transaction" and why.startswith("()"))  # only ``transact`` could make one
    ]
    assert not broken, "\n".join(broken)


@pytest.mark.parametrize("release", in_ci(1, [LATEST, FOURTH, THIRD, SECOND, FIRST]), indirect=True)
def test_the_signature_of_every_name_that_any_module_exported_is_recorded(release: Released) -> None:
    """This compares a release's archive with its own record. Neither changes once it is made."""
    names, doors = list(exported(release.source())), release.promises["doors"]
    assert ("journal.client", "connect") in names
    assert [f"{module}.{name}" for module, name in names if name not in doors.get(module, ())] == []


@cache
def _found(door: str, name: str) -> Any:
    try:
        module = importlib.import_module(door)
    except ModuleNotFoundError:
        return "gone"
    return described(getattr(module, name)) if hasattr(module, name) else "gone"


def _broken(was: Any, now: Any) -> Iterator[str]:
    """Yield what a program that used ``was`` misses in ``now``."""
    if now == "gone":
        yield "is gone"
    elif isinstance(was, dict):
        for member, called in was.items():
            for why in _broken(called, now.get(member, "gone") if isinstance(now, dict) else "gone"):
                yield f"{member} {why}"
    elif was is not None and now is None:
        yield "cannot be called"
    elif was is not None:
        yield from _uncallable(was, now["()"] if isinstance(now, dict) else now)


def _uncallable(was: list[list[Any]], now: list[list[Any]]) -> Iterator[str]:
    by_place = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
    places = [name for name, kind, _ in now if kind in by_place]
    names = {name: may_be_left_out for name, _, may_be_left_out in now}
    for place, (name, kind, may_be_left_out) in enumerate(was):
        if name not in names:
            yield f"takes no {name!r}"
        elif may_be_left_out and not names[name]:
            yield f"demands {name!r}"
        elif kind in by_place and places[place : place + 1] != [name]:
            yield f"takes {name!r} in another place"
    known = {name for name, _, _ in was}
    variable = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)
    for name, kind, may_be_left_out in now:
        if name not in known and not may_be_left_out and kind not in variable:
            yield f"demands {name!r}, which is new"


@pytest.mark.parametrize(
    ("now", "why"),
    [
        ([["key", 1, False], ["at", 3, True]], []),
        ([["key", 1, False], ["at", 3, True], ["new", 3, True]], []),
        ([["key", 1, False]], ["takes no 'at'"]),
        ([["key", 1, False], ["at", 3, False]], ["demands 'at'"]),
        ([["new", 1, True], ["key", 1, False], ["at", 3, True]], ["takes 'key' in another place"]),
        ([["key", 1, False], ["at", 3, True], ["new", 3, False]], ["demands 'new', which is new"]),
    ],
)
def test_a_broken_call_is_noticed(now: list[list[Any]], why: list[str]) -> None:
    assert list(_uncallable([["key", 1, False], ["at", 3, True]], now)) == why


def test_a_lost_attribute_of_instances_is_noticed() -> None:
    from api.aws.errors import ApiError

    assert not hasattr(ApiError, "status")
    assert list(_broken({"status": None, "lost": None}, described(ApiError))) == ["lost is gone"]


def test_exported_names_are_the_ones_in_use() -> None:
    """A program catches what the cluster raises, and decodes what the space folds."""
    from journal.entries import pack_offers
    from journal.offers import Offer, Put, pack_nameless
    from journal.space import CHAIN_START, MISSING, Change, Record, Space, commits
    from journal.types import Slot
    from synod.local import LocalCluster, NoCluster

    with pytest.raises(NoCluster):
        LocalCluster.load(__file__ + ".missing")
    space = Space(MISSING)
    assert space.chain == CHAIN_START
    entry = pack_offers(0, [pack_nameless([Offer((Put(b"k", b"v"),))], 0)])
    [commit] = commits(Slot(1), entry, space.fold(Slot(1), entry).outcome)
    assert commit.changes == (Change(b"k", b"v", 0),)
    assert isinstance(space.get(b"k"), Record)
