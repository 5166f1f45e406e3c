"""A node as a process: exit codes, signals, and logs without tracebacks."""

import json
import platform
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
import trio

from journal.errors import JournalError
from journal.offers import Offer, Put
from journal.paxos.membership import Member, Membership
from journal.program.node import EXIT_REFUSED, EXIT_STOPPED, NodeOptions
from journal.rpc.client.connection import GrpcConnection, GrpcConnector
from journal.types import NodeId
from synod.local.state import free_ports
from tests.journal.rpc.harness import batch
from tests.support.agent.prepared import prepared

PROGRAM = """
import json, sys
from pathlib import Path
from journal.program.node import NodeOptions, run
options = json.loads(sys.argv[2])
options["dir"] = Path(options["dir"])
options["members"] = {int(node): endpoint for node, endpoint in options["members"].items()}
sys.exit(run(NodeOptions(**options)))
"""

DEADLINE_S = 30


def options(folder: Path, **changed: Any) -> dict[str, Any]:
    endpoint = f"127.0.0.1:{free_ports(1)[0]}"
    return {
        "node": 1,
        "dir": str(folder / "node-1"),
        "listen": endpoint,
        "cluster": "c",
        "members": {"1": endpoint},
        "create": True,
        "election_timeout_s": 0.2,
        "heartbeat_interval_s": 0.05,
        **changed,
    }


def command_for(told: dict[str, Any]) -> list[str]:
    """Return the ``synod node`` command line for these options."""
    command = ["-m", "synod", "node"]
    for name, value in told.items():
        option = "--" + name.replace("_", "-")
        if name == "create":
            command += [option] * value
        elif name == "members":
            command += [option, ",".join(map("=".join, value.items()))] * bool(value)
        elif name.endswith("_s"):
            command += [option.removesuffix("s") + "ms", str(round(value * 1000))]
        else:
            command += [option, str(value)]
    return command


@contextmanager
def node_process(told: dict[str, Any], *, as_library: bool = False) -> Iterator[subprocess.Popen[str]]:
    process = subprocess.Popen(
        prepared(PROGRAM, "node", json.dumps(told)) if as_library else [sys.executable, *command_for(told)],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        cwd=Path(__file__).parents[3],
    )
    try:
        yield process
    finally:
        process.kill()
        process.communicate()


def end_of(process: subprocess.Popen[str]) -> tuple[int, str]:
    """Wait for the process to exit; return its exit code and log."""
    out, err = process.communicate(timeout=DEADLINE_S)
    assert out == ""
    assert "Traceback" not in err
    return process.returncode, err


async def until_leading(connection: GrpcConnection) -> None:
    with trio.fail_after(DEADLINE_S):
        while True:
            try:
                if (await connection.status()).role == "leader":
                    return
            except JournalError:
                pass
            await trio.sleep(0.02)


def talk_to(endpoint: str, talk: Any) -> Any:
    async def main() -> Any:
        connector = GrpcConnector("c")
        try:
            connection = await connector.connect(endpoint)
            await until_leading(connection)
            return await talk(connection)
        finally:
            await connector.aclose()

    return trio.run(main)


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_signal_stops_the_node_gracefully_and_acknowledged_writes_survive(
    tmp_path: Path, number: signal.Signals
) -> None:
    settings = options(tmp_path)
    with node_process(settings) as process:
        offer = batch(Offer((Put(b"k", b"v"),)))
        assert talk_to(settings["listen"], lambda connection: connection.submit(offer)) == [1]
        process.send_signal(number)
        code, log = end_of(process)
    assert code == EXIT_STOPPED
    assert "event='node.stopped'" in log
    with node_process({**settings, "create": False}):
        assert talk_to(settings["listen"], lambda connection: connection.submit(offer)) == [2]


def test_log_format_can_be_json(tmp_path: Path) -> None:
    settings = options(tmp_path, log_format="json")
    with node_process(settings) as process:
        talk_to(settings["listen"], lambda connection: connection.status())
        process.terminate()
        code, log = end_of(process)
    assert code == EXIT_STOPPED
    events = [json.loads(line) for line in log.splitlines()]
    assert {"rpc.listening", "leader.elected", "node.signal", "node.stopped"} <= {
        event["event"] for event in events
    }
    assert all(event["node"] == 1 for event in events)


def refused(told: dict[str, Any], *, as_library: bool = False) -> str:
    with node_process(told, as_library=as_library) as process:
        code, log = end_of(process)
    assert code == EXIT_REFUSED, log
    (line,) = log.splitlines()
    return line


def test_port_in_use_is_refused(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        listen = f"127.0.0.1:{taken.getsockname()[1]}"
        assert "the port is in use" in refused(options(tmp_path, listen=listen))


def test_empty_directory_is_refused_without_create(tmp_path: Path) -> None:
    assert "holds no data" in refused(options(tmp_path, create=False))


@pytest.mark.slow
def test_directory_that_is_locked_or_belongs_to_another_node_is_refused(tmp_path: Path) -> None:
    settings = options(tmp_path)
    with node_process(settings) as process:
        talk_to(settings["listen"], lambda connection: connection.status())
        assert "lock" in refused({**settings, "listen": f"127.0.0.1:{free_ports(1)[0]}"})
        process.terminate()
        assert end_of(process)[0] == EXIT_STOPPED
    assert "belongs to cluster 'c', not to 'other'" in refused({**settings, "cluster": "other"})
    members = {"1": settings["listen"], "2": "127.0.0.1:1"}
    assert "belongs to node 1, not to node 2" in refused({**settings, "node": 2, "members": members})


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changed", "why"),
    [
        ({"node": 3}, "node 3 is not among the members [1]"),
        ({"listen": "nowhere"}, "must be host:port"),
        ({"cluster": ""}, "cluster must have 1 to 64 characters"),
        ({"election_timeout_s": 0.01}, "election_timeout_s"),
    ],
)
def test_invalid_options_are_refused(tmp_path: Path, changed: dict[str, Any], why: str) -> None:
    assert why in refused(options(tmp_path, **changed), as_library=True)


def test_options_give_a_valid_configuration(tmp_path: Path) -> None:
    def told(node: int, **more: Any) -> NodeOptions:
        return NodeOptions(node=node, dir=tmp_path, listen="h:2", cluster="c", **more)

    founder = told(1, members={1: "h:1"}, create=True)
    assert founder.config().endpoint == "h:1"
    assert founder.membership() == Membership((Member(NodeId(1), "h:1"),))
    assert told(1).membership() is None, "the folder knows"
    assert told(2, members={1: "h:1"}, join=True).config().endpoint == "h:2"
    for node, more, why in (
        (2, {"members": {1: "h:1"}, "create": True}, "not among"),
        (1, {"members": {1: "h:1"}, "join": True}, "not itself"),
        (1, {"join": True}, "needs the list of current members"),
        (1, {"members": {1: "h:1"}, "join": True, "create": True}, "not both"),
    ):
        with pytest.raises(ValueError, match=why):
            told(node, **more).membership()


@pytest.mark.slow
def test_members_option_does_not_change_the_initial_membership(tmp_path: Path) -> None:
    """The directory records the initial membership: a different one logs a warning, and none is needed."""
    settings = options(tmp_path)
    with node_process(settings) as process:
        talk_to(settings["listen"], lambda connection: connection.status())
        process.terminate()
        assert end_of(process)[0] == EXIT_STOPPED
    other = {"1": settings["listen"], "2": "127.0.0.1:1", "3": "127.0.0.1:2"}
    for members, warnings in ((other, 1), ({}, 0)):
        with node_process({**settings, "create": False, "members": members}) as process:
            status = talk_to(settings["listen"], lambda connection: connection.status())
            assert [member.node for member in status.members] == [1]
            assert status.endpoint == settings["listen"]
            process.terminate()
            code, log = end_of(process)
        assert code == EXIT_STOPPED
        assert log.count("node.members_ignored") == warnings


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="other allocators have other rules")
def test_large_buffers_are_reused_without_page_faults() -> None:
    program = """
from resource import RUSAGE_SELF, getrusage
from journal.program.process import reuse_large_buffers
reuse_large_buffers()
before = getrusage(RUSAGE_SELF).ru_minflt
for _ in range(50):
    [b"x" * 400_000 for _ in range(10)]
assert getrusage(RUSAGE_SELF).ru_minflt - before < 5_000  # five rounds
"""
    subprocess.run([sys.executable, "-c", program], check=True)


def test_frozen_collector_does_not_leak_a_node_that_restarted_in_process() -> None:
    program = """
import weakref
from journal.collector import calm_the_collector
class Node: pass
node = Node(); node.writer = node; earlier = weakref.ref(node)
calm_the_collector(); del node; calm_the_collector()
assert earlier() is None
"""
    subprocess.run([sys.executable, "-c", program], check=True)
