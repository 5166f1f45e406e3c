"""The pytest plugin of ``make conformance``: prints a row for each client that tests are marked with.

A client is named like its package: at conda-forge (``conda.txt``), at npm, at PyPI or in Debian.
With ``--client-table PAGE``, a run that reaches every test also writes the table at the end of that page.
"""

import json
import string
import subprocess
import sys
from collections import defaultdict
from importlib import metadata
from pathlib import Path

import pytest

CONDA = Path(sys.prefix) / "conformance"
"""Where ``scripts/setup-conformance`` installs. Some clients have an environment of their own beside it."""
AIRFLOW = Path(sys.prefix) / "conformance-airflow"
NODE_MODULES = Path(__file__).parents[1] / "api" / "node" / "node_modules"
OF_WEB = ("fastapi", "gunicorn")
"""They share an environment. Others have them too, in other versions."""
OF_DEBIAN = ("etcd-client", "patroni")
HEAD = "| client | version | result | tests |\n|---|---|---|---|\n"

_clients: dict[str, str] = {}
"""By the id of a test."""
_passed: dict[str, bool] = {}


def program(name: str, environment: str = "") -> Path:
    path = Path(f"{CONDA}-{environment}" if environment else CONDA) / "bin" / name
    assert path.exists(), f"{name} is not installed: run `make conformance`"
    return path


def version_of(name: str) -> str:
    if name in OF_DEBIAN:
        asked = ["dpkg-query", "--show", "--showformat=${source:Upstream-Version}", name]
        return subprocess.run(asked, capture_output=True, text=True, check=False).stdout or "not installed"
    own = Path(f"{CONDA}-{'web' if name in OF_WEB else name}")
    installed = own if own.exists() else CONDA
    package = name.rstrip(string.digits) if own.exists() else name  # traefik2, patroni4
    for file in (*installed.glob(f"conda-meta/{package}-[0-9]*.json"), NODE_MODULES / name / "package.json"):
        if file.exists():
            return json.loads(file.read_text())["version"]
    path = [
        *sys.path,
        *(
            str(it)
            for each in (own, *sorted(CONDA.parent.glob(f"{CONDA.name}-*")))
            for it in each.glob("lib/*/site-packages")
        ),
    ]
    return next((found.version for found in metadata.distributions(name=package, path=path)), "not installed")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--client-table", type=Path, help="the page whose table of clients a whole run writes")


def pytest_collection_finish(session: pytest.Session) -> None:
    for item in session.items:
        _clients.update((item.nodeid, mark.args[0]) for mark in item.iter_markers("client"))


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    if report.when == "call" or not report.passed:
        _passed[report.nodeid] = _passed.get(report.nodeid, True) and report.passed


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    tests_of, rows = defaultdict(list), []
    for test, client in _clients.items():
        tests_of[client].append(test)
    terminalreporter.write_line(f"\n{'client':<36}{'version':<14}result")
    for client, tests in sorted(tests_of.items()):
        passed, version = [_passed.get(test, False) for test in tests], version_of(client)
        result = f"{'ok' if all(passed) else 'FAILED'}, {sum(passed)} of {len(passed)}"
        terminalreporter.write_line(f"{client:<36}{version:<14}{result}")
        files = sorted({Path(test.partition("::")[0]) for test in tests})
        links = ", ".join(f"[{file.name}](../../{file})" for file in files)
        rows.append(f"| `{client}` | {version} | {result} | {links} |\n")
    page = config.getoption("--client-table")
    if page and rows and _clients.keys() <= _passed.keys():
        page.write_text(page.read_text().partition(HEAD)[0] + HEAD + "".join(rows))
        terminalreporter.write_line(f"wrote {page}")
