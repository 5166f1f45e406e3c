"""A lazy state answers as an eager one does, and decodes only what it is asked about."""

import inspect
import random
from collections.abc import Callable, Mapping
from typing import Any

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from cluster import feed, keys
from cluster.keys import Kind
from cluster.records import Task
from cluster.state import ClusterState, tables
from cluster.state.deferred import DEFERRABLE
from journal.types import Revision
from tests.cluster.naive import NaiveChange, NaiveCommit
from tests.cluster.test_indexes import C, some_change
from tests.support.examples import examples

ARGUMENTS = {
    "source": "",
    "cluster": C,
    "instance": "i",
    "task": "t1",
    "task_id": "t1",
    "prefix": "t",
    "name": "web",
    "attribute": "zone",
    "value": "a",
    "network": "n",
    "group": "service:web",
    "family": "web",
    "definition": "web:1",
    "job_id": "j",
    "client_token": "x",
    "team": "x",
    "owner": "x",
}
NO_QUESTIONS = {"loading", "load", "apply", "jump", "advance", "decode_some", "invalid_so_far"}
Question = Callable[[ClusterState], Any]


def question(name: str, member: Any) -> Question:
    if isinstance(member, property):
        return lambda state: getattr(state, name)
    parameters = list(inspect.signature(member).parameters.values())[1:]
    required = [ARGUMENTS[it.name] for it in parameters if it.default is it.empty]
    return lambda state: getattr(state, name)(*required)


QUESTIONS: dict[str, Question] = {
    "cluster": lambda state: state.cluster(C),
    "cohort": lambda state: [state.cohort(view) for view in state.tasks(C)],
    "fork": lambda state: state.fork().tasks(C),
    "has_invalid": lambda state: state.has_invalid(*DEFERRABLE),
    "live_tasks": lambda state: {view.id: view for view in state.live_tasks(C, "i")},
    "names": lambda state: None,
    "records": lambda state: state.records(Kind.OPEN_ATTEMPT, C, "j"),
    "records_below": lambda state: state.records_below(Kind.OPEN_ATTEMPT, C),
    "stopping_tasks": lambda state: {(view.id, view.instance): view for view in state.stopping_tasks(C)},
}
QUESTIONS |= {
    name: question(name, member)
    for name, member in vars(ClusterState).items()
    if not name.startswith("_") and name not in {*NO_QUESTIONS, *QUESTIONS}
}
OTHERS = {
    keys.service_task(C, "web", "t1"): {"instance": "i", "deployment": "d"},
    keys.open_attempt(C, "j", "t1"): {"step": "s", "index": 0, "number": 1, "task": "t1"},
    keys.task("other", "i", "t1"): {"taskDefinition": "web:1", "cpu": 1, "memory": 1},
}


def change(rng: random.Random) -> NaiveChange:
    key, value = some_change(rng)
    if rng.random() < 0.2:
        key = rng.choice(list(OTHERS))
        value = value and keys.parse(key).kind.record.from_map(OTHERS[key]).pack()
    return NaiveChange(key, b"broken" if rng.random() < 0.05 else value)


def answer(name: str, state: ClusterState) -> Any:
    found = QUESTIONS[name](state)
    return dict(found) if isinstance(found, Mapping) else list(found) if inspect.isgenerator(found) else found


@pytest.mark.slow
@examples(6, 25)
@given(st.integers(0, 2**32))
def test_every_question_gets_the_answer_of_an_eager_state(seed: int) -> None:
    rng = random.Random(seed)
    eager, lazy = ClusterState(), ClusterState(lazy=True)
    for revision in range(1, 100):
        commit = NaiveCommit(Revision(revision), (change(rng),))
        eager.apply(commit)
        lazy.apply(commit)
        if rng.random() < 0.2:
            task = f"t{rng.randint(0, 7)}"
            assert lazy.task(C, task) == eager.task(C, task)
        if revision == 70 and rng.random() < 0.5:
            lazy.decode_some(3) if rng.random() < 0.5 else answer(rng.choice(list(QUESTIONS)), lazy)
    for name in QUESTIONS:
        assert answer(name, lazy.fork()) == answer(name, eager), name


@pytest.fixture
def decoded(monkeypatch: pytest.MonkeyPatch) -> list[Kind]:
    kinds, record = [], tables._record
    monkeypatch.setattr(tables, "_record", lambda kind, value: kinds.append(kind) or record(kind, value))
    return kinds


def with_tasks(count: int) -> ClusterState:
    state, task = ClusterState(lazy=True), Task(task_definition="web:1", cpu=1, memory=1).pack()
    state.load([(keys.task(C, "i", f"t{number}"), task, Revision(1)) for number in range(count)], Revision(1))
    return state


def test_a_task_is_decoded_when_it_is_asked_for_and_never_if_it_is_deleted_first(decoded: list[Kind]) -> None:
    state = with_tasks(100)
    for name in ("instances", "instance", "holds_on", "resource_offers", "shares", "slots", "next_revision"):
        answer(name, state)
    assert not decoded
    assert state.task(C, "t1") == state.task(C, "t1") is not None
    assert len(decoded) == 1
    state.apply(
        NaiveCommit(Revision(2), tuple(NaiveChange(keys.task(C, "i", it), None) for it in ("t1", "t2")))
    )
    assert len(state.tasks(C)) == 98
    assert len(decoded) == 1 + 98


def test_asking_if_a_task_is_set_aside_decodes_only_that_task(decoded: list[Kind]) -> None:
    state = with_tasks(100)
    state.apply(NaiveCommit(Revision(2), (NaiveChange(keys.status(C, "i", "t2"), b"broken"),)))
    assert [state.is_set_aside(C, task) for task in ("t1", "t2")] == [False, True]
    assert decoded == [Kind.TASK, Kind.TASK, Kind.STATUS]


def test_a_task_is_set_aside_for_a_line_of_its_service_that_was_not_decoded_yet() -> None:
    state, task = ClusterState(lazy=True), Task(task_definition="web:1", cpu=1, memory=1, group="service:web")
    records = {keys.task(C, "i", "t1"): task.pack(), keys.service_task(C, "web", "t1"): b"broken"}
    state.load([(key, value, Revision(1)) for key, value in records.items()], Revision(1))
    assert state.is_set_aside(C, "t1")


def test_what_goes_with_the_state_does_so_once_it_was_asked_for() -> None:
    state = with_tasks(3)
    counts = state.counts(C)
    state.apply(
        NaiveCommit(Revision(2), (NaiveChange(keys.task(C, "i", "new"), state.task(C, "t0").task.pack()),))
    )
    assert counts.pending == 4


async def test_other_tasks_of_the_process_run_while_everything_is_decoded(
    decoded: list[Kind], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(feed, "DECODED_AT_ONCE", 10)
    state, seen = with_tasks(100), set()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(feed.decode_all, state)
        while nursery.child_tasks:
            seen.add(len(decoded))
            await trio.lowlevel.checkpoint()
    assert len(seen) >= 5
    assert len(decoded) == 100 and not state.decode_some(0)
