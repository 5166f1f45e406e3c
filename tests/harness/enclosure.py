"""Runs the tests of a directory named ``enclosed`` in namespaces where they may change a machine's network.

They are collected and selected like any others. At a file's first test, a second pytest runs all its selected
tests in new namespaces. Each test then shows the reports of that run: outcome, output and time.
"""

import json
import os
import subprocess
import sys
import tempfile
from functools import partial
from pathlib import Path

import pytest

from synod.chaos.network import enclosed

REPORTS = pytest.StashKey[dict]()
"""Of a file: the reports from inside, by test and phase."""


def pytest_addoption(parser):
    parser.addoption("--enclosed", type=Path, metavar="FILE", help="Inside an enclosure: report to FILE.")


def _is_proxy(item):
    return item.path.parent.name == "enclosed" and not item.config.getoption("--enclosed")


def pytest_itemcollected(item):
    if _is_proxy(item):
        item.add_marker(pytest.mark.system)
        item.add_marker(pytest.mark.timeout(1800), append=False)  # each test inside has its own limit
        item.setup = partial(_run_file_once, item)  # no fixture runs out here
        item.runtest = partial(_require_report, item, "call")


def _require_report(item, phase):
    assert (item.nodeid, phase) in item.parent.stash[REPORTS], "the enclosure ended before this test did"


def _run_file_once(item):
    if REPORTS not in item.parent.stash:
        reports = item.parent.stash[REPORTS] = {}
        config = item.config
        tests = [other.nodeid for other in item.session.items if other.parent is item.parent]
        with tempfile.TemporaryDirectory(prefix="synod-enclosed-", ignore_cleanup_errors=True) as scratch:
            file = Path(scratch, "reports.jsonl")
            file.touch()
            options = ("-q", "-p", "no:cacheprovider", f"--basetemp={scratch}/tmp", f"--enclosed={file}")
            done = subprocess.run(
                enclosed([sys.executable, "-m", "pytest", *options, *tests]),
                cwd=config.rootpath,
                env=os.environ | {"PYTEST_ADDOPTS": ""},
                capture_output=True,
                text=True,
            )
            for line in file.read_text().splitlines():
                report = config.hook.pytest_report_from_serializable(config=config, data=json.loads(line))
                if isinstance(report.longrepr, list):  # a skip's, which pytest expects as a tuple
                    report.longrepr = tuple(report.longrepr)
                reports[report.nodeid, report.when] = report
        # A run can fail although no test does: it crashed, or left a process running.
        is_explained = any(not report.passed for report in reports.values())
        assert done.returncode == 0 or is_explained, done.stdout[-10_000:] + done.stderr[-2_000:]
    _require_report(item, "teardown")


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item):
    report = yield
    config = item.config
    if file := config.getoption("--enclosed"):
        with file.open("a") as lines:
            print(
                json.dumps(config.hook.pytest_report_to_serializable(config=config, report=report)),
                file=lines,
            )
    elif _is_proxy(item) and report.passed:
        return item.parent.stash.get(REPORTS, {}).get((item.nodeid, report.when), report)
    return report
