"""Fetch the oldest and the newest supported Python, with wheels for each: ``python -m tests.hosts.pythons``.

``test_installations.py`` then needs no network. All is kept in ``build/hosts``.
"""

from __future__ import annotations

import re
import shutil
import tomllib
from functools import partial
from pathlib import Path

from tests.hosts.debian.images import CACHE, ROOT, digest_of, keep, run

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
OLDEST, *_, NEWEST = re.findall(r"Python :: (3\.\d+)", "\n".join(PROJECT["classifiers"]))
LOCK = ROOT / "requirements-dev.lock"


def interpreter(version: str) -> Path:
    return CACHE / f"conda-python{version}/bin/python"


def wheels(version: str) -> Path:
    return CACHE / f"python{version}/wheels"


def builder(version: str) -> Path:
    """Return the Python of a virtual environment that has what ``make dist`` needs."""
    return CACHE / f"python{version}/venv/bin/python"


def prepare(version: str) -> None:
    shutil.rmtree(wheels(version).parent, ignore_errors=True)
    python = interpreter(version)
    leveldb = (f"CPATH={python.parents[1]}/include", f"LIBRARY_PATH={python.parents[1]}/lib")
    # A plyvel from pip's cache may be linked with the LevelDB of another directory.
    options = ("--no-cache-dir", "--require-hashes", "--wheel-dir", wheels(version))
    run("env", *leveldb, "CFLAGS=-O0", "CXXFLAGS=-O0", python, "-m", "pip", "wheel", *options, "-r", LOCK)
    run(python, "-m", "venv", builder(version).parents[1])
    packages = (*PROJECT["dependencies"], "cython", "packaging", "setuptools")
    run(builder(version), "-m", "pip", "install", "-U", "--no-index", "-f", wheels(version), *packages)


def main() -> None:
    CACHE.mkdir(parents=True, exist_ok=True)
    for version in (NEWEST, OLDEST):
        name = f"python{version}"
        run("sh", "scripts/setup-conformance", CACHE / "conda", name)
        digest = digest_of([LOCK, ROOT / f"tests/conformance/{name}.conda.txt"], str(CACHE))
        keep(name, digest, partial(prepare, version))


if __name__ == "__main__":
    main()
