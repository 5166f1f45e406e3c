"""Build Synod's wheel, and the file that installs it on a machine: ``python scripts/dist.py DIRECTORY``.

It is ``scripts/install`` and an archive of the wheel's files and the packages in ``requirements.lock``. Those
are taken from this environment, where ``make setup`` has checked their hashes: neither step needs a network.
A package that was compiled here, such as plyvel, takes along the libraries that it was linked with.
"""

import compileall
import hashlib
import os
import platform
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
import tomllib
from collections.abc import Iterator, Mapping
from importlib import metadata
from pathlib import Path

from packaging.requirements import Requirement

ROOT = Path(__file__).resolve().parents[1]
LIBRARIES = "synod.libs"
"""The directory in ``site-packages`` for those that are taken along."""
EVERYWHERE = re.compile(r"(.*/)?(ld-linux|lib(c|m|dl|rt|pthread|util|resolv|gcc_s|stdc\+\+|z|python3))[-.].*")
"""Libraries that any machine with this Python has. They must be the machine's own."""


def locked_files() -> Iterator[tuple[Path, str]]:
    """Yield each file of the locked packages, with its place in ``site-packages``."""
    for line in re.findall(r"^\w[^\\\n]*", (ROOT / "requirements.lock").read_text(), re.MULTILINE):
        wanted = Requirement(line)
        if wanted.marker is not None and not wanted.marker.evaluate():
            continue
        found = metadata.distribution(wanted.name)
        if found.version not in wanted.specifier:
            sys.exit(f"dist: {found.name} is {found.version} here, but {wanted} is locked: make clean setup")
        for file in found.files or ():
            if file.parts[0] != ".." and (path := Path(str(file.locate()))).exists():  # not their commands
                yield path, str(file)


def build_wheel(packages: list[str], folder: Path, work: Path) -> Path:
    """Build from a copy of the source: setuptools would pack what an earlier build left in ``build/``."""
    for name in (*packages, "docs", "protos"):
        shutil.copytree(ROOT / name, work / name, ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("pyproject.toml", "setup.py", "README.md", "CHANGELOG.md", "LICENSE"):
        shutil.copy(ROOT / name, work)
    return run_backend(work, folder)


def run_backend(work: Path, folder: Path) -> Path:
    """Build the project in ``work`` as a wheel in ``folder``, and return its path."""
    script = "import sys, setuptools.build_meta as it; print(it.build_wheel(sys.argv[1]))"
    command = [sys.executable, "-c", script, str(folder.absolute())]
    done = subprocess.run(command, cwd=work, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(f"dist: the wheel could not be built:\n{done.stderr}")
    return folder / done.stdout.splitlines()[-1]


def wheel_files(wheel: Path, work: Path) -> Iterator[tuple[Path, str]]:
    """Yield the wheel's files and their bytecode, as ``locked_files`` does."""
    shutil.unpack_archive(wheel, work, "zip")
    if not compileall.compile_dir(work, quiet=1, workers=0):
        sys.exit("dist: the source does not compile (see above)")
    for path in sorted(work.rglob("*")):
        if path.is_file():
            yield path, str(path.relative_to(work))


def linked_with(module: Path) -> dict[str, Path]:
    """Return the libraries that a compiled module loads, directly or not, and that a machine may lack."""
    listed = subprocess.run(["ldd", module], capture_output=True, text=True, check=False).stdout
    libraries = {}
    for name, place in re.findall(r"^\s*(\S+) => (.*?)(?: \(0x\w+\))?$", listed, re.MULTILINE):
        if EVERYWHERE.fullmatch(name):
            continue
        if place == "not found":
            sys.exit(f"dist: {module} needs {name}, which is not installed here: make clean setup")
        libraries[name] = Path(place).resolve()
    return libraries


def with_libraries(files: Mapping[str, Path], work: Path) -> dict[str, Path]:
    """Return ``files``, by their places in ``site-packages``, and the other libraries that they need."""
    packed = {path.resolve() for place, path in files.items() if ".so" in place}
    linked: dict[str, Path] = {}
    for place, path in files.items():
        needed = linked_with(path) if place.endswith(".so") else {}
        if outside := {f"{LIBRARIES}/{name}": file for name, file in needed.items() if file not in packed}:
            linked |= {place: path, **outside}
    if linked and not shutil.which("patchelf"):
        names = ", ".join(Path(place).name for place in linked if place.startswith(LIBRARIES))
        sys.exit(f"dist: install patchelf, which it takes to pack {names} (Debian: apt-get install patchelf)")
    for place, path in linked.items():
        copy = work / place
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(path, copy)
        search = f"$ORIGIN/{os.path.relpath(work / LIBRARIES, copy.parent)}"
        subprocess.run(["patchelf", "--set-rpath", search, copy], check=True)
    return {**files, **{place: work / place for place in linked}}


def as_roots(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""
    member.mode, member.mtime = 0o755 if member.mode & 0o100 else 0o644, int(member.mtime)
    return member


def build(folder: Path) -> Path:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    packages = [name.rstrip("*") for name in project["tool"]["setuptools"]["packages"]["find"]["include"]]
    facts = {
        "version": project["project"]["version"],
        "processor": platform.machine(),
        "python": f"{sys.version_info.major}.{sys.version_info.minor}",
    }
    folder.mkdir(parents=True, exist_ok=True)
    made = folder / "synod-{version}-{processor}-python{python}.run".format(**facts)
    with tempfile.TemporaryFile() as packed, tempfile.TemporaryDirectory() as work:
        wheel = build_wheel(packages, folder, Path(work, "source"))
        files = {name: path for path, name in (*locked_files(), *wheel_files(wheel, Path(work, "unpacked")))}
        with tarfile.open(fileobj=packed, mode="w:gz", compresslevel=3, dereference=True) as archive:
            for name, path in with_libraries(files, Path(work, "linked")).items():
                archive.add(path, name, filter=as_roots)
        packed.seek(0)
        facts["sha256"] = hashlib.file_digest(packed, "sha256").hexdigest()
        script = (ROOT / "scripts" / "install").read_text()
        facts["first_line"] = str(script.count("\n") + 1)
        packed.seek(0)
        with made.open("wb") as file:
            file.write(re.sub(r"@(\w+)@", lambda found: facts[found[1]], script).encode())
            shutil.copyfileobj(packed, file)
    return made


if __name__ == "__main__":
    print(build(Path(sys.argv[1])))
