"""Tests of ``python -m synod.chaos``: a short run against real nodes, and each of its components."""

import json
import os
import subprocess
import sys
from dataclasses import replace
from itertools import islice
from pathlib import Path
from typing import Any

import psutil
import pytest

from synod.chaos import faults
from synod.chaos.fuse.disk import FuseMissing
from synod.chaos.judge import judge
from synod.chaos.network import ChaosUnsupported, enclosed, require
from synod.chaos.page import page
from synod.chaos.run import Options, drop_unavailable_fuse_faults, main
from synod.chaos.schedule import BY_NAME, KINDS, LEADER, MILD, rounds
from synod.chaos.timeline import draw
from synod.history import check, load
from synod.history.report import Rule
from synod.local import LocalCluster
from tests.harness.sets import in_ci
from tests.support.history_page import assert_small_checker_agrees
from tests.support.readme import recipe

ROOT = Path(__file__).resolve().parents[3]
SHORT_MINUTES = 0.5
PACED_MINUTES = 4
"""An upper bound on the duration of a run of ``paced.py``, which normally ends after its fixed faults."""
SHORT_SEED = 839819
"""This seed yields a disk error during a client pause, a node restored from a stale copy, a power loss on
all nodes, and lossy links."""
PLAINTEXT_SEED = 1
"""This seed partitions the leader and kills a node, both in the first round."""
BOUND_S = 30.0


def enclosed_python(program: str) -> subprocess.CompletedProcess[str]:
    """Run a Python program in a new namespace sandbox, with a timeout."""
    return subprocess.run(
        enclosed([sys.executable, "-c", program]),
        cwd=ROOT,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        timeout=BOUND_S,
        check=False,
    )


# -- end to end -----------------------------------------------------------------------


def run_passes(
    folder: Path, kinds: str, minutes: float, seed: int, *options: str, is_paced: bool = False
) -> None:
    """Assert that a chaos run passes. Without network namespaces it fails with the error of ``require``."""
    python, *arguments = recipe("chaos")  # the README's command; the options below override its own
    assert set(arguments[-1].removeprefix("--kinds=").split(",")) <= set(BY_NAME)
    if is_paced:
        arguments[arguments.index("synod.chaos")] = "tests.synod.chaos.paced"
    command = [python, "-P", *arguments, f"--kinds={kinds}", "--dir", str(folder), *options]
    command += ["--minutes", str(minutes), "--seed", str(seed)]
    done = subprocess.run(
        command,
        cwd=ROOT,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        timeout=360,
        check=False,
    )
    assert done.returncode == 0, done.stdout[-6000:] + done.stderr[-3000:]
    assert f"PASSED, seed {seed}" in done.stdout


@pytest.mark.long
@pytest.mark.timeout(400)
def test_a_plaintext_cluster_survives_a_kill_and_a_partition(tmp_path: Path) -> None:
    run_passes(tmp_path, "kill,split", 0.1, PLAINTEXT_SEED, "--tls=off")
    assert {event["fault"] for event in faults_of(tmp_path)} == {"kill", "split"}
    assert LocalCluster(tmp_path / "cluster").tls == "off"


@pytest.mark.long
@pytest.mark.timeout(400)
@pytest.mark.parametrize(("transport", "on_grpcio"), [("grpcio", [1, 2, 3]), ("mixed", [1, 3])])
def test_cluster_with_grpcio_survives_a_kill_and_a_partition(tmp_path, transport, on_grpcio):
    run_passes(tmp_path, "kill,split", 0.1, PLAINTEXT_SEED, f"--transport={transport}")
    cluster = LocalCluster(tmp_path / "cluster")
    assert [
        node for node in cluster.nodes if "by='grpcio'" in cluster.log(f"node-{node}").read_text()
    ] == on_grpcio


@pytest.mark.slow
@pytest.mark.timeout(400)
@pytest.mark.parametrize("is_paced", in_ci(1, [True, False]))
def test_short_run_on_real_nodes_passes_every_check(tmp_path: Path, is_paced: bool) -> None:
    folder = tmp_path / "run"
    kinds = ",".join(kind.name for kind in KINDS if not kind.alone)
    run_passes(folder, kinds, PACED_MINUTES if is_paced else SHORT_MINUTES, SHORT_SEED, is_paced=is_paced)
    assert LocalCluster(folder / "cluster").tls == "require"
    report = check(load([folder / "history.jsonl"]))  # one file, as another checker would get it
    assert report.ok, str(report)
    assert report.counts["accepted"] > 300
    assert report.counts["reads"] > 100
    assert report.counts["keep-alives"] > 5
    assert_small_checker_agrees(folder / "history.jsonl", tmp_path)
    about = json.loads((folder / "run.json").read_text())
    assert about["ok"] is True
    assert about["rounds"] >= 3
    assert {"put-back", "power-loss", "pause-client"} <= {event["fault"] for event in faults_of(folder)}
    assert about["counts"]["invariants"] > 100
    html = (folder / "report.html").read_text()
    assert "PASSED" in html
    assert "<svg" in html


def faults_of(folder: Path) -> list[dict[str, Any]]:
    events = [json.loads(line) for line in (folder / "history.jsonl").read_text().splitlines()]
    return [event for event in events if event.get("phase") == "begin"]


# -- the schedule ------------------------------------------------------------------------


@pytest.mark.parametrize("nodes", [3, 5])
def test_schedule_is_the_same_for_the_same_seed(nodes: int) -> None:
    names = list(BY_NAME)
    one, same = (list(islice(rounds(7, nodes, names), 60)) for _ in range(2))
    assert one == same
    assert one != list(islice(rounds(8, nodes, names), 60))


def test_schedule_does_not_depend_on_the_hash_seed() -> None:
    program = (
        "from itertools import islice\nfrom synod.chaos.schedule import *\n"
        "print(*islice(rounds(3, 5, set(BY_NAME)), 30), sep='\\n')"
    )
    printed = {
        subprocess.run(
            [sys.executable, "-c", program],
            cwd=ROOT,
            env={**os.environ, "PYTHONPATH": str(ROOT), "PYTHONHASHSEED": seed},
            capture_output=True,
            check=True,
            timeout=BOUND_S,
        ).stdout
        for seed in ("1", "2", "3")
    }
    assert len(printed) == 1


def test_each_fault_kind_is_used_once_before_any_repeats() -> None:
    drawn = [step.faults[0].kind for step in islice(rounds(5, 3, list(BY_NAME)), 2 * len(KINDS))]
    assert sorted(drawn[: len(KINDS)]) == sorted(drawn[len(KINDS) :]) == sorted(BY_NAME)


def test_faults_target_existing_nodes_and_stay_within_their_duration_bounds() -> None:
    for nodes in (3, 5, 7):
        for step in islice(rounds(1, nodes, list(BY_NAME)), 300):
            for fault in step.faults:
                low, high = BY_NAME[fault.kind].seconds
                assert low <= fault.for_s <= high
                assert set(fault.ranks) <= set(range(nodes))
                assert len(set(fault.ranks)) == len(fault.ranks) > 0
                if BY_NAME[fault.kind].alone:
                    assert step.faults == (fault,)
                if fault.kind in ("split", "hung-disk"):
                    assert len(fault.ranks) <= (nodes - 1) // 2
                if fault.kind == "kill-majority":
                    assert len(fault.ranks) > nodes // 2


def test_faults_are_biased_toward_the_leader() -> None:
    hit = [LEADER in fault.ranks for step in islice(rounds(1, 5, ["kill"]), 400) for fault in step.faults]
    assert sum(hit) / len(hit) > 0.4


def test_every_injector_has_a_fault_kind_and_the_mild_faults_need_no_network_namespaces() -> None:
    assert set(faults.INJECTORS) <= set(BY_NAME)
    assert set(MILD) <= set(faults.INJECTORS)
    assert not [name for name in MILD if BY_NAME[name].network]


# -- the sandbox --------------------------------------------------------------------------


def test_error_for_missing_commands_names_the_packages_to_install(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("synod.chaos.network.COMMANDS", {"no-such-command": "iproute2"})
    with pytest.raises(ChaosUnsupported, match=r"chaos needs iproute2; .* apt-get install iproute2"):
        require()


@pytest.mark.system
def test_error_for_forbidden_namespaces_gives_the_reason(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("synod.chaos.network.PROBE", "echo 'not here' >&2; false")
    with pytest.raises(ChaosUnsupported, match=r"run it as root.*\n.*not here"):
        require()


CUTS = """
import subprocess, sys
from synod.chaos.network import *
network = Network([1, 2, 3])
network.make()
PYTHON = sys.executable, "-S", "-c"
SEND = "import socket, sys; s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)\\n"
SEND += "for _ in range(20): s.sendto(sys.argv[2].encode(), (sys.argv[1], 5000))"
HEAR = "import socket, select; s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM); s.bind(('', 5000))\\n"
HEAR += "print('up', flush=True); heard = set()\\n"
HEAR += "while True:\\n  word = s.recv(99).decode()\\n  if word == 'end': break\\n  heard.add(word)\\n"
HEAR += "print(*sorted(heard))"
def heard_by(node):
    "Send UDP from all others to node; return the senders it received. A loopback packet ends the wait."
    hear = subprocess.Popen([*inside(node), *PYTHON, HEAR], stdout=subprocess.PIPE, text=True)
    hear.stdout.readline()
    for other in (0, 1, 2, 3):
        if other != node:
            prefix = inside(other) if other else []
            subprocess.run([*prefix, *PYTHON, SEND, address(node), str(other)], check=True)
    subprocess.run([*inside(node), *PYTHON, SEND, "127.0.0.1", "end"], check=True)
    return hear.communicate(timeout=10)[0].split()
print("whole", heard_by(1), heard_by(2))
network.cut({(2, 1): 1.0})
print("one way", heard_by(1), heard_by(2))
network.cut({(0, 2): 1.0, (3, 2): 1.0})
print("others", heard_by(1), heard_by(2))
network.heal()
print("healed", heard_by(1), heard_by(2))
"""


@pytest.mark.system
def test_network_cuts_block_exactly_the_given_directed_links() -> None:
    done = enclosed_python(CUTS)
    assert done.returncode == 0, done.stderr
    assert done.stdout.splitlines() == [
        "whole ['0', '2', '3'] ['0', '1', '3']",
        "one way ['0', '3'] ['0', '1', '3']",
        "others ['0', '2', '3'] ['1']",
        "healed ['0', '2', '3'] ['0', '1', '3']",
    ]


@pytest.mark.system
def test_sandbox_is_invisible_to_the_host_and_dies_with_the_run() -> None:
    program = (
        "import subprocess, sys; from synod.chaos.network import *\n"
        "Network([1]).make()\n"
        "subprocess.Popen([*inside(1), 'sleep', '300'], start_new_session=True)\n"
        "print('made', flush=True); sys.stdin.read()"
    )
    outer = subprocess.Popen(
        enclosed([sys.executable, "-c", program]),
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )
    assert outer.stdout is not None
    assert outer.stdin is not None
    assert outer.stdout.readline() == b"made\n"
    inner = psutil.Process(outer.pid).children(recursive=True)
    assert len(inner) >= 2
    links = subprocess.run(["ip", "-o", "link"], capture_output=True, text=True, check=True).stdout
    assert "synod" not in links
    outer.kill()
    outer.wait(BOUND_S)
    _gone, alive = psutil.wait_procs(inner, timeout=BOUND_S)
    assert not alive
    outer.stdin.close()
    outer.stdout.close()


@pytest.mark.system
def test_filled_test_disk_fails_writes_with_enospc_until_it_is_emptied(tmp_path: Path) -> None:
    program = (
        f"from pathlib import Path; from synod.chaos.disk import *\n"
        f"disk = SmallDisk(Path({str(tmp_path)!r}) / 'disk'); disk.mount()\n"
        "disk.fill(2**25); print(2**24 < disk.free_bytes() <= 2**25); disk.empty(); taken = disk.fill()\n"
        "assert DISK_BYTES // 2 < taken <= DISK_BYTES, taken\n"
        "try: (disk.folder / 'more').write_bytes(b'x' * 9000)\n"
        "except OSError as error: print(error.errno)\n"
        "disk.empty(); (disk.folder / 'more').write_bytes(b'x' * 9000); print('room')"
    )
    done = enclosed_python(program)
    assert done.stdout.split() == ["True", "28", "room"], done.stderr


def test_clock_fault_shifts_the_wall_clock_but_not_the_monotonic_clock(tmp_path: Path) -> None:
    file = tmp_path / "clock"
    file.write_text("0")
    program = (
        "import sys, time; from pathlib import Path; from synod.chaos.clock import move_clock\n"
        "file = Path(sys.argv[1]); move_clock(file); wall, mono = time.time(), time.monotonic()\n"
        "file.write_text('-3600'); print(round((time.time() - wall) / 60), time.monotonic() - mono < 60)\n"
        "file.write_text('86400'); print(round((time.time_ns() / 1e9 - wall) / 60))"
    )
    done = subprocess.run(
        [sys.executable, "-c", program, str(file)],
        cwd=ROOT,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=True,
        timeout=BOUND_S,
    )
    assert done.stdout.split() == ["-60", "True", "1440"]


def test_fuse_faults_are_skipped_without_fuse_unless_required(monkeypatch: pytest.MonkeyPatch) -> None:
    def missing() -> str:
        raise FuseMissing("no /dev/fuse")

    monkeypatch.setattr("synod.chaos.run.python", missing)
    options = Options(60.0, 1, 3, Path("/nowhere"), ("kill", "power-loss"))
    left_out = (["power-loss"], "no /dev/fuse")
    assert drop_unavailable_fuse_faults(options) == (replace(options, kinds=("kill",)), left_out)
    for impossible in (replace(options, fuse="yes"), replace(options, kinds=("power-loss",))):
        with pytest.raises(FuseMissing):
            drop_unavailable_fuse_faults(impossible)
    without = replace(options, kinds=("kill",))
    assert drop_unavailable_fuse_faults(without) == (without, None)


# -- the result and the report page --------------------------------------------------------


def events() -> list[dict[str, Any]]:
    """Return a small history: two offers, one fault and a final tail."""
    commit = [1, "aa", 1, "c/1", [["k", "v", 0]], 1]
    ms = 1_000_000
    tail = {"client": "end", "op": 1}
    kill = {"fault": "kill", "number": 1, "nodes": [2]}
    return [
        {"event": "begin", "format": "synod-history", "version": 1, "t": 0},
        {"event": "invoke", "client": "c", "op": 1, "t": 0, "kind": "offer", "label": "c/1"}
        | {"mutations": [{"put": "k", "value": "v"}]},
        {"event": "complete", "client": "c", "op": 1, "t": 20 * ms, "accepted": 1},
        {"event": "note", "t": 500 * ms, "text": "SIGKILL to <node 2>", "phase": "begin", **kill},
        {"event": "note", "t": 1500 * ms, "text": "end of kill", "phase": "end", **kill},
        {"event": "invoke", "client": "c", "op": 2, "t": 600 * ms, "kind": "offer", "label": "c/2"}
        | {"mutations": [{"delete": "x"}]},
        {"event": "complete", "client": "c", "op": 2, "t": 4000 * ms, "unknown": "nobody answered"},
        {"event": "invoke", **tail, "t": 5000 * ms, "kind": "tail", "after": 0, "final": True},
        {"event": "message", **tail, "t": 5100 * ms, "first": 1, "last": 1, "commits": [commit]},
        {"event": "complete", **tail, "t": 5200 * ms, "ended": True},
    ]


OFFER = {"kind": "offer", "label": "c/9", "mutations": [{"put": "k", "value": "v"}]}


def samples() -> list[dict[str, Any]]:
    ms = 1_000_000
    leading, following = {"state": "leader", "ballot": "1.1"}, {"state": "follower", "ballot": "1.1"}
    return [
        {"event": "sample", "t": 0, "nodes": {"1": leading, "2": following}},
        {"event": "sample", "t": 600 * ms, "nodes": {"1": leading, "2": {"state": "down"}}},
        {"event": "sample", "t": 1600 * ms, "nodes": {"1": leading, "2": following, "3": following}},
        {"event": "sample", "t": 2600 * ms, "nodes": {"1": leading, "2": following}},
    ]


def test_timeline_shows_the_recorded_offer_outcomes_faults_and_node_states() -> None:
    timeline = draw(events(), samples())
    assert timeline.seconds == pytest.approx(5.2)
    assert sum(bucket.outcomes["accepted"] for bucket in timeline.buckets) == 1
    assert sum(bucket.outcomes["unknown"] for bucket in timeline.buckets) == 1
    assert timeline.latencies_s == [0.02]
    assert [(s.begin, s.end, s.what) for s in timeline.faults] == [(0.5, 1.5, "kill")]
    assert [(s.longest_stall_s, s.recovered_after_s) for s in timeline.faults] == [(1.0, None)]
    assert [(s.what, s.begin) for s in timeline.states["2"]] == [
        ("follower", 0.0),
        ("down", 0.6),
        ("follower", 1.6),
    ]
    assert [(s.what, s.begin, s.end) for s in timeline.states["3"]] == [("follower", 1.6, 2.6)]


def test_timeline_reports_downtime_per_fault_and_outcomes_per_workload() -> None:
    more = events()
    for number, (asked_ms, answered_ms) in enumerate([(700, 900), (1000, 1700)], 10):
        more.append({"event": "invoke", "client": "c-tail", "op": number, "t": asked_ms * 10**6} | OFFER)
        more.append(
            {"event": "complete", "client": "c-tail", "op": number, "t": answered_ms * 10**6, "accepted": 2}
        )
    timeline = draw(more, samples(), {"c": "bank"})
    [kill] = timeline.faults
    assert [kill.longest_stall_s, kill.recovered_after_s] == pytest.approx([0.6, 0.2])
    bank = timeline.kinds["bank"]
    assert (bank.clients, bank.outcomes["accepted"], bank.outcomes["unknown"]) == ({"c"}, 3, 1)
    assert bank.latencies_s == pytest.approx([0.02, 0.2, 0.7])
    assert timeline.longest_gap_s == pytest.approx(0.88)


@pytest.mark.parametrize("good", [True, False])
def test_report_page_is_self_contained_and_escapes_html(good: bool) -> None:
    about = {"ok": good, "seed": 5, "nodes": 3, "rounds": 1, "again": "make chaos SEED=5", "counts": {}}
    about |= {"problems": [] if good else ["node <2> ended"], "verdict": "no violations"}
    about |= {"rules": {"nothing <acknowledged> is lost": 0 if good else 3}}
    html = page(about, draw(events(), samples(), {"c": "bank"}))
    assert "transfers between accounts" in html
    assert ("violated 3 times" in html) is not good
    assert "nothing &lt;acknowledged&gt; is lost" in html
    assert ("PASSED" in html) is good
    assert ("node &lt;2&gt; ended" in html) is not good
    assert "SIGKILL to &lt;node 2&gt;" in html
    assert "<node 2>" not in html
    assert "make chaos SEED=5" in html
    outside = html.replace("http://www.w3.org/2000/svg", "")
    assert "http" not in outside
    assert "src=" not in outside
    assert "NaN" not in html


def test_report_page_of_an_empty_run_says_nothing_was_recorded() -> None:
    about = {"ok": False, "seed": 5, "nodes": 3, "rounds": 0, "again": "", "counts": {}}
    assert "Nothing was recorded" in page(about | {"problems": ["x"], "verdict": ""}, draw([], []))


def _judged(folder: Path, lines: list[dict[str, Any]], problems: tuple[str, ...] = ()) -> Any:
    file = folder / "h.jsonl"
    file.write_text("".join(json.dumps(line) + "\n" for line in lines))
    return judge([file], problems)


def test_run_passes_only_without_problems_violations_or_an_invalid_history(tmp_path: Path) -> None:
    assert _judged(tmp_path, events()).ok
    assert not _judged(tmp_path, events(), ("node 2 ended by itself",)).ok
    lost = events()
    lost[2]["accepted"] = 2
    verdict = _judged(tmp_path, lost)
    assert not verdict.ok
    assert "[LOST]" in verdict.text
    assert {rule for rule, count in verdict.rules.items() if count} >= {Rule.LOST.value}
    unjudgeable = _judged(tmp_path, events()[:-3])
    assert not unjudgeable.ok
    assert "no final tail" in unjudgeable.text
    wrong = events()
    wrong[1]["mutations"] = [{"put": "bank/0", "value": "7"}]
    wrong[-2]["commits"][0][4] = [["bank/0", "7", 0]]
    assert "invariants: VIOLATED" in _judged(tmp_path, wrong).text


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["--seed", "x"], "expected an integer, got 'x'"),
        (["--kinds", "kill,dance"], "there is no kind 'dance'"),
        (["--minutes", "0"], "between 0.1 and 600"),
    ],
)
def test_invalid_arguments_give_a_specific_error(
    arguments: list[str], words: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit):
        main(arguments)
    assert words in capsys.readouterr().err


@pytest.mark.system
def test_nonempty_output_directory_is_refused_and_left_untouched(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "mine").write_text("keep")
    assert main(["--dir", str(tmp_path), "--seed", "1"]) == 64
    assert "is not empty" in capsys.readouterr().err
    assert [path.name for path in tmp_path.iterdir()] == ["mine"]
