"""With ``--times FILE``: print the time of each file and worker, and write that of each test to FILE."""

import json
from collections import Counter
from pathlib import Path


def pytest_addoption(parser):
    parser.addoption("--times", type=Path, metavar="FILE", help="Write each test's seconds there, as JSON.")


def pytest_configure(config):
    if (path := config.getoption("--times")) and not hasattr(config, "workerinput"):
        path.unlink(missing_ok=True)
        config.pluginmanager.register(Times(path))


class Times:
    """A test's time includes the fixtures that it was the first to use, or the last."""

    def __init__(self, path):
        self.path = path
        self.tests, self.files, self.workers = Counter(), Counter(), Counter()

    def pytest_runtest_logreport(self, report):
        self.tests[report.nodeid] += report.duration
        self.files[report.nodeid.partition("::")[0]] += report.duration
        self.workers[getattr(report, "worker_id", "main")] += report.duration

    def pytest_terminal_summary(self, terminalreporter):
        for subject, times in (("file", self.files), ("worker", self.workers)):
            terminalreporter.section(f"seconds of each {subject}")
            for name, seconds in reversed(times.most_common()):  # the longest stay on the screen
                terminalreporter.line(f"{seconds:7.1f}  {name}")
        self.path.parent.mkdir(parents=True, exist_ok=True)
        rounded = {test: round(seconds, 3) for test, seconds in self.tests.most_common()}
        self.path.write_text(json.dumps(rounded, indent=0))
