"""With ``--times FILE``: print where the CPU time went, and write each test's times to FILE."""

import json
import os
import time
from collections import Counter, defaultdict
from contextlib import suppress
from pathlib import Path

import pytest

from tests.harness import reaper

FILES_SHOWN = 10
MEASURED_EVERY_S = 1.0
"""Reading ``/proc`` costs more than most tests. So children's CPU time may go to a later test of the file."""


def pytest_addoption(parser):
    parser.addoption("--times", type=Path, metavar="FILE", help="Write each test's seconds there, as JSON.")


def pytest_configure(config):
    if path := config.getoption("--times"):
        config.pluginmanager.register(Meter())
        if not hasattr(config, "workerinput"):
            path.unlink(missing_ok=True)
            config.pluginmanager.register(Times(path))


def tree_cpu_s(root):
    """Return the CPU time of a process and its descendants, whether they run or have been collected."""
    tree, ticks = [root], 0
    for pid in tree:
        with suppress(OSError):
            ticks += sum(map(int, Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[11:15]))
            for thread in Path(f"/proc/{pid}/task").iterdir():
                with suppress(OSError):
                    tree += (thread / "children").read_text().split()
    return ticks / os.sysconf("SC_CLK_TCK")


class Meter:
    """Adds ``cpu_s`` to reports, in the process that runs the tests."""

    def __init__(self):
        self.root = os.getppid() if os.environ.get(reaper.VARIABLE) == str(os.getppid()) else os.getpid()
        self.measured_at, self.others_s, self.total_s = None, 0, 0

    def measure(self):
        """Return the CPU time since the last call."""
        if self.ends_file or time.monotonic() > (self.measured_at or 0) + MEASURED_EVERY_S:
            self.others_s = tree_cpu_s(self.root) - sum(os.times()[:2])
            self.measured_at = time.monotonic()
        before, self.total_s = self.total_s, self.others_s + time.process_time()
        return max(self.total_s - before, 0)  # the processes of a killed PID namespace take their time along

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item, nextitem):
        self.ends_file = nextitem is None or nextitem.path != item.path
        if self.measured_at is None:
            self.measure()

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_logreport(self, report):
        if self.measured_at is not None and report.when == "teardown":
            report.cpu_s = self.measure()


class Times:
    """A test's time includes the fixtures that it was the first to use, or the last."""

    def __init__(self, path):
        self.path = path
        self.tests = defaultdict(Counter)

    def pytest_runtest_logreport(self, report):
        setup_s = 0 if report.when == "call" else report.duration
        times = {"cpu_s": getattr(report, "cpu_s", 0), "elapsed_s": report.duration, "setup_s": setup_s}
        self.tests[report.nodeid].update(times)

    def totals(self, group_of):
        totals = defaultdict(Counter)
        for test, times in self.tests.items():
            totals[group_of(Path(test.partition("::")[0]))].update(times)
        return sorted(totals.items(), key=lambda row: -row[1]["cpu_s"])

    def pytest_terminal_summary(self, terminalreporter):
        tables = {
            "by directory": self.totals(lambda file: Path(*file.parent.parts[:3]))
            + self.totals(lambda _: "all"),
            "of the dearest files": self.totals(str)[:FILES_SHOWN],
        }
        for title, rows in tables.items():
            terminalreporter.section(f"seconds {title}")
            terminalreporter.line("    CPU  elapsed  in fixtures")
            for name, times in rows:
                terminalreporter.line(
                    "{cpu_s:7.1f} {elapsed_s:8.1f} {setup_s:12.1f}  {}".format(name, **times)
                )
        self.path.parent.mkdir(parents=True, exist_ok=True)
        rounded = {
            test: {name: round(s, 3) for name, s in times.items()} for test, times in self.tests.items()
        }
        self.path.write_text(json.dumps(rounded, indent=0))
