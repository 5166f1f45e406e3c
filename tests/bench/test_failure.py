"""A case that fails is reported with its logs, and the other cases are measured all the same."""

import json
import subprocess
import sys

import psutil
import pytest
import trio

from journal.client import connect
from scripts.bench import __main__ as command
from scripts.bench import rows
from scripts.bench.results import Result, reason_of


async def writes(bench):
    async with connect(bench.cluster.endpoints) as journal:
        await journal.put(b"key", b"value")
    return [Result("writes", "nodes that run", "nodes", None, ours=[len(bench.cluster.running())])]


async def loses_a_node(bench):
    await trio.to_thread.run_sync(bench.cluster.kill_node, 1)
    return [Result("loses", "not to be trusted", "s", None, ours=[1])]


async def raises(_bench):
    raise KeyError("[/p50]")


@pytest.fixture
def bench_of(tmp_path, monkeypatch):
    async def no_limits(*_arguments):
        return {}

    def run(**cases):
        monkeypatch.setattr(rows, "ROWS", cases)
        code = command.main(["--no-etcd", "--dir", str(tmp_path), "--out", str(tmp_path / "out")])
        return code, json.loads((tmp_path / "out/results.json").read_text())

    monkeypatch.setattr(command, "machine_limits", no_limits)
    monkeypatch.setattr(command, "calm_the_collector", lambda: None)
    monkeypatch.setattr(command.h2load, "missing", lambda tls: "")
    return run


@pytest.mark.slow
def test_a_dead_node_fails_its_case_and_the_next_gets_a_whole_cluster(bench_of):
    code, written = bench_of(before=writes, loses=loses_a_node, after=writes)
    assert code == 1
    assert [(row["ours"], row["tls"]) for row in written["rows"]] == [([3], "no")] * 2
    assert written["failures"] == [
        {"row": "loses", "reason": "RuntimeError: not running after the run: node-1"}
    ]


@pytest.mark.slow
def test_a_failed_case_is_named_and_keeps_the_logs_of_the_nodes(bench_of, tmp_path, capsys):
    assert bench_of(broken=raises)[0] == 2
    (line,) = [line for line in capsys.readouterr().out.splitlines() if "│ broken" in line]
    assert "KeyError: '[/p50]'" in line
    logs = {log.name: log.read_text() for log in (tmp_path / "out/logs/broken").iterdir()}
    assert "in raises" in logs["traceback.txt"]
    assert any("leader.elected" in log for log in logs.values())


TERMINATED_IN_ITS_SECOND_CASE = """
import runpy, signal, trio
from scripts.bench import rows
from scripts.bench.results import Result

async def first(_bench):
    return [Result("first", "", "nodes", None, ours=[3])]

@trio.lowlevel.enable_ki_protection
def like_trios_own_code():
    signal.raise_signal(signal.SIGTERM)
    print("protected code has finished")

async def second(_bench):
    like_trios_own_code()
    await trio.sleep(60)

rows.ROWS = {"first": first, "second": second, "third": first}
runpy.run_module("scripts.bench", run_name="__main__")
"""


@pytest.mark.system
def test_sigterm_ends_the_case_stops_the_nodes_and_keeps_the_results(tmp_path):
    options = ["--no-etcd", "--seconds", "0.1", "--dir", tmp_path, "--out", tmp_path / "out"]
    command = [sys.executable, "-c", TERMINATED_IN_ITS_SECOND_CASE, *options]
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    finally:
        left = [each for each in psutil.process_iter(["cmdline"]) if f"{tmp_path}/synod-" in str(each.info)]
        for node in left:
            node.kill()
    assert done.returncode != 0 and "protected code has finished" in done.stdout, done.stderr
    assert not left
    written = json.loads((tmp_path / "out/results.json").read_text())
    assert [row["row"] for row in written["rows"]] == ["first"] and not written["failures"]


def test_the_reason_of_a_nursery_is_that_of_its_first_error():
    assert (
        reason_of(ExceptionGroup("", [ExceptionGroup("", [trio.TooSlowError()]), OSError()]))
        == "TooSlowError"
    )
