"""The first commands of the manual work as they stand."""

import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from synod.local.state import free_ports
from tests.support.paced import until
from tests.support.typed import typed
from tests.synod.cli.conftest import Synod

pytestmark = pytest.mark.slow


ROOT = Path(__file__).parents[3]
PAGE = ROOT / "docs/tutorials/getting-started.md"


def said(synod: Synod, line: str) -> str:
    done = typed(synod, line)
    assert done.code == 0, (line, done)
    return done.out


@pytest.fixture
def addresses(synod: Synod, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[dict[str, str]]:
    """Start the cluster of `make up` on free ports, and yield what replaces the manual's addresses."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SYNOD_DIR", str(tmp_path / ".synod"))
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    (tmp_path / "docs").symlink_to(ROOT / "docs")
    node, *_, api = free_ports(6)
    try:
        said(synod, f"synod up --detach --base-port {node - 1} --api-port {api} --timeout 120")
        yield {"127.0.0.1:7401": f"127.0.0.1:{node}", "127.0.0.1:8400": f"127.0.0.1:{api}"}
    finally:
        synod("down")


def commands(page: Path, addresses: dict[str, str]) -> list[str]:
    lines = re.findall(r"^\$ (.*)$", page.read_text(), re.MULTILINE)
    return [re.sub(r"127\.0\.0\.1:\d+", lambda match: addresses[match[0]], line) for line in lines]


@pytest.mark.timeout(600)
@pytest.mark.long
def test_getting_started_from_top_to_bottom(synod: Synod, addresses: dict[str, str]) -> None:
    lines = commands(PAGE, addresses)
    assert lines[:2] == ["make up", ". .venv/bin/activate"]
    remaining = iter(lines[2:])

    def step(line: str) -> str:
        if line.startswith(("r=", "export ")):  # one shell runs all lines that need the variables
            last = "synod tail" if line.startswith("r=") else "aws "
            while f"\n{last}" not in line:
                line += f"\n{next(remaining)}"
        elif "TASK" in line:
            rows = until(lambda: (table := said(synod, "synod ps")).count("RUNNING") == 3 and table)
            line = line.replace("TASK", next(row.split()[0] for row in rows.splitlines() if "run-sh" in row))
        return said(synod, line)

    output = "".join(map(step, remaining))
    assert re.search(r"^revision \d+\nhello\s*accepted at revision \d+\nhi", output, re.MULTILINE), output
    after_the_kill = output.partition("taskArns")[2]
    assert "hey" in after_the_kill and after_the_kill.count("RUNNING") >= 2, output


@pytest.mark.long
def test_write_a_scheduler_from_top_to_bottom(synod: Synod, addresses: dict[str, str]) -> None:
    run, scheduler, controller, ps = commands(PAGE.with_name("write-a-scheduler.md"), addresses)

    def run_until_three_are(status: str, command: str) -> None:
        with subprocess.Popen(shlex.split(command), env=os.environ | {"PYTHONPATH": str(ROOT)}) as process:
            try:
                until(lambda: sum(status in row for row in said(synod, ps).splitlines()) == 3)
            finally:
                process.terminate()

    said(synod, run)
    run_until_three_are("RUNNING", scheduler)
    run_until_three_are("STOPPED", controller)
