"""Rules that hold for every test: a skip is a failure, and nothing is left running.

A skipped test proves nothing, and CI does not read the yellow lines. A node that outlives
its test would hold a port or a data folder and break a later one.
"""

import gc
import inspect
import itertools
import os
import signal
from collections.abc import Iterator
from contextlib import chdir
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import psutil
import pytest
import structlog
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers
from hypothesis.internal.entropy import deterministic_PRNG
from structlog.dev import ConsoleRenderer, plain_traceback

from synod.testing.sim.determinism import cancelled_in_order, jumping_clock, seed_scheduler
from tests.dockerd import Dockerd, dockerd

pytest_plugins = [
    f"tests.harness.{name}" for name in ("sets", "workers", "timing", "enclosure", "forks", "authorities")
] + ["synod.testing.plugin"]
pytest.register_assert_rewrite("tests.support")

# Property tests draw the same examples every time, and do not fail because the machine is busy.
settings.register_profile(
    "seeded", derandomize=True, database=None, deadline=None, suppress_health_check=[HealthCheck.too_slow]
)
settings.load_profile("seeded")
# Hypothesis also draws the constants of every module that is loaded. A test would then get other examples
# alone than in a whole run, and after any change to the source.
providers.is_local_module_file = lambda _path: False

# With rich installed, structlog highlights the source of a logged traceback, in a tenth of a second.
ConsoleRenderer.get_active().exception_formatter = plain_traceback

_skipped: list[str] = []
_left_running: list[str] = []


def pytest_runtest_setup(item: pytest.Function) -> None:
    """pytest-trio uses a clock only if the test itself takes it. Otherwise the test waits in real time."""
    if inspect.iscoroutinefunction(item.function):
        clocks = {"autojump_clock", "mock_clock"}.intersection(item.fixturenames)
        for clock in clocks.difference(inspect.signature(item.function).parameters):
            pytest.fail(f"{clock} has no effect unless it is an argument of the test", pytrace=False)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Function) -> Iterator[None]:
    """trio runs and cancels tasks in a random order. A test on virtual time always gets the same one."""
    seed_scheduler(item.nodeid)
    with cancelled_in_order():
        return (yield)


def pytest_collectstart() -> None:
    gc.disable()  # what is imported stays


def pytest_collection_finish() -> None:
    """Spare the cycle collector the tests themselves: a look at all of them takes half a second."""
    # At first use Hypothesis checks who refers to its PRNG, and it cannot see frozen objects.
    with deterministic_PRNG():
        gc.collect()
    gc.freeze()
    gc.set_threshold(20_000)
    gc.enable()


def pytest_sessionstart() -> None:
    """Some tests interrupt processes. A shell starts what is in its background with SIGINT ignored, and all
    their children inherit that. `nohup` does the same with SIGHUP."""
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
        signal.signal(signal.SIGHUP, lambda *_: None)  # a handler is not inherited


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    if report.skipped and not hasattr(report, "wasxfail"):
        _skipped.append(report.nodeid)


def pytest_collectreport(report: pytest.CollectReport) -> None:
    if report.skipped:
        _skipped.append(report.nodeid)


@pytest.hookimpl(trylast=True)
def pytest_sessionfinish(session: pytest.Session) -> None:
    if _skipped and session.exitstatus == pytest.ExitCode.OK:
        session.exitstatus = pytest.ExitCode.TESTS_FAILED
    children = psutil.Process().children(recursive=True)
    leftovers = [process for process in children if process.status() != psutil.STATUS_ZOMBIE]
    for process in leftovers:
        try:
            if _is_idle_supervisor(process):
                continue
            _left_running.append(f"{process.pid} {' '.join(process.cmdline())}")
            process.kill()
        except psutil.NoSuchProcess:
            pass
    if hasattr(session.config, "workeroutput"):  # a worker, which cannot fail the run itself
        session.config.workeroutput["left_running"] = _left_running
    elif _left_running:
        session.exitstatus = pytest.ExitCode.TESTS_FAILED


def _is_idle_supervisor(process: psutil.Process) -> bool:
    """One without tasks waits for its agent, which is a runtime in this process, and ends with it."""
    is_ours = process.ppid() == os.getpid() and "agent/supervisor.py" in " ".join(process.cmdline())
    return is_ours and not process.children()


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node: Any) -> None:
    """Hear from a worker what its tests left running."""
    _left_running.extend(getattr(node, "workeroutput", {}).get("left_running", ()))


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    for nodeid in _skipped:
        terminalreporter.write_line(f"SKIPPED counts as a failure: {nodeid}", red=True)
    for process in _left_running:
        terminalreporter.write_line(f"left running by a test, killed: {process}", red=True)


os.environ["SYNOD_DETECT"] = (
    "no"  # `synod up` leaves the machine's Docker and HAProxy alone, unless a test asks
)
# Most tests give ECS the image that it insists on, and run processes. Tests of the default delete this.
os.environ["SYNOD_IGNORE_IMAGES"] = "1"
# No CA by default: a test that forgets pebble must not reach a real one.
os.environ["SYNOD_ACME_DIRECTORY"] = ""


@pytest.fixture(autouse=True)
def _no_settings_from_outside(monkeypatch: pytest.MonkeyPatch) -> None:
    """A person's own SYNOD_* variables must not decide what a test sees."""
    for name in os.environ:
        if name.startswith("SYNOD_") and name not in (
            "SYNOD_REWRITE",
            "SYNOD_DETECT",
            "SYNOD_IGNORE_IMAGES",
            "SYNOD_ACME_DIRECTORY",
        ):
            monkeypatch.delenv(name)


_tests_begun = itertools.count()


@pytest.fixture(autouse=True)
def _own_state(monkeypatch: pytest.MonkeyPatch, tmp_path_factory: pytest.TempPathFactory) -> None:
    """Each test has its own memory of earlier restores. The directory is created only if it is used."""
    monkeypatch.setenv("XDG_STATE_HOME", f"{tmp_path_factory.getbasetemp()}/state/{next(_tests_begun)}")


@pytest.fixture(autouse=True)
def _default_logs_afterwards() -> Iterator[None]:
    """A program that runs in a test directs the process's logs to a stream that closes with that test."""
    yield
    structlog.reset_defaults()


@pytest.fixture(scope="session", autouse=True)
def _outside_the_checkout() -> Iterator[None]:
    """There a command would find the cluster of a person's own ``make up``, and could change it."""
    with TemporaryDirectory(prefix="synod-cwd-") as directory, chdir(directory):
        Path(directory).chmod(0o755)  # tasks of other users start in it
        yield


@pytest.fixture
def autojump_clock():
    return jumping_clock()


@pytest.fixture(scope="session")
def docker() -> Iterator[Dockerd]:
    """Return the session's one Docker engine, started when the first test asks for it."""
    with dockerd() as engine:
        yield engine
