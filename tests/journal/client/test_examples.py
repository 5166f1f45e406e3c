"""The example programs are short, run, and print the expected output."""

import re
import runpy
import subprocess
import sys
from pathlib import Path

import pytest

from journal import sync
from journal.offers import DeleteRange, Offer
from synod.local import LocalCluster
from tests.harness.sets import in_ci

FOLDER = Path(__file__).parents[3] / "scripts" / "examples"
EXPECTED_OUTPUT = {
    "failover.py": ["each exactly once: True 500 offers"],
    "lease.py": ["sure to be alive: True True", "after the block: None", "is lost"],
    "lock.py": ["cyd did it", "first: b'", "too late: expect[0]: example/other/line/"],
    "offer.py": ["the second claim is refused", "'cpu' is at 1", "1000 of 1000 accepted"],
    "read.py": ["b'blue'", "it was b'red'", "page of "],
    "replica.py": ["with 1 keys", "deleted", "b'example/replica/b' b'2'"],
    "tail.py": ["step 0", "step 4", "value 4", "read up to revision"],
    "transact.py": ["ann, bob: [b'0', b'10']"],
    "with_asyncio.py": ["five tasks got 5 numbers", "the block was cancelled: lease"],
    "without_trio.py": ["b'1'", "counted to [1, 2, 3]", "gone with its lease: None", "revisions"],
    "work_queue.py": [
        "fails at b'1 2'",
        "makes 3 in attempt 2",
        "b'3 4' makes 7",
        "sums so far: 2",
        "a lock",
    ],
}


def test_every_example_program_has_its_expected_output_listed() -> None:
    assert {path.name for path in FOLDER.glob("*.py")} == set(EXPECTED_OUTPUT)


@pytest.mark.parametrize("name", sorted(EXPECTED_OUTPUT))
def test_example_program_has_at_most_40_lines(name: str) -> None:
    assert len((FOLDER / name).read_text().splitlines()) <= 40


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted(EXPECTED_OUTPUT))
def test_example_run_in_process_prints_its_expected_output(name, processes, monkeypatch, capfd) -> None:
    monkeypatch.setattr(sys, "argv", [name, ",".join(processes.endpoints)])
    runpy.run_path(str(FOLDER / name), run_name="__main__")
    out, err = capfd.readouterr()
    assert err == ""
    for words in EXPECTED_OUTPUT[name]:
        assert words in out, out
    if name == "read.py":  # the pages' sizes follow the link's speed
        assert sum(map(int, re.findall(r"page of (\d+) keys", out))) == 5_000


@pytest.fixture(autouse=True)
def _no_keys_of_an_earlier_run(request: pytest.FixtureRequest) -> None:
    if "processes" in request.fixturenames:
        with sync.connect(request.getfixturevalue("processes").endpoints) as journal:
            journal.offer(Offer((DeleteRange(b"example/", b"example0"),)))


@pytest.mark.slow
@pytest.mark.parametrize("name", in_ci(1, sorted(EXPECTED_OUTPUT, reverse=True)))
def test_example_run_as_a_subprocess_prints_its_expected_output_without_warnings(
    name: str, processes: LocalCluster
) -> None:
    done = subprocess.run(
        [sys.executable, "-W", "error", str(FOLDER / name), ",".join(processes.endpoints)],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert done.stderr == ""
    for words in EXPECTED_OUTPUT[name]:
        assert words in done.stdout, done.stdout
