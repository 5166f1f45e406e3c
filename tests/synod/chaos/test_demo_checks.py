"""The demo's checks fail when a guarantee is violated. (``make demo`` covers the passing case.)"""

import importlib.util
import sys
from collections.abc import Callable
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest
from rich.console import Console

from synod.history import History, Report, Rule, Violation
from synod.history.format import Commit
from tests.chaos.traffic import Outcome, Route

Tails = dict[int, list[Commit]]


@pytest.fixture(scope="module")
def script() -> ModuleType:
    path = Path(__file__).parents[3] / "scripts" / "demo.py"
    spec = importlib.util.spec_from_file_location("synod_demo", path)
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    sys.modules[spec.name] = module
    spec.loader.exec_module(module)
    return module


@pytest.fixture
def demo(script: ModuleType, tmp_path: Path) -> Any:
    made = script.Demo(tmp_path, Console(quiet=True), "off")
    yield made
    made.recorder.close()


def _commit(revision: int, label: str) -> Commit:
    return Commit(revision, "aa", revision, label, ())


def _tails() -> Tails:
    return {
        node: [_commit(1, "client/1"), _commit(2, "run-task: place t1"), _commit(3, "run-task: place t2")]
        for node in (1, 2, 3)
    }


def lost_on_one_node(tails: Tails) -> None:
    tails[2].pop()


def doubled_on_all_nodes(tails: Tails) -> None:
    for commits in tails.values():
        commits.append(_commit(4, "run-task: place t2"))


def replaced_by_another_commit(tails: Tails) -> None:
    for commits in tails.values():
        commits[1] = _commit(2, "run-task: place t9")


def one_tail_missing(tails: Tails) -> None:
    del tails[3]


def differs_elsewhere(tails: Tails) -> None:
    tails[3][0] = _commit(1, "client/7")


def test_placement_check_passes_if_all_nodes_have_the_acknowledged_commits(demo: Any) -> None:
    demo.seen.placed = {"t1": 2, "t2": 3}
    demo._check_acknowledged(_tails(), Report(History()))
    assert demo.show()


@pytest.mark.parametrize(
    "fault",
    [
        lost_on_one_node,
        doubled_on_all_nodes,
        replaced_by_another_commit,
        one_tail_missing,
        differs_elsewhere,
    ],
)
def test_demo_fails_if_a_placement_is_lost_duplicated_or_differs_between_nodes(
    demo: Any, fault: Callable[[Tails], None]
) -> None:
    demo.seen.placed = {"t1": 2, "t2": 3}
    tails = _tails()
    fault(tails)
    demo._check_acknowledged(tails, Report(History()))
    assert not demo.show()


def test_check_fails_if_an_acknowledged_transaction_is_lost(demo: Any) -> None:
    report = Report(History(), [Violation(1, Rule.LOST, "acknowledged at revision 9", ())])
    demo._check_acknowledged(_tails(), report)
    assert not demo.show()
    assert demo.findings[0].result == "acknowledged at revision 9"


def test_downtime_is_the_longest_gap_between_acknowledgements_after_the_kill(demo: Any) -> None:
    second = 10**9
    demo.seen.acknowledged_at = [0, 9 * second, 10 * second, 12 * second, 13 * second]
    assert demo.seen.silence_s(after=10 * second) == 2.0


async def test_demo_without_haproxy_reports_what_to_install(
    script: ModuleType, demo: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", "")
    monkeypatch.setattr("balancer.haproxy._BINARIES", ())
    demo.ecs = None
    await script.TrafficPart(demo).run()
    assert "apt-get install haproxy" in demo.findings[-1].result


@pytest.mark.parametrize("began", [1.0, 4.5, 7.0])
def test_demo_excuses_a_failed_request_only_if_it_was_in_flight_when_the_machine_was_lost(
    script: ModuleType, demo: Any, began: float
) -> None:
    demo.ecs = None
    part = script.TrafficPart(demo)
    part.loss = (5.0, 5.1)
    part._judge([Outcome(Route("127.0.0.1", 80, "shop"), began, began + 1, "", "status 502")], {})
    assert demo.show() == (began == 4.5)
