"""What runs the tests neither loses a test nor hides a failure."""

import itertools
import json
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from synod.cli.common import LOCAL_FOLDER
from synod.local.state import DIRECT_PORT_ABOVE, HTTP_PORT_ABOVE
from tests.harness import reaper
from tests.harness.complete import not_run
from tests.harness.sets import in_ci
from tests.harness.workers import NEIGHBOURS_MAX, first_ports

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[2]
SYNOD = [sys.executable, "-P", "-m", "synod"]
LEAVES_A_PROCESS = "def test_it():\n    p = subprocess.Popen(['sleep', '300'])\n    p.returncode = 0"


@pytest.fixture
def run_planted(tmp_path):
    """Run a file of tests with the project's settings and plugins."""

    def run(source, *options, name="test_planted.py"):
        shutil.copy(ROOT / "tests/conftest.py", tmp_path)
        shutil.copy(ROOT / "pyproject.toml", tmp_path)
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(f"import os, subprocess, pytest\n{source}\n")
        command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", name, *options]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)

    return run


@pytest.mark.parametrize(
    ("source", "words"),
    [
        ("def test_it(): pytest.skip('later')", "SKIPPED counts as a failure"),
        ("pytest.skip('later', allow_module_level=True)", "SKIPPED counts as a failure"),
        (LEAVES_A_PROCESS, "left running by a test, killed"),
        ("@pytest.mark.usefixtures('autojump_clock')\nasync def test_it(): pass", "has no effect"),
    ],
    ids=["skip", "skipped module", "leftover process", "unused clock"],
)
def test_skips_leftovers_and_unused_clocks_are_failures(run_planted, source, words):
    done = run_planted(source)
    assert done.returncode != 0 and words in done.stdout, done.stdout


@pytest.mark.parametrize(
    ("chosen", "names"),
    in_ci(1, [("system", {"slow", "root", "engine"}), ("user", {"new"}), ("long", {"more"})]),
)
def test_a_test_is_in_one_set_and_its_time_is_reported(run_planted, tmp_path, chosen, names):
    source = (
        "def test_new(): pass\n"
        "@pytest.mark.long\n@pytest.mark.system\ndef test_more(): pass\n"
        "@pytest.mark.slow\ndef test_slow(): pass\n"
        "@pytest.mark.system\ndef test_root(): pass\n"
        "@pytest.fixture\ndef docker(): pass\ndef test_engine(docker): pass"
    )
    done = run_planted(source, f"--set={chosen}", "--times=times.json")
    assert done.returncode == 0 and "  test_planted.py\n" in done.stdout, done.stdout
    ran = json.loads((tmp_path / "times.json").read_text())
    assert ran.keys() == {f"test_planted.py::test_{name}" for name in names}
    assert len(json.loads((tmp_path / "times.sets").read_text())) == 5


def test_the_cpu_time_of_an_orphan_counts():
    program = """if True:
        import os, subprocess, sys
        from tests.harness.timing import tree_cpu_s
        from tests.support.waiting import until
        before, spin = tree_cpu_s(os.getppid()), "import time\\nwhile time.process_time() < 0.3: pass"
        orphan = int(subprocess.check_output(["sh", "-c", '"$0" -c "$1" & echo $!', sys.executable, spin]))
        until(lambda: not os.path.exists(f"/proc/{orphan}"))
        print(tree_cpu_s(os.getppid()) - before)
    """
    assert float(subprocess.check_output([sys.executable, reaper.__file__, "-c", program], cwd=ROOT)) > 0.25


@pytest.mark.system
@pytest.mark.parametrize(
    ("source", "words"),
    [
        (
            "def test_inside(): assert os.getpid() == 1\n"
            "def test_wrong(): assert 6 * 7 == 41\n"
            "def test_later(): pytest.skip('later')",
            [
                "1 failed, 1 passed, 1 skipped",
                "== 41",
                "a failure: enclosed/planted.py::test_later",
            ],
        ),
        ("def test_it(): os._exit(0)\ndef test_next(): pass", ["2 errors", "the enclosure ended"]),
        (LEAVES_A_PROCESS, ["left running by a test"]),
    ],
    ids=["outcomes", "crash", "leftover process"],
)
def test_enclosed_tests_are_reported_one_by_one(run_planted, source, words):
    done = run_planted(source, name="enclosed/planted.py")
    assert done.returncode == 1 and all(text in done.stdout for text in words), done.stdout


def test_a_test_in_neither_set_is_found(tmp_path):
    (tmp_path / "tests").mkdir()
    (tmp_path / "tests/test_a.py").write_text("def test_a(n): pass\n")
    both = ["tests/test_a.py::test_a[1]", "tests/test_a.py::test_a[2]"]
    assert not_run(tmp_path, both, both) == []
    assert not_run(tmp_path, both, both[:1]) == both[1:]
    (tmp_path / "tests/misnamed.py").write_text("async def test_b(): pass\n")
    assert not_run(tmp_path, both, both) == ["tests/misnamed.py::test_b"]


@pytest.mark.parametrize("workers", [2, 4, 10])
def test_workers_share_no_port(workers):
    offsets = (range(NEIGHBOURS_MAX), (0, HTTP_PORT_ABOVE, DIRECT_PORT_ABOVE))
    ports = [set(map(sum, itertools.product(first_ports(n, workers), *offsets))) for n in range(workers)]
    assert all(ports) and not any(ours & theirs for ours, theirs in itertools.combinations(ports, 2))


@pytest.mark.parametrize("arguments", in_ci(1, [["offer"], ["--version"], ["get", "ключ"]]))
def test_a_forked_command_behaves_as_a_new_process(arguments, tmp_path):
    def outcome(*prefix):
        options = {"cwd": tmp_path, "env": os.environ | {"SYNOD_DIR": "elsewhere"}, "input": b"{nonsense"}
        done = subprocess.run([*prefix, *SYNOD, *arguments], capture_output=True, **options)
        return done.returncode, done.stdout, done.stderr

    assert outcome() == outcome("env")


@pytest.mark.parametrize("variables", [{}, {"PYTHONHASHSEED": "7"}])
def test_a_fork_is_a_child_and_is_not_used_with_other_settings(variables, pytestconfig):
    options = {"stdin": subprocess.PIPE, "env": os.environ | variables, "start_new_session": True}
    with subprocess.Popen([*SYNOD, "offer", "--endpoints", "127.0.0.1:1"], **options) as process:
        child = psutil.Process(process.pid)
        is_forked = any("fork_server" in word for word in child.cmdline())
        assert is_forked is not bool(variables or pytestconfig.getoption("--unforked"))
        assert (child.ppid(), os.getsid(child.pid)) == (os.getpid(), child.pid)
        process.kill()
    assert process.returncode == -signal.SIGKILL


def test_commands_look_for_a_cluster_outside_the_checkout(pytestconfig):
    assert not LOCAL_FOLDER.resolve().is_relative_to(pytestconfig.rootpath)


def test_trio_runs_a_tests_tasks_in_the_same_order_every_time(run_planted):
    source = """import trio\nasync def test_it(autojump_clock):
    async def count(name):
        for _ in range(20):
            await trio.sleep(1)
            print("ran", name)
    async with trio.open_nursery() as nursery:
        for name in "abc":
            nursery.start_soon(count, name)
"""
    first, second = (re.findall("ran .", run_planted(source, "-s").stdout) for _ in range(2))
    assert first == second and len(first) == 60
