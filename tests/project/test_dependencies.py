"""What the project imports is what it declares, and the lock files pin all of that."""

import ast
import re
import sys
import tomllib
from importlib import metadata
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from scripts.circles import PACKAGES

ROOT = Path(__file__).resolve().parents[2]
CONFIG = tomllib.loads((ROOT / "pyproject.toml").read_text())
RUNTIME, TESTING = CONFIG["project"]["dependencies"], CONFIG["project"]["optional-dependencies"]["testing"]
DEV, DOCS = CONFIG["dependency-groups"]["dev"], CONFIG["dependency-groups"]["docs"]
BUILD = CONFIG["build-system"]["requires"]
SHIPPED = [
    pattern.removesuffix("*") for pattern in CONFIG["tool"]["setuptools"]["packages"]["find"]["include"]
]


def names(requirements: list[str]) -> set[str]:
    return {canonicalize_name(Requirement(line).name) for line in requirements}


def pinned(lock: str) -> dict[str, str]:
    return dict(re.findall(r"^([a-z0-9._-]+)==(\S+) \\$", (ROOT / lock).read_text(), re.MULTILINE))


def imported_by(*directories: str) -> set[str]:
    """Return the third-party distributions that are imported; for one that is not installed, its module."""
    modules = set()
    for file in (file for directory in directories for file in (ROOT / directory).rglob("*.py")):
        for node in ast.walk(ast.parse(file.read_text())):
            match node:
                case ast.Import():
                    modules.update(alias.name.partition(".")[0] for alias in node.names)
                case ast.ImportFrom(level=0):
                    modules.add(node.module.partition(".")[0])
    distributions = metadata.packages_distributions()
    third_party = modules - sys.stdlib_module_names - {*PACKAGES, "scripts", "tests"}
    return {canonicalize_name(distributions.get(module, [module])[0]) for module in third_party}


@pytest.mark.slow
def test_the_wheel_declares_what_it_imports_and_nothing_else() -> None:
    imported, declared = imported_by(*SHIPPED), names(RUNTIME + TESTING)
    # Cython is needed only to compile, and the FUSE server runs on the system's Python.
    assert imported - declared == {"cython", "pyfuse3"}
    assert declared - imported == {"tzdata", "pytest-trio"}  # zoneinfo and pytest load them


@pytest.mark.slow
def test_tests_and_scripts_import_no_package_that_only_another_one_brings() -> None:
    installed = pinned("requirements-dev.lock").keys()
    assert imported_by("tests", "scripts") & installed <= names(RUNTIME + DEV)


@pytest.mark.parametrize("line", sorted({*RUNTIME, *TESTING, *BUILD, *DEV, *DOCS}))
def test_each_requirement_has_a_lower_bound_and_is_locked_within_its_bounds(line: str) -> None:
    requirement = Requirement(line)
    assert ">=" in {specifier.operator for specifier in requirement.specifier}
    lock = (
        "requirements.lock" if line in RUNTIME else f"requirements-{'docs' if line in DOCS else 'dev'}.lock"
    )
    assert pinned(lock)[requirement.name] in requirement.specifier


def test_the_tests_run_on_the_versions_that_are_shipped() -> None:
    assert pinned("requirements.lock").items() <= pinned("requirements-dev.lock").items()


@pytest.mark.parametrize("name", ["requirements.lock", "requirements-dev.lock", "requirements-docs.lock"])
def test_locks_hold_pinned_versions_and_hashes_and_nothing_else(name: str) -> None:
    lines = (ROOT / name).read_text().splitlines()
    requirement = re.compile(r"^[a-z0-9][a-z0-9._-]*==[0-9][A-Za-z0-9.+!]* \\$")
    digest = re.compile(r"^    --hash=sha256:[0-9a-f]{64}( \\)?$")
    wrong = [line for line in lines if not requirement.match(line) and not digest.match(line)]
    assert wrong == []


@pytest.mark.parametrize("directory", ["scripts/examples/node", "tests/api/node", "tests/api/console/node"])
def test_npm_locks_name_no_registry(directory: str) -> None:
    assert '"resolved"' not in (ROOT / directory / "package-lock.json").read_text()
