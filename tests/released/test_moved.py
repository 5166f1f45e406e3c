"""The old paths of ``journal.moved``: for programs, for their type checkers, and not for our own code."""

from __future__ import annotations

import pickle
import re
import shutil
import subprocess
import sys
import sysconfig
import venv
from importlib import import_module
from pathlib import Path

import pytest

from journal import moved
from journal.moved import NEW_PATHS
from tests.harness.sets import in_ci
from tests.released.conftest import Released
from tests.released.promises import PACKAGES, sources

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]


def python(*arguments: str, cwd: Path = ROOT) -> str:
    done = subprocess.run([sys.executable, *arguments], cwd=cwd, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_every_released_path_is_a_file_or_in_the_table(
    released: Released, second: Released, third: Released
) -> None:
    """So type checkers find it, too. Of ``cluster`` every loose module is kept, public or not."""
    paths = {path for release in (released, second, third) for path in release.promises["doors"]}
    paths |= {path for path, _ in sources(third.source()) if path.rpartition(".")[0] == "cluster"}
    paths.add("synod.admin.volume_rows")
    files = dict(sources(ROOT)).keys()
    assert paths - files - NEW_PATHS.keys() == set()
    assert files & NEW_PATHS.keys() == set()


def test_an_old_path_gives_the_module_itself() -> None:
    for old, new in NEW_PATHS.items():
        package, name = old.rsplit(".", 1)
        module = getattr(__import__(package, fromlist=[name]), name)
        assert module is import_module(old) is import_module(new)
        assert module.__name__ == module.__spec__.name == new
    with pytest.raises(ModuleNotFoundError, match=r"cluster\.nothing"):
        import_module("cluster.nothing")


def test_an_old_name_gives_the_renamed_object() -> None:
    for name, row in moved._RENAMED_NAMES.items():
        module = import_module(name)
        assert all(getattr(module, old) is getattr(module, new) for old, new in moved._pairs(row).items())
    assert python("-c", "from journal.node.turns import Turns; print(Turns.__name__)") == "NodeLoop\n"


def test_patches_and_pickles_go_by_old_paths(monkeypatch: pytest.MonkeyPatch) -> None:
    from cluster.syntax.dns_names import name_problem

    monkeypatch.setattr("cluster.dns_names.DNS_NAME_CHARS_MAX", 1)
    assert "longer than 1" in name_problem("ab")
    assert pickle.loads(b"ccluster.dns_names\nname_problem\n.") is name_problem


@pytest.mark.parametrize("package", ["api", "cluster", "journal", "synod.admin"])
def test_a_package_alone_finds_its_old_paths_and_loads_none(package: str) -> None:
    old = next(old for old in NEW_PATHS if old.startswith(package))
    loaded = python(
        "-c", f"import importlib.util, sys; assert importlib.util.find_spec({old!r}); print(*sys.modules)"
    )
    ours = {name for name in loaded.split() if name.partition(".")[0] in PACKAGES}
    assert ours == {package, package.partition(".")[0], "journal", "journal.moved"}


def test_an_old_path_runs_as_a_program() -> None:
    assert python("-W", "error", "-m", "cluster.dns_names") == ""


def imported(text: str) -> set[str]:
    """Return the paths that a text imports, also in a page's example or in a program within a string."""
    paths = set(re.findall(r"import (\w+\.\w+)", text))
    for module, names in re.findall(r"from ([\w.]+) import (\([^)]*|[\w, ]+)", text):
        paths |= {module, *(f"{module}.{name}" for name in re.findall(r"(?<!as )\b\w+", names))}
    return paths


def test_our_own_code_and_manual_use_no_old_path() -> None:
    """The import contracts would not see such an import."""
    for line in ("import cluster.sql", "from cluster import (keys,\n sql)", "from cluster.sql import x"):
        assert "cluster.sql" in imported(line)
    files = {file for folder in (*PACKAGES, "scripts", "tests") for file in (ROOT / folder).rglob("*.py")}
    files = {*files, *ROOT.glob("docs/**/*.md")} - set(Path(__file__).parent.iterdir())  # those run releases
    assert {file: old for file in files if (old := imported(file.read_text()) & NEW_PATHS.keys())} == {}


@pytest.mark.parametrize("build", in_ci(1, ["build_wheel", "build_editable"]))
def test_mypy_resolves_old_paths_in_an_installation(build: str, tmp_path: Path) -> None:
    """The build and the table are the real ones. The modules are stand-ins: mypy takes a minute on ours."""
    source, environment = tmp_path / "source", tmp_path / "environment"
    program = ["from typing import assert_type"]
    for old, new in NEW_PATHS.items():
        package, name = old.rsplit(".", 1)
        file = source / f"{new.replace('.', '/')}.py"
        file.parent.mkdir(parents=True, exist_ok=True)
        file.with_name("__init__.py").touch()
        file.write_text("class Moved: ...\n")
        top, directory = old.partition(".")[0], package.replace(".", "/")
        (source / directory).mkdir(parents=True, exist_ok=True)
        for marker in (f"{directory}/__init__.py", f"{top}/__init__.py", f"{top}/py.typed"):
            shutil.copy(ROOT / marker, source / marker)
        program += [f"import {old}, {new}", f"assert_type({old}.Moved(), {new}.Moved)"]
        alias = old.replace(".", "_")
        program += [f"from {package} import {name} as {alias}", f"assert_type({alias}.Moved(), {new}.Moved)"]
    for name in ("pyproject.toml", "setup.py", "README.md", "LICENSE", "journal/moved.py"):
        shutil.copy(ROOT / name, source / name)
    without_cython = "import sys; sys.modules['Cython'] = None"
    python("-c", f"{without_cython}; from setuptools import build_meta; build_meta.{build}('..')", cwd=source)
    venv.create(environment, symlinks=True)
    [wheel] = tmp_path.glob("*.whl")
    shutil.unpack_archive(wheel, sysconfig.get_path("purelib", "venv", {"base": str(environment)}), "zip")
    python(
        "-m",
        "mypy",
        "--strict",
        "--cache-dir=/dev/null",
        f"--python-executable={environment}/bin/python",
        "-c",
        "\n".join(program),
        cwd=tmp_path,
    )
