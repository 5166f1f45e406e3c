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
def setup_without_wheel(tmp_path):
    """Run setup on a processor that plyvel has no wheel for, with few programs and a pip that fails."""

    def run(*programs, python=sys.executable, **scripts):
        subprocess.run([python, "-m", "venv", "--without-pip", tmp_path / "venv"], check=True)
        [packages] = tmp_path.glob("venv/lib/*/site-packages")
        (packages / "arm.pth").write_text("import platform; platform.machine = lambda: 'aarch64'\n")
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


def test_where_nothing_helps_it_stops_at_once_with_that_systems_command(setup_without_wheel):
    [line] = setup_without_wheel(dnf="exit 1").splitlines()
    assert line.endswith("As root: dnf install gcc-c++ python3-devel leveldb-devel")


def test_with_a_compiler_and_headers_pip_builds_plyvel(setup_without_wheel):
    assert "pip was run" in setup_without_wheel(cxx="cat")


@pytest.mark.system
def test_the_distributions_plyvel_runs_on_the_libraries_unpacked_with_it(setup_without_wheel, tmp_path):
    """Tests have no network, so a download packs the installed files again."""
    download = """PATH=/usr/bin; [ "$1" = download ] || exit 0; shift
        for name; do
            [ "$name" != -qq ] || break
            mkdir -p "$name/DEBIAN" && dpkg -s "$name" | grep -v ^Status: >"$name/DEBIAN/control"
            dpkg -L "$name" | grep -v ^/usr/share/ | tar -c --no-recursion -T - | tar -x -C "$name"
            dpkg-deb -Znone --build "$name"
        done"""
    programs = ("apt-cache", "dpkg", "dpkg-deb", "tar", "id", "grep", "mkdir", "cp", "mv")
    assert "pip was run" in setup_without_wheel(*programs, python="/usr/bin/python3", **{"apt-get": download})
    program = "import plyvel; plyvel.DB('db', create_if_missing=True); print(open('/proc/self/maps').read())"
    mapped = subprocess.check_output([tmp_path / "venv/bin/python", "-c", program], cwd=tmp_path, text=True)
    libraries = {path for path in mapped.split() if "libleveldb" in path or "libsnappy" in path}
    assert len(libraries) == 2 and all(path.startswith(str(tmp_path)) for path in libraries)
