"""The first commands of the manual work as they stand."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from synod.local import LocalCluster
from synod.local.state import free_ports
from tests.support.waiting import until

pytestmark = pytest.mark.slow


ROOT = Path(__file__).parents[3]
PAGE = ROOT / "docs/tutorials/getting-started.md"


def test_what_the_manual_says_to_type_first_works_as_it_stands(here: LocalCluster) -> None:
    lines = re.findall(r"^\$ (.*)$", PAGE.read_text(), re.MULTILINE)
    first, last = (
        next(i for i, line in enumerate(lines) if line.startswith(f"synod {command} "))
        for command in ("put", "tail")
    )
    assert here.running()
    synod = f'synod() {{ "{sys.executable}" -m synod "$@"; }}'
    done = subprocess.run(
        ["/bin/sh", "-e", "-c", "\n".join([synod, *lines[first : last + 1]])],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 0, done
    assert re.search(r"^revision \d+\nhello\s*accepted at revision \d+\nhi", done.stdout), done


def shell(*lines: str) -> str:
    done = subprocess.run(["/bin/sh", "-exc", "\n".join(lines)], input="", capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture
def addresses(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[dict[str, str]]:
    """Start the cluster of `make up` on free ports, and yield what replaces the manual's addresses."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SYNOD_DIR", str(tmp_path / ".synod"))
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    monkeypatch.setenv("PYTHONPATH", str(ROOT), prepend=os.pathsep)
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    (tmp_path / "docs").symlink_to(ROOT / "docs")
    node, *_, api = free_ports(6)
    try:
        shell(f"synod up --detach --base-port {node - 1} --api-port {api} --timeout 120")
        yield {"127.0.0.1:7401": f"127.0.0.1:{node}", "127.0.0.1:8400": f"127.0.0.1:{api}"}
    finally:
        subprocess.run(["synod", "down"], check=False)


def commands(page: Path, addresses: dict[str, str]) -> list[str]:
    lines = re.findall(r"^\$ (.*)$", page.read_text(), re.MULTILINE)
    return [re.sub(r"127\.0\.0\.1:\d+", lambda match: addresses[match[0]], line) for line in lines]


@pytest.mark.timeout(600)
def test_getting_started_from_top_to_bottom(addresses: dict[str, str]) -> None:
    lines = commands(PAGE, addresses)
    assert lines[:2] == ["make up", ". .venv/bin/activate"]
    task = "$(synod ps | awk '/run-sh/ {print $1; exit}')"
    output = shell(*(line.replace("TASK", task) for line in lines[2:]))
    after_the_kill = output.partition("taskArns")[2]
    assert "hey" in after_the_kill and after_the_kill.count("RUNNING") >= 2, output


def test_write_a_scheduler_from_top_to_bottom(addresses: dict[str, str]) -> None:
    run, scheduler, controller, ps = commands(PAGE.with_name("write-a-scheduler.md"), addresses)

    def run_until_three_are(status: str, command: str) -> None:
        with subprocess.Popen(shlex.split(command)) as process:
            try:
                until(lambda: sum(status in row for row in shell(ps).splitlines()) == 3)
            finally:
                process.terminate()

    shell(run)
    run_until_three_are("RUNNING", scheduler)
    run_until_three_are("STOPPED", controller)
