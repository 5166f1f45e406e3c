"""The plugin in a user's own run of pytest, outside the checkout."""

import os
import re
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from tests.support.waiting import until

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]
TUTORIAL = ROOT / "docs/tutorials/test-your-application.md"

PLANTED = """
import pytest
from journal.rpc.client.http2_connection import Http2Connection
from journal.client.submitter import Submitter

pytestmark = pytest.mark.synod(nodes=1)

def test_stale_read(synod_cluster, monkeypatch):
    with synod_cluster.connect() as writer, synod_cluster.connect() as reader:
        first, _, get = writer.put(b"a", b"1"), writer.put(b"a", b"2"), Http2Connection.get
        with monkeypatch.context() as patch:
            patch.setattr(Http2Connection, "get", lambda self, keys, at, **k: get(self, keys, at=first, **k))
            reader.get(b"a")

def test_lost_write(synod_cluster, monkeypatch):
    deliver = Submitter._deliver  # a rejection is taken for an acknowledgement
    with synod_cluster.connect() as journal:
        revision = journal.put(b"a", b"1")
    monkeypatch.setattr(Submitter, "_deliver", lambda self, pending, _: deliver(self, pending, revision))
    with synod_cluster.connect() as journal:
        journal.put(b"a", b"2", lease=7)

def test_crash_of_a_cluster_requested_by_name(request):
    request.getfixturevalue("synod_cluster")._local.kill_node(1)

def test_own_mistake(synod_cluster):
    assert False

@pytest.mark.synod(node=5)
def test_misspelled(synod_cluster): pass

@pytest.mark.synod(nodes="5")
def test_text(synod_cluster): pass
"""

KILLED = """
import os, signal, subprocess, sys, psutil, pytest

@pytest.mark.synod(nodes=1, agents={agents})
def test_killed(synod_cluster):
    if {agents}:
        run = [sys.executable, "-m", "synod", "run", "--endpoints", *synod_cluster.endpoints]
        subprocess.run([*run, "--", "sleep", "600"], check=True)
        while not synod_cluster._local.tasks(): pass
    synod_cluster.pause(1)
    pids = [it.pid for it in [*psutil.Process().children(recursive=True), *synod_cluster._local.tasks()]]
    open("pids", "w").write(" ".join(map(str, pids)))
    os.kill(os.getpid(), signal.SIGKILL)
"""


def run_pytest(folder: Path, source: str) -> subprocess.CompletedProcess[str]:
    (folder / "test_user.py").write_text(source)
    plugins = ["-p", "synod.testing.plugin", "-p", "pytest_trio.plugin"]
    return subprocess.run(
        [sys.executable, "-m", "pytest", *plugins, "--strict-markers", "-Werror", f"--basetemp={folder}/t"],
        cwd=folder,
        env=os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
        check=False,
    )


def test_the_tutorials_tests_pass(tmp_path):
    blocks = re.findall(r"```python\n(.*?)```", TUTORIAL.read_text(), re.DOTALL)
    done = run_pytest(tmp_path, "\n".join(block for block in blocks if "synod_cluster" in block))
    assert done.returncode == 0 and "2 passed" in done.stdout, done.stdout
    assert not list(tmp_path.rglob("report.html"))


def test_a_stale_read_and_a_lost_write_fail_a_test_without_assertions_and_leave_a_report(tmp_path):
    output = run_pytest(tmp_path, PLANTED).stdout
    assert "4 failed, 2 errors" in output, output
    assert "[STALE_READ]" in output and "[LOST]" in output
    reports = [Path(path).read_text() for path in dict.fromkeys(re.findall(r"report: (\S+html)", output))]
    reasons = "[STALE_READ]", "[LOST]", "node 1 exited unexpectedly", "AssertionError"
    for report, reason in zip(reports, reasons, strict=True):
        assert reason in report and "FAILED" in report
    assert "expected nodes= or agents=, got 'node'" in output
    assert "nodes: expected a number from 1 to 9, got '5'" in output


@pytest.mark.parametrize("agents", [0, pytest.param(1, marks=pytest.mark.long)])
def test_no_process_outlives_a_killed_pytest(tmp_path, agents):
    done = run_pytest(tmp_path, KILLED.format(agents=agents))
    assert done.returncode == -9, done.stdout
    pids = [int(pid) for pid in (tmp_path / "pids").read_text().split()]
    assert len(pids) >= 2
    until(
        lambda: not any(psutil.pid_exists(pid) and psutil.Process(pid).status() != "zombie" for pid in pids),
        "all have ended",
        ignoring=(psutil.NoSuchProcess,),
    )


def test_a_run_without_the_fixtures_imports_only_the_plugin(tmp_path):
    source = """
import sys
def test_modules():
    ours = {name for name in sys.modules if name.partition(".")[0] in ("synod", "journal", "cluster")}
    assert ours == {"synod", "synod.testing", "synod.testing.plugin"}
"""
    done = run_pytest(tmp_path, source)
    assert done.returncode == 0, done.stdout
