"""Build the file that installs Synod on a machine: ``python scripts/dist.py DIRECTORY``.

It is ``scripts/install`` followed by an archive of Synod and of the packages in ``requirements.lock``. Those
are taken from this environment, where ``make setup`` has checked their hashes: neither step needs a network.
"""

from __future__ import annotations

import compileall
import hashlib
import platform
import re
import shutil
import sys
import tarfile
import tempfile
import tomllib
from collections.abc import Iterator
from importlib import metadata
from pathlib import Path

from packaging.requirements import Requirement

ROOT = Path(__file__).resolve().parents[1]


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


def own_files(packages: list[str]) -> Iterator[tuple[Path, str]]:
    for package in packages:
        compileall.compile_dir(ROOT / package, quiet=1)
        for path in sorted((ROOT / package).rglob("*")):
            if path.is_file():
                yield path, str(path.relative_to(ROOT))
    yield ROOT / "LICENSE", "synod/LICENSE"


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
    with tempfile.TemporaryFile() as packed:
        with tarfile.open(fileobj=packed, mode="w:gz", compresslevel=3, dereference=True) as archive:
            for path, name in (*locked_files(), *own_files(packages)):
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
