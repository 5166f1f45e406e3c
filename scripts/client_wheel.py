"""Build ``synod-client``, a pure-Python wheel of the client: ``python -m scripts.client_wheel DIRECTORY``.

It holds the package ``journal``, and requires only what the clients and the recipes import. The version and
the bounds are those of ``pyproject.toml``.
"""

import shutil
import sys
import tempfile
import tomllib
from pathlib import Path
from typing import Any

from packaging.requirements import Requirement

from scripts.dist import run_backend

ROOT = Path(__file__).resolve().parents[1]
REQUIRED = "cryptography hpack msgpack outcome protobuf sniffio sortedcontainers structlog trio"
CONFLICT_CHECK = """

def _refuse_beside_synod() -> None:
    from pathlib import Path

    if any(Path(__file__).parents[1].glob("synod-*.dist-info")):
        raise ImportError(
            "synod-client has replaced the package journal of synod, which includes the client."
            " Uninstall both, and install one of them"
        )


_refuse_beside_synod()
"""
"""The end of the wheel's ``journal/__init__.py``. A wheel cannot declare a conflict, and Synod must not run
on the journal of another release. If ``synod`` is installed last, it replaces every file, and all works."""


def setup_arguments() -> dict[str, Any]:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    requirements = {Requirement(line).name: line for line in project["dependencies"]}
    return {
        "name": "synod-client",
        "version": project["version"],
        "description": "The Python client of Synod's transaction journal",
        "license_expression": project["license"],
        "python_requires": project["requires-python"],
        "classifiers": project["classifiers"],
        "install_requires": [requirements[name] for name in REQUIRED.split()],
        "extras_require": {"grpcio": [requirements["grpcio"]]},
        "packages": [".".join(path.parent.relative_to(ROOT).parts) for path in _package_files()],
        "package_data": {"": ["py.typed", "*.pyi"]},
    }


def _package_files() -> list[Path]:
    return sorted((ROOT / "journal").rglob("__init__.py"))


def build(directory: Path) -> Path:
    """Build the wheel in ``directory``, and return its path."""
    with tempfile.TemporaryDirectory() as work:
        ignored = shutil.ignore_patterns("__pycache__", "*.so")
        shutil.copytree(ROOT / "journal", Path(work, "journal"), ignore=ignored)
        shutil.copy(ROOT / "LICENSE", work)
        with Path(work, "journal/__init__.py").open("a") as file:
            file.write(CONFLICT_CHECK)
        Path(work, "setup.py").write_text(f"import setuptools\nsetuptools.setup(**{setup_arguments()!r})\n")
        return run_backend(Path(work), directory)


if __name__ == "__main__":
    print(build(Path(sys.argv[1])))
