"""Fetch a Python outside ``/opt``, and wheels for it: ``python -m tests.hosts.pythons``.

``test_installations.py`` then needs no network. All is kept in ``build/hosts``.
"""

from __future__ import annotations

import shutil
import tomllib

from tests.hosts.debian.images import CACHE, ROOT, digest_of, keep, run

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
VERSION = PROJECT["requires-python"].removeprefix(">=")
NAME = f"python{VERSION}"
LOCK = ROOT / "requirements-dev.lock"
INTERPRETER, WHEELS = CACHE / f"conda-{NAME}/bin/python", CACHE / NAME / "wheels"
BUILDER = CACHE / NAME / "venv/bin/python"
"""The Python of a virtual environment that has what ``make dist`` needs."""


def prepare() -> None:
    shutil.rmtree(CACHE / NAME, ignore_errors=True)
    prefix = INTERPRETER.parents[1]
    flags = (f"CPATH={prefix}/include", f"LIBRARY_PATH={prefix}/lib", "CFLAGS=-O0", "CXXFLAGS=-O0")
    # A plyvel from pip's cache may be linked with the LevelDB of another directory.
    options = ("--no-cache-dir", "--require-hashes", "--wheel-dir", WHEELS)
    run("env", *flags, INTERPRETER, "-m", "pip", "wheel", *options, "-r", LOCK)
    run(INTERPRETER, "-m", "venv", BUILDER.parents[1])
    packages = (*PROJECT["dependencies"], "cython", "packaging", "setuptools")
    run(BUILDER, "-m", "pip", "install", "-U", "--no-index", "-f", WHEELS, *packages)


def main() -> None:
    CACHE.mkdir(parents=True, exist_ok=True)
    run("sh", "scripts/setup-conformance", CACHE / "conda", NAME)
    keep(NAME, digest_of([LOCK, ROOT / f"tests/conformance/{NAME}.conda.txt"], str(CACHE)), prepare)


if __name__ == "__main__":
    main()
