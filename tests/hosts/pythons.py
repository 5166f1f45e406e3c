"""Fetch a Python outside ``/opt``, and wheels for it: ``python -m tests.hosts.pythons``.

``test_installations.py`` then needs no network. All is kept in ``build/hosts``.
"""

import shutil
import tomllib

from packaging.requirements import Requirement

from tests.hosts.debian.images import CACHE, ROOT, digest_of, keep, run, stamp_of

CONFIG = tomllib.loads((ROOT / "pyproject.toml").read_text())
PROJECT = CONFIG["project"]
VERSION = PROJECT["requires-python"].removeprefix(">=")
NAME = f"python{VERSION}"
LOCK = ROOT / "requirements-dev.lock"
INTERPRETER, WHEELS = CACHE / f"conda-{NAME}/bin/python", CACHE / NAME / "wheels"
BUILDER = CACHE / NAME / "venv/bin/python"
"""The Python of a virtual environment that has what ``make dist`` needs."""
LOWEST_WHEELS = CACHE / f"lowest-{NAME}"
"""Each requirement at its lower bound, and the newest release of what those require in turn."""


def lowest(requirements: list[str]) -> list[str]:
    """Return the requirements that apply to this machine, each pinned to its lower bound."""
    return [
        f"{requirement.name}=={specifier.version}"
        for requirement in map(Requirement, requirements)
        if requirement.marker is None or requirement.marker.evaluate()
        for specifier in requirement.specifier
        if specifier.operator == ">="
    ]


LOWEST_TO_RUN = lowest([*PROJECT["dependencies"], *PROJECT["optional-dependencies"]["testing"]])
LOWEST = [*LOWEST_TO_RUN, *lowest(CONFIG["build-system"]["requires"])]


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


def fetch_lowest() -> None:
    """Download wheels only, so that no lower bound needs a compiler. ``prepare`` has built that of plyvel."""
    shutil.rmtree(LOWEST_WHEELS, ignore_errors=True)
    options = ("--only-binary", ":all:", "--find-links", WHEELS, "--dest", LOWEST_WHEELS)
    run(INTERPRETER, "-m", "pip", "download", *options, *LOWEST)


def main() -> None:
    CACHE.mkdir(parents=True, exist_ok=True)
    run("sh", "scripts/setup-conformance", CACHE / "conda", NAME)
    keep(NAME, digest_of([LOCK, ROOT / f"tests/conformance/{NAME}.conda.txt"], str(CACHE)), prepare)
    keep(LOWEST_WHEELS.name, digest_of([], stamp_of(NAME), *LOWEST), fetch_lowest)


if __name__ == "__main__":
    main()
