"""``synod up --chaos``: faults that keep a majority up, with the history checked after each episode."""

import signal
import subprocess
import sys
import threading
from itertools import islice
from pathlib import Path
from typing import Any

import pytest
from rich.console import Console

from synod.chaos import live as lives
from synod.chaos.judge import RunResult
from synod.chaos.live import Live, Violated, run_episodes
from synod.chaos.schedule import MILD, rounds
from synod.local import LocalCluster
from synod.local.processes import Children, ProcessRef, wait_ended
from synod.local.state import free_ports
from tests.harness.sets import in_ci

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[3]
BOUND_S = 150.0
SHORT_EPISODES = "import synod.chaos.live as live, synod.cli; live.EPISODE_ROUNDS = 1; synod.cli.main()"


@pytest.mark.timeout(240)
@pytest.mark.parametrize(
    ("program", "episodes"), in_ci(1, [(["-c", SHORT_EPISODES], 1), (["-m", "synod"], 2)])
)
def test_up_chaos_prints_each_history_check_and_exits_on_ctrl_c(tmp_path: Path, program, episodes) -> None:
    command = [sys.executable, *program, "up", "--chaos", "--seed", "1", "--agents", "0"]
    command += ["--dir", str(tmp_path / "c"), "--base-port", str(free_ports(4)[0])]
    up = subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    watchdog = threading.Timer(BOUND_S, up.kill)
    watchdog.start()
    assert up.stdout is not None
    lines: list[str] = []
    try:
        for line in up.stdout:
            lines.append(line)
            if line.startswith(f"episode {episodes}:"):
                up.send_signal(signal.SIGINT)
        code = up.wait(BOUND_S)
    finally:
        watchdog.cancel()
        up.stdout.close()
        LocalCluster.load(tmp_path / "c").stop()
    output = "".join(lines)
    assert code == 0, output
    verdicts = [line for line in lines if line.startswith("episode ")]
    assert len(verdicts) >= episodes, output
    assert all("no violations" in line for line in verdicts), output
    assert "Traceback" not in output
    assert not LocalCluster.load(tmp_path / "c").running()


def test_client_processes_exit_with_their_parent(tmp_path: Path) -> None:
    program = (
        "import sys, pathlib; from synod.chaos.clients import ClientProcess\n"
        "client = ClientProcess(pathlib.Path(sys.argv[1]), 'c', ['mixed'], endpoints=sys.argv[2:], "
        "cluster='none', seed=1)\n"
        "print(client.process.pid, flush=True); sys.stdin.read()"
    )
    starter = subprocess.Popen(
        [sys.executable, "-c", program, str(tmp_path), f"127.0.0.1:{free_ports(1)[0]}"],
        cwd=ROOT,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )
    with starter:
        assert starter.stdout is not None
        client = ProcessRef.of(int(starter.stdout.readline()))
        assert client is not None
        starter.kill()
    assert not wait_ended([client], Children(), BOUND_S)


def test_up_chaos_with_detach_is_a_usage_error(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "synod", "up", "--chaos", "--detach", "--dir", str(tmp_path / "c")]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=BOUND_S, check=False)
    assert done.returncode == 64
    assert "--chaos cannot be combined with --detach" in done.stderr
    assert not (tmp_path / "c").exists()


@pytest.mark.parametrize("nodes", [3, 5])
def test_fault_schedule_of_up_chaos_never_takes_a_majority_down(nodes: int) -> None:
    drawn = [step for step in islice(rounds(1, nodes, MILD), 200) if lives._is_mild(step, nodes)]
    assert len(drawn) > 80
    assert {fault.kind for step in drawn for fault in step.faults} == set(MILD)
    for step in drawn:
        down = sum(len(fault.ranks) for fault in step.faults if fault.kind in ("kill", "pause"))
        assert down <= (nodes - 1) // 2
        assert not (len(step.faults) > 1 and any(f.kind == "rolling-restart" for f in step.faults))


def test_up_chaos_stops_at_the_first_failed_history_check_and_keeps_that_history(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    verdicts = [RunResult("fine"), RunResult("bad", ["a commit was lost"])]

    async def episode(_cluster: Any, _live: Any, folder: Path, *_rest: Any) -> RunResult:
        folder.mkdir(parents=True)  # noqa: ASYNC240
        return verdicts.pop(0)

    monkeypatch.setattr(lives, "_episode", episode)
    cluster = LocalCluster.create(tmp_path / "c", nodes=3)
    output: list[str] = []
    with pytest.raises(Violated, match=r"episode 2 \(seed 9\): a commit was lost"):
        run_episodes(cluster, 9, tell=output.append, is_tty=False)
    assert [line.partition(":")[0] for line in output] == ["episode 1", "episode 2"]
    assert "VIOLATED: a commit was lost" in output[1]
    assert [path.name for path in (cluster.folder / "chaos").iterdir()] == ["0002"]


def test_up_chaos_display_shows_the_result_of_each_history_check() -> None:
    live = Live(seed=4, episodes=[(1, RunResult("")), (2, RunResult("", ["lost"]))])
    console = Console(width=120, record=True, file=(Path("/dev/null")).open("w"))  # noqa: SIM115
    console.print(lives._screen(live))
    console.file.close()
    shown = console.export_text()
    assert "seed 4" in shown
    assert "episode 1: no violations" in shown
    assert "episode 2: VIOLATED: lost" in shown
    assert "1 of 2 episodes passed" in shown
