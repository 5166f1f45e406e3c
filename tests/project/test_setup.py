"""What ``scripts/setup`` installs, and how, with stand-ins for pip, the compiler and the package managers."""

import os
import re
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


PIP = """
import os, sys
if __name__ == "__main__" and "plyvel==" in open(sys.argv[sys.argv.index("-r") + 1]).read():
    sys.exit(f"pip {sys.argv[1:]} CPATH={os.getenv('CPATH')} LDFLAGS={os.getenv('LDFLAGS')}")
"""
"""Ends the set-up at plyvel, and reports how that would be compiled."""
COMPILER = 'read -r _ header; [ -e "$HOME/installed" ] || [ "$header" = "<string>" -a -e "$HOME/compiler" ]'
INSTALLER = 'echo "${0##*/} $*" >&2; [ "$1" != install ] || touch "$HOME/installed"'
APT = {
    "apt-get": f'{INSTALLER}; case "$*" in download*) touch a.deb; esac',
    "apt-cache": r"printf 'libleveldb-dev\n  Depends: libc6\nlibleveldb1d\nlibc6\nlibsnappy1v5\n'",
    "dpkg-deb": "mkdir -p usr/include/leveldb usr/lib/cpu; touch usr/lib/cpu/libleveldb.so",
}


@pytest.fixture
def run_setup(tmp_path):
    """Run setup as ``user`` on a machine that ``has`` a compiler, all that is needed, or nothing."""

    def run(*, user=1000, has="", **scripts):
        subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / "venv"], check=True)
        [packages] = tmp_path.glob("venv/lib/*/site-packages")
        (packages / "pip.py").write_text(PIP)
        (tmp_path / has).touch()
        for name in ("dirname", "mktemp", "rm", "uname", "cat", "awk", "grep", "mkdir", "mv", "touch"):
            (tmp_path / name).symlink_to(shutil.which(name))
        for name, script in {"id": f"echo {user}", "cxx": COMPILER, **scripts}.items():
            (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
            (tmp_path / name).chmod(0o755)
        command = ["/bin/sh", ROOT / "scripts/setup", tmp_path / "venv", "runtime"]
        environment = {"PATH": str(tmp_path), "HOME": str(tmp_path), "CXX": "cxx"}
        done = subprocess.run(command, env=environment, capture_output=True, text=True)
        assert done.returncode == 1
        return done.stderr

    return run


def test_user_without_a_compiler_gets_the_command_for_root_at_once(run_setup):
    [line] = run_setup(**APT).splitlines()
    assert line.endswith(
        "C++ compiler. As root: apt-get install -y --no-install-recommends g++ libleveldb-dev"
    )


def test_user_without_apt_gets_the_command_that_installs_leveldb(run_setup):
    [line] = run_setup(has="compiler", dnf=INSTALLER).splitlines()
    assert line.endswith("LevelDB's headers. As root: dnf install -y gcc-c++ python3-devel leveldb-devel")


@pytest.mark.parametrize(("manager", "compiler"), [("apt-get", "g++"), ("dnf", "gcc-c++")])
def test_root_gets_the_compiler_and_leveldb_installed(run_setup, manager, compiler):
    output = run_setup(user=0, **{manager: INSTALLER})
    assert re.search(rf"^{manager} install .*{re.escape(compiler)} .*leveldb-dev", output, re.MULTILINE)
    assert "CPATH=None" in output


@pytest.mark.parametrize("user", [0, 1000])
def test_with_a_compiler_and_headers_plyvel_is_compiled_without_apt_or_pips_cache(run_setup, user):
    output = run_setup(user=user, has="installed", **APT)
    assert "apt-get" not in output and "CPATH=None" in output and "--no-cache-dir" in output


def test_user_gets_leveldb_unpacked_and_linked_by_a_relative_path(run_setup, tmp_path):
    output, leveldb = run_setup(has="compiler", **APT), tmp_path / "venv/leveldb"
    assert re.search(r"download libleveldb-dev libleveldb1d libsnappy1v5 -.*Dir::State::Lists=", output)
    assert f"CPATH={leveldb}/include " in output and "apt-get install" not in output
    [packages] = tmp_path.glob("venv/lib/*/site-packages")
    [search_path] = re.findall(r"--disable-new-dtags,-rpath,\$ORIGIN/(\S+)", output)
    assert (packages / "plyvel" / search_path).resolve().joinpath("libleveldb.so").exists()


def test_failed_download_ends_the_setup_before_plyvel(run_setup):
    output = run_setup(has="compiler", **APT | {"apt-get": "exit 100"})
    assert "LevelDB could not be downloaded" in output.splitlines()[-1] and "CPATH" not in output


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
