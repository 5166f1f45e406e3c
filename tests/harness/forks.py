"""Starts a test's ``python -m synod ...`` by forking a server that has already imported the program.

Importing is most of what a short-lived node or agent costs. A forked one is still a real child of the test,
with its own arguments, environment, files and exit code. Only ``/proc`` shows the server's command line and
environment. Python starts afresh for what those processes start in turn (``synod up``, ``make chaos``), with
any unusual option of ``Popen`` or Python, in tests marked ``unforked``, and in all with ``--unforked``.
"""

import ctypes
import inspect
import itertools
import json
import os
import socket
import subprocess
import sys
import threading
from pathlib import Path
from types import SimpleNamespace

import pytest

from journal.rpc import core_settings

ROOT = Path(__file__).resolve().parents[2]
_CLIENT = "journal.rpc.client.connector journal.rpc.client.http2_connection"
_PROGRAM = (
    "synod.cli.programs journal.program.metric_families journal.program.node_tls journal.rpc.client.identity"
    " journal.rpc.client.blocking encodings.idna _strptime"
)
IMPORTS = {
    "node": f"{_PROGRAM} cluster.access.policy journal.program.node journal.program.node_metrics",
    "agent": f"{_PROGRAM} synod.cli.agent synod.cli.adopt agent.main {_CLIENT}",
    "scheduler": f"{_PROGRAM} schedulers.main {_CLIENT}",
    "api": f"{_PROGRAM} synod.server.main synod.server.services"
    f" synod.api.elbv2.certifier synod.server.metrics {_CLIENT}",
    "balancer": f"{_PROGRAM} balancer.main {_CLIENT}",
    "command": f"synod.cli.logs_exec synod.cli.in_process agent.client.logs synod.api.core.calls {_CLIENT}"
    " synod.commands.jobs synod.commands.services synod.commands.tasks"
    " synod.cli.job synod.cli.machine synod.cli.service botocore.session httpcore",
}
"""What each server imports. A process imports the rest as it always does."""
MODULES = {
    "synod": None,
    "tests.support.agent.prepared": None,
    "tests.agent.mortal": "agent",
    "synod.history.load": "command",
}
"""What may follow ``-m``, and its server. None: the first argument says which."""
READ_AT_START = ("PYTHON", "GRPC_", "LC_", "LANG", "TZ", "LD_")
"""Prefixes of the variables that a fork cannot change."""
PR_SET_CHILD_SUBREAPER = 36
START_TIMEOUT_S = 120

_execute_child = subprocess.Popen._execute_child


def pytest_addoption(parser):
    parser.addoption("--unforked", action="store_true", help="Start a new Python for each process of Synod.")


def pytest_configure(config):
    if not config.getoption("--unforked"):
        config.pluginmanager.register(ForkServers())


def _settings(environment):
    settings = {name: value for name, value in environment.items() if name.startswith(READ_AT_START)}
    if settings.get("PYTHONPATH") == str(ROOT):
        del settings["PYTHONPATH"]
    return settings


class ForkServers:
    def __init__(self):
        self.servers = {}
        self.lock = threading.Lock()
        # Forks share a hash seed. Replicas must not, or a fold that depends on the order of a set would pass.
        self.hash_seeds = itertools.cycle((1, 2))

    def pytest_collection_finish(self):
        core_settings.apply()  # as a later import would, after which nothing could be forked
        self.environment = dict(os.environ)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item):
        with pytest.MonkeyPatch.context() as patch:
            if not item.get_closest_marker("unforked"):
                patch.setattr(subprocess.Popen, "_execute_child", lambda *given: self.execute(*given))
            return (yield)

    def pytest_sessionfinish(self):
        while self.servers:
            _, (process, requests) = self.servers.popitem()
            requests.close()
            process.wait()

    def execute(self, popen, *given):
        call = SimpleNamespace(**inspect.signature(_execute_child).bind(popen, *given).arguments)
        if not (request := self.request_for(call)):
            _execute_child(popen, *given)
            return
        ends = (call.p2cread, call.c2pwrite, call.errwrite)
        with self.lock:
            popen.pid = self.fork(request, [own if end == -1 else end for own, end in enumerate(ends)])
        popen._child_created = True
        popen._close_pipe_fds(
            call.p2cread, call.p2cwrite, call.c2pread, call.c2pwrite, call.errread, call.errwrite
        )

    def request_for(self, call):
        """Return what a server needs for this start, or None if a fork would differ from it."""
        directory = Path(call.cwd or "").resolve()
        match call.args:
            case [sys.executable, "-P", "-m", module, *arguments]:
                pass
            case [sys.executable, "-m", module, *arguments] if directory == ROOT or not any(
                directory.glob("*/__init__.py")
            ):
                pass  # without -P, the directory's packages come first
            case _:
                return None
        if module not in MODULES:
            return None
        environment = dict(os.environ if call.env is None else call.env)
        unusual = (call.executable, call.preexec_fn, call.pass_fds, call.uid, call.gid, call.gids)
        if any(unusual) or (call.umask, call.process_group) != (-1, -1) or not arguments:
            return None
        # A server of its own pays for a stripped environment, but not for a setting that one test adds.
        if _settings(environment).items() - _settings(self.environment).items() or not directory.is_dir():
            return None
        return {
            "module": module,
            "arguments": arguments,
            "directory": directory,
            "environment": environment,
            "new_session": call.start_new_session,
        }

    def fork(self, request, descriptors):
        command = MODULES[request["module"]] or request["arguments"][0]
        requests = self.server_for(command, _settings(request["environment"]))
        prctl = ctypes.CDLL(None).prctl
        prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)  # only for now: other orphans are not ours to collect
        try:
            socket.send_fds(requests, [json.dumps(request, default=os.fsdecode).encode()], descriptors)
            return max(int(requests.recv(32)), int(requests.recv(32)))  # its pid and a 0, in any order
        except BaseException:
            self.pytest_sessionfinish()  # a late reply would be taken for that of the next request
            raise
        finally:
            prctl(PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)

    def server_for(self, command, settings):
        program = command if command in IMPORTS else "command"
        key = program, frozenset(settings), next(self.hash_seeds) if program == "node" else 0
        if key not in self.servers:
            requests, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
            requests.settimeout(START_TIMEOUT_S)
            script = Path(__file__).with_name("fork_server.py")
            usual = {
                name: self.environment[name] for name in self.environment.keys() - _settings(self.environment)
            }
            with theirs:
                process = subprocess.Popen(
                    [
                        sys.executable,
                        "-P",
                        script,
                        "synod",
                        program,
                        "synod.cli.app",
                        *IMPORTS[program].split(),
                    ],
                    stdin=theirs,
                    env=usual | settings | {"PYTHONPATH": str(ROOT)},
                )
            assert requests.recv(32), f"the fork server for {program} did not start: see its standard error"
            self.servers[key] = process, requests
        return self.servers[key][1]
