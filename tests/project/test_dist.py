"""What `make dist` packs runs on a machine that lacks the libraries of the one that built it."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from scripts import dist

pytestmark = pytest.mark.system


def compiled(path: Path, source: str, *libraries: Path) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    options = [
        "-shared",
        "-fPIC",
        f"-Wl,-soname,{path.name}",
        *(f"-Wl,-rpath,{each.parent}" for each in libraries),
    ]
    subprocess.run(
        ["gcc", *options, "-o", path, *("-xc", "-", "-xnone"), *libraries],
        input=source,
        text=True,
        check=True,
    )
    return path


@pytest.fixture
def module(tmp_path: Path) -> Path:
    """A module that is linked as plyvel is with LevelDB, and that with Snappy."""
    inner = compiled(
        tmp_path / "builder/libinner.so.1", "int getpid(); int inner() { return getpid() ? 7 : 0; }"
    )
    outer = compiled(
        tmp_path / "builder/libouter.so.1d", "int inner(); int outer() { return inner(); }", inner
    )
    return compiled(tmp_path / "venv/store/_store.so", "int outer(); int answer() { return outer(); }", outer)


def test_a_module_takes_along_its_libraries_and_theirs(module: Path, tmp_path: Path) -> None:
    files = dist.with_libraries({"store/_store.so": module}, tmp_path / "work")
    assert set(files) == {"store/_store.so", "synod.libs/libouter.so.1d", "synod.libs/libinner.so.1"}
    for place, path in files.items():
        (tmp_path / "machine" / place).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, tmp_path / "machine" / place)
    for folder in ("builder", "venv", "work"):
        shutil.rmtree(tmp_path / folder)
    load = "import ctypes, sys; sys.exit(ctypes.CDLL('store/_store.so').answer())"
    assert subprocess.run([sys.executable, "-c", load], cwd=tmp_path / "machine").returncode == 7


def test_a_wheel_that_has_its_libraries_is_packed_as_it_is(module: Path, tmp_path: Path) -> None:
    files = {"store/_store.so": module} | {
        f"store.libs/{path.name}": path for path in tmp_path.glob("builder/*")
    }
    assert dist.with_libraries(files, tmp_path / "work") == files


def test_what_the_builder_lacks_is_named(module: Path, tmp_path: Path) -> None:
    (tmp_path / "tools").mkdir()
    (tmp_path / "tools/ldd").symlink_to(shutil.which("ldd"))
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", str(tmp_path / "tools"))
        with pytest.raises(SystemExit, match=r"install patchelf.*libouter\.so\.1d"):
            dist.with_libraries({"store/_store.so": module}, tmp_path / "work")
    (tmp_path / "builder/libinner.so.1").unlink()
    with pytest.raises(SystemExit, match=r"_store\.so needs libinner\.so\.1"):
        dist.with_libraries({"store/_store.so": module}, tmp_path / "work")
