"""What ``scripts/setup`` decides before it installs anything."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]


@pytest.mark.parametrize(("target", "parts"), [("up", ["runtime"]), ("test", ["runtime", "tools"])])
def test_only_targets_that_need_the_tools_install_them(tmp_path, target, parts):
    command = ["make", "--dry-run", target, f"VENV={tmp_path}"]
    lines = subprocess.check_output(
        command, cwd=ROOT, env={"PATH": os.environ["PATH"]}, text=True
    ).splitlines()
    assert [line.split()[-1] for line in lines if "scripts/setup" in line] == parts


@pytest.fixture
def run_setup(tmp_path):
    """Run setup without plyvel, with few programs and a pip that fails."""

    def run(*programs, **scripts):
        subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / "venv"], check=True)
        [packages] = tmp_path.glob("venv/lib/*/site-packages")
        (packages / "pip.py").write_text("if __name__ == '__main__': raise SystemExit('pip was run')\n")
        for name in ("dirname", "mktemp", "rm", "uname", "cat", "awk", *programs):
            (tmp_path / name).symlink_to(shutil.which(name))
        for name, script in scripts.items():
            (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
            (tmp_path / name).chmod(0o755)
        command = ["/bin/sh", ROOT / "scripts/setup", tmp_path / "venv", "runtime"]
        done = subprocess.run(
            command, env={"PATH": str(tmp_path), "CXX": "cxx"}, capture_output=True, text=True
        )
        assert done.returncode == 1
        return done.stderr

    return run


def test_where_nothing_helps_it_stops_at_once_with_that_systems_command(run_setup):
    [line] = run_setup(dnf="exit 1").splitlines()
    assert line.endswith("As root: dnf install gcc-c++ python3-devel leveldb-devel")


def test_with_a_compiler_and_headers_pip_builds_plyvel(run_setup):
    assert "pip was run" in run_setup(cxx="cat")


@pytest.mark.parametrize(
    ("environment", "error"),
    [({}, "no Python >= 3.15 found"), ({"PYTHON": "python3"}, "is not a working Python >= 3.15")],
)
def test_an_older_python_is_refused_and_its_environment_is_kept(tmp_path, environment, error):
    (tmp_path / "sitecustomize.py").write_text("import sys; sys.version_info = (3, 14, 0)\n")
    (tmp_path / "python3").symlink_to(sys.executable)
    (tmp_path / "venv").mkdir()
    for name in ("dirname", "mktemp", "rm", "uname"):
        (tmp_path / name).symlink_to(shutil.which(name))
    environment = environment | {"PATH": str(tmp_path), "PYTHONPATH": str(tmp_path)}
    command = ["/bin/sh", ROOT / "scripts/setup", tmp_path / "venv"]
    done = subprocess.run(command, env=environment, capture_output=True, text=True)
    assert done.returncode == 1 and error in done.stderr and (tmp_path / "venv").exists()
