"""``synod chaos -- COMMAND``."""

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from tests.support.waiting import until
from tests.synod.testing.test_plugin import TUTORIAL

pytestmark = pytest.mark.slow


def chaos(folder: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    return subprocess.run(
        [sys.executable, "-P", "-m", "synod", "chaos", *arguments],
        env=os.environ | {"TMPDIR": str(folder), "PATH": path},
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.mark.long
def test_the_tutorials_command_passes(tmp_path):
    [words] = re.findall(r"^\$ synod chaos (.*)", TUTORIAL.read_text(), re.MULTILINE)
    done = chaos(tmp_path, *shlex.split(words))
    assert done.returncode == 0, done.stderr


def test_a_command_gets_the_endpoints_and_hears_what_was_not_checked(tmp_path):
    done = chaos(tmp_path, "--nodes=1", "--seed=1", "sh", "-c", "echo $SYNOD_ENDPOINTS")
    assert done.returncode == 0, done.stderr
    assert re.fullmatch(r"127\.0\.0\.1:\d+\n", done.stdout)
    for text in "chaos: checked: ", "chaos: not checked: ", "faults injected: ", "PASSED, seed 1":
        assert text in done.stderr
    assert "faults injected: 0" not in done.stderr
    assert not list(tmp_path.iterdir())


def test_a_command_that_fails_leaves_a_report(tmp_path):
    done = chaos(tmp_path, "--nodes=1", "--seed=2", "--", "sh", "-c", "exit 7")
    assert done.returncode == 1
    assert "sh exited with code 7" in done.stderr and "--nodes 1 --seed 2 -- sh -c 'exit 7'" in done.stderr
    [report] = tmp_path.glob("*/report.html")
    assert str(report) in done.stderr and "1 node, seed 2," in report.read_text()


def test_what_a_command_leaves_running_is_ended(tmp_path):
    done = chaos(tmp_path, "--nodes=1", "sh", "-c", "setsid sleep 60 >/dev/null 2>&1 & echo $!")
    assert done.returncode == 0 and not psutil.pid_exists(int(done.stdout))


def test_a_command_and_its_children_end_with_a_killed_caller():
    script = "sleep 60 & echo $$ $!; wait"
    program = f"import os; from synod.testing import reaper; reaper.run(['sh', '-c', {script!r}], os.environ)"
    with subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE) as caller:
        pids = [*map(int, caller.stdout.readline().split())]
        caller.kill()
    assert len(pids) == 2
    until(lambda: not any(map(psutil.pid_exists, pids)), "they end")


def test_a_script_without_an_interpreter_is_a_usage_error(tmp_path):
    (script := tmp_path / "script").write_text("true\n")
    script.chmod(0o755)
    done = chaos(tmp_path, "--nodes=1", str(script))
    assert done.returncode == 64 and "such as #!/bin/sh" in done.stderr
    assert list(tmp_path.iterdir()) == [script]


@pytest.mark.parametrize(
    ("arguments", "error"),
    [(["no-such-program"], "not an executable program"), (["--nodes=0", "true"], "'--nodes': 0 is not in")],
)
def test_bad_input_starts_nothing(tmp_path, arguments, error):
    done = chaos(tmp_path, *arguments)
    assert done.returncode == 64 and error in done.stderr
    assert not list(tmp_path.iterdir())
