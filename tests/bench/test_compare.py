"""``make bench-compare`` on real clusters: this tree beside itself."""

import json
from pathlib import Path

import pytest

from scripts.bench import compare
from tests.harness.sets import in_ci

ROOT = Path(__file__).resolve().parents[2]


@pytest.mark.slow
@pytest.mark.parametrize("cases", in_ci(1, [["lone"], ["lone", "bulk"]]))
def test_a_tree_beside_itself(capfd, monkeypatch, cases):
    monkeypatch.setattr(compare, "SECONDS", {"lone": 0.05, "bulk": 0.2})  # a turn without answers is repeated
    assert compare.main([str(ROOT), *cases, "--turns", "2", "--json"]) == 0
    found = json.loads(capfd.readouterr().out)
    assert {case: len(each["now"]) for case, each in found.items()} == dict.fromkeys(cases, 2)
    assert all(rate > 0 for each in found.values() for rate in each["before"] + each["now"])


def test_what_is_no_tree_is_named(capfd: pytest.CaptureFixture[str]) -> None:
    assert compare.main(["no-such-commit"]) == 2
    assert "no-such-commit" in capfd.readouterr().out


def test_an_unknown_case_is_misuse(capfd: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="2"):
        compare.main([str(ROOT), "65"])
    assert "there is no case '65'" in capfd.readouterr().err
