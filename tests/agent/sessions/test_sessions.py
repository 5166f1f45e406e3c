"""Commands in containers from another machine: both ends over a real port, with real containers."""

import json
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import psutil
import pytest
import trio
import trio.testing

from agent.client.ask import Agents
from agent.client.reach import AgentAway, reach
from agent.client.sessions import at_agent
from agent.docker.api import DockerApi
from agent.serve.listener import AUDIT, Port, Route
from agent.sessions import beside
from agent.sessions.beside import beside_processes
from agent.sessions.command import CannotRun, Command, Say, Start, Wanted
from agent.sessions.frames import AHEAD_MAX, DATA_MAX, PROTOCOL, Frame, Kind
from agent.sessions.in_docker import in_containers
from agent.sessions.serve import PATH, converse
from journal.http import Reply, Request, listeners, text
from journal.security.access import Access
from journal.security.audit import Audit
from journal.security.authority import Authority, new_serial
from journal.security.credentials import Credentials, Tls
from journal.security.records import REVOKED, pack_revoked, revoked_key
from tests.dockerd import Dockerd
from tests.journal.rpc.harness import Log
from tests.journal.security.identities import made
from tests.support.agent.runtimes import docker, local, processes

pytestmark = pytest.mark.system


DEADLINE_S = 60.0


class There:
    """An agent's port with one running container, and who may use it."""

    def __init__(self, folder: Path, task: str) -> None:
        self.folder, self.task, self.log = folder, task, Log()
        self.authority = Authority.new("prod")
        self.operator = self.identity("operator", "ann")
        self.address = ""
        self.journal = Revocations()

    def identity(self, role: str, name: str) -> Any:
        return made(self.folder / f"{role}-{name}", self.authority, role, name)

    def wanted(self, *command: str, terminal: bool = False) -> Wanted:
        return Wanted(
            task=self.task, container="main", command=command, has_terminal=terminal, term="xterm", rows=33
        )

    def start(self, credentials: Credentials | None = None, instance: str = "i-1") -> Start:
        return at_agent(credentials or self.operator, self.address, instance)

    async def run(
        self, *command: str, given: bytes = b"", terminal: bool = False
    ) -> tuple[int, bytes, bytes]:
        """Return the exit code and both outputs."""
        async with self.start()(self.wanted(*command, terminal=terminal)) as running:
            return await talk(running, given)

    def audited(self, event: str) -> list[dict[str, object]]:
        lines = (self.folder / "audit.log").read_text().splitlines()
        return [each for each in map(json.loads, lines) if each["event"] == event]

    async def all_ended(self) -> list[dict[str, object]]:
        """A session's end is noted after its client has heard of it."""
        while len(ended := self.audited("exec.ended")) < len(self.audited("exec.begun")):  # noqa: ASYNC110
            await trio.sleep(0.05)
        return ended


class Revocations:
    """As much of a journal as an agent's port follows."""

    endpoints = ()

    def __init__(self) -> None:
        self._hear: Any = None
        self._records: dict[bytes, Any] = {}
        self.revision = 0

    @asynccontextmanager
    async def replica(self, prefix: bytes) -> AsyncIterator[Any]:
        assert prefix == REVOKED
        yield self

    def subscribe(self, hear: Any) -> Any:
        self._hear = hear
        return lambda: None

    def scan(self) -> Any:
        return self._records.items()

    async def changed(self, _since: int) -> None:
        await trio.sleep_forever()

    def revoke(self, who: Credentials) -> None:
        below = pack_revoked(new_serial())
        self._hear(revoked_key(who.identity.short), SimpleNamespace(value=below))


async def talk(running: Command, given: bytes = b"") -> tuple[int, bytes, bytes]:
    said = {Kind.OUTPUT: bytearray(), Kind.ERRORS: bytearray()}

    async def say(kind: Kind, data: bytes) -> None:
        said[kind] += data

    code = -1
    async with trio.open_nursery() as nursery:

        async def hear() -> None:
            if given:
                await running.hear(given)
            await running.hear(b"")

        nursery.start_soon(hear)
        code = await running.run(say)
        nursery.cancel_scope.cancel()
    return code, bytes(said[Kind.OUTPUT]), bytes(said[Kind.ERRORS])


@asynccontextmanager
async def serving(
    start: Start, folder: Path, task: str, tls: Tls | None = Tls.REQUIRE
) -> AsyncIterator[There]:
    there = There(folder, task)

    async def logs(_request: Request) -> Reply:
        return text("lines")

    sockets = await listeners("127.0.0.1:0")
    there.address = f"127.0.0.1:{sockets[0].socket.getsockname()[1]}"
    access = Access(there.identity("agent", "i-1"), tls) if tls is not None else None
    routes, audit = {"/v1/logs": Route(logs)}, Audit(folder / AUDIT)
    port = Port(routes, start, lambda name, _container: name == task, access, audit, there.log.logger)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(port.serve, sockets, cast(Any, there.journal))
        yield there
        nursery.cancel_scope.cancel()
    assert not there.log.named("exec.bug") and not there.log.named("http.bug")


@pytest.fixture(params=["process", "docker"])
def engine(request: pytest.FixtureRequest) -> Dockerd | None:
    return request.getfixturevalue("docker") if request.param == "docker" else None


@pytest.fixture
async def there(engine: Dockerd | None, tmp_path: Path) -> AsyncIterator[There]:
    task = f"s{time.time_ns():x}"
    api = DockerApi(engine.socket) if engine is not None else None
    start = beside_processes(tmp_path) if api is None else in_containers(api)
    with trio.fail_after(2 * DEADLINE_S):
        async with processes(tmp_path, task) if engine is None else docker(engine)(tmp_path, task) as runtime:
            await runtime.start(local(task, "sleep", "600"), "main")
            async with serving(start, tmp_path, task) as found:
                yield found
    if api is not None:
        await api.aclose()


async def test_commands_from_elsewhere(there: There) -> None:
    await input_outputs_and_exit_code(there)
    await terminal_with_size_and_ctrl_c(there)
    await interrupt_without_a_terminal(there)
    await nothing_left_running(there, terminal=True)
    await nothing_left_running(there, terminal=False)


async def input_outputs_and_exit_code(there: There) -> None:
    script = "cat; echo oops >&2; exit 3"
    given = bytes(range(256)) * (AHEAD_MAX // 100)  # more than may be under way
    assert await there.run("sh", "-c", script, given=given) == (3, given, b"oops\n")
    begun, ended = there.audited("exec.begun"), await there.all_ended()
    assert begun[0]["who"] == "operator/ann" and begun[0]["command"] == f"sh -c '{script}'"
    assert (begun[0]["task"], begun[0]["session"]) == (there.task, ended[0]["session"])
    assert ended[0]["how"] == "exit code 3"


async def terminal_with_size_and_ctrl_c(there: There) -> None:
    script = (
        "trap 'echo caught; exit 7' INT; until stty size | grep '33 80'; do :; done; "
        "read x; until stty size | grep '40 100'; do :; done; while :; do sleep 0.1; done"
    )
    async with there.start()(there.wanted("sh", "-c", script, terminal=True)) as running:
        said = bytearray()

        async def say(_kind: Kind, data: bytes) -> None:
            before = bytes(said)
            said.extend(data)
            if b"33 80" in said and b"33 80" not in before:
                await running.resize(40, 100)
                await running.hear(b"\r")
            if b"40 100" in said and b"40 100" not in before:
                await running.hear(b"\x03")

        assert await running.run(say) == 7, said
    assert b"caught" in said


async def interrupt_without_a_terminal(there: There) -> None:
    script = "trap 'echo caught; exit 7' INT; echo ready; while :; do sleep 0.1; done"
    async with there.start()(there.wanted("sh", "-c", script)) as running:
        said = bytearray()

        async def say(_kind: Kind, data: bytes) -> None:
            said.extend(data)
            if said == b"ready\n":
                await running.interrupt()

        assert await running.run(say) == 7, said
    assert said == b"ready\ncaught\n"


async def nothing_left_running(there: There, terminal: bool) -> None:
    mark = f"{time.time_ns() % 10**9 + 10**6}"
    deaf = "trap '' HUP; " if terminal else ""
    script = f"{deaf}sleep {mark} & echo ready; cat; sleep {mark}"
    async with there.start()(there.wanted("sh", "-c", script, terminal=terminal)) as running:
        with trio.CancelScope() as scope:

            async def say(_kind: Kind, data: bytes) -> None:
                if b"ready" in data:
                    await running.hear(b"x" * 100_000)  # it is read by nobody
                    while not _running(mark):  # noqa: ASYNC110
                        await trio.sleep(0.05)
                    scope.cancel()

            await running.run(say)
    ended = await there.all_ended()
    assert not _running(mark)
    assert ended[-1]["how"] in ("the client disconnected", "the connection was lost")


def _running(mark: str) -> list[int]:
    return [each.pid for each in psutil.process_iter(["cmdline"]) if mark in (each.info["cmdline"] or [])]


# -- who may, and what is no command --------------------------------------------------------------


async def _nowhere(_kind: Kind, _data: bytes) -> None: ...


async def ask(there: There, credentials: Credentials, body: bytes, *more: str) -> str:
    """Send a request by TLS, and return the first of what is answered."""
    stream = await reach(credentials, there.address, "i-1")
    head = [f"POST {PATH} HTTP/1.1", "host: x", f"content-length: {len(body)}", *more, "", ""]
    async with stream:
        await stream.send_all("\r\n".join(head).encode() + body)
        return bytes(await stream.receive_some(4096)).decode()


async def test_strangers_and_nonsense_are_refused_in_words(tmp_path: Path) -> None:
    upgrade = ("connection: upgrade", f"upgrade: {PROTOCOL}")

    @asynccontextmanager
    async def start(wanted: Wanted) -> AsyncIterator[Command]:
        raise CannotRun(f"container {wanted.container} does not run")
        yield

    with trio.fail_after(DEADLINE_S):
        async with serving(start, tmp_path, "t1") as there:
            async with there.start()(there.wanted("true")) as running:
                with pytest.raises(CannotRun, match="container main does not run"):
                    await running.run(_nowhere)
            for role, name in (("agent", "i-1"), ("scheduler", "s"), ("reader", "r"), ("node", "1")):
                with pytest.raises(CannotRun, match=f"{role}/{name} may not do this: .* operator or api"):
                    async with there.start(there.identity(role, name))(there.wanted("true")):
                        pass
            assert [each["who"] for each in there.audited("refused")][:2] == ["agent/i-1", "scheduler/s"]
            with pytest.raises(AgentAway, match="i-2 was expected, but found agent/i-1"):
                async with there.start(instance="i-2")(there.wanted("true")):
                    pass
            there.task = "t2"
            with pytest.raises(CannotRun, match="task t2 has no container main here"):
                async with there.start()(there.wanted("true")):
                    pass
            for body, why in (
                (b"{", "the body is not valid JSON"),
                (b"[]", "not a JSON object"),
                (b"{}", "command must be a list"),
                (b'{"command": ["a\\u0000"]}', "without NUL"),
                (b'{"command": ["a"], "rows": -1}', "rows and columns must be numbers"),
                (b'{"command": ["a"], "rows": true}', "rows and columns must be numbers"),
                (b'{"command": ["a"], "term": 5}', "term must be a string"),
                (b'{"command": ["a"], "task": "../x"}', "task"),
            ):
                answer = await ask(there, there.operator, body, *upgrade)
                assert answer.startswith("HTTP/1.1 400 ") and why in answer, answer
            assert (await ask(there, there.operator, b"{}")).startswith("HTTP/1.1 426 ")


async def test_logs_are_asked_of_the_very_agent_and_plain_where_that_may_be(tmp_path: Path) -> None:
    address = ""

    async def ask(access: Access | None, instance: str = "i-1", path: str = "/v1/logs") -> str:
        agents = Agents(DEADLINE_S, access)
        view: Any = SimpleNamespace(id=instance, record=SimpleNamespace(logs=address))
        try:
            response = await agents.get(view, path, {"task": "t1"})
        finally:
            await agents.aclose()
        return response.text

    async with serving(beside_processes(tmp_path), tmp_path, "t1", Tls.ALLOW) as there:
        address, known = there.address, Access(there.operator, Tls.REQUIRE)
        assert await ask(known) == await ask(None) == "lines\n"
        with pytest.raises(AgentAway, match="i-2 was expected, but found agent/i-1"):
            await ask(known, "i-2")
        assert "may not do this" in await ask(None, path=PATH), "who came plain reads logs, and runs nothing"
        assert "reader/r may not do this" in await ask(Access(there.identity("reader", "r"), Tls.REQUIRE))
    async with serving(beside_processes(tmp_path), tmp_path, "t1", None) as there:
        address = there.address
        assert await ask(Access(there.operator, Tls.ALLOW)) == "lines\n"
        assert await ask(Access(there.operator, Tls.LOCAL)) == "lines\n"
        with pytest.raises(AgentAway, match="it has no TLS"):
            await ask(known)
        with pytest.raises(AgentAway, match="it has no TLS"):
            await there.run("true")


async def test_who_is_revoked_is_out_at_once(tmp_path: Path) -> None:
    @asynccontextmanager
    async def start(_wanted: Wanted) -> AsyncIterator[Command]:
        yield Deaf()

    with trio.fail_after(DEADLINE_S):
        async with serving(start, tmp_path, "t1") as there:
            async with there.start()(there.wanted("true")) as running:
                there.journal.revoke(there.operator)
                with pytest.raises(AgentAway, match="the agent at"):
                    await running.run(_nowhere)
            with pytest.raises(CannotRun, match="the certificate of operator/ann was revoked"):
                async with there.start()(there.wanted("true")):
                    pass
        assert there.audited("exec.ended")


class Deaf:
    """A command that takes nothing and does not end."""

    async def run(self, _say: Say) -> int:
        await trio.sleep_forever()
        raise AssertionError

    async def hear(self, _data: bytes) -> None:
        await trio.sleep_forever()

    async def resize(self, _rows: int, _columns: int) -> None: ...

    async def interrupt(self) -> None: ...


@pytest.mark.parametrize(
    ("sent", "why"),
    [
        (b"\x63\0\0\0\0", "kind 99"),
        (Frame(Kind.OUTPUT, b"x").pack(), "kind 16"),
        (b"\0\xff\xff\xff\xff", "invalid length 4294967295"),
        (b"\x01\0\0\0\x05", "invalid length 5"),
        (Frame(Kind.INPUT).pack() + Frame(Kind.INPUT, b"x").pack(), "input after the end of input"),
        (Frame(Kind.INPUT, bytes(DATA_MAX)).pack() * 5, "bytes of input are unacknowledged"),
    ],
)
async def test_what_is_no_frame_ends_the_session(sent: bytes, why: str) -> None:
    @asynccontextmanager
    async def start(_wanted: Wanted) -> AsyncIterator[Command]:
        yield Deaf()

    ours, theirs = trio.testing.memory_stream_pair()
    with trio.fail_after(DEADLINE_S):
        await ours.send_all(sent)
        ended = await converse(theirs, start, Wanted(task="t1", container="main", command=("true",)))
    assert ended.startswith("protocol error") and why in ended


async def test_an_agent_that_stalls_as_a_command_ends_loses_none_of_its_output(monkeypatch):
    monkeypatch.setattr(beside, "LINGER_S", 0.0)  # every wait is over before it reads
    monkeypatch.setattr(beside, "DATA_MAX", 1)
    said = []

    async def say(_kind, data):
        said.append(data)
        await command.process.wait()

    async with AsyncExitStack() as stack:
        command = await beside._on_pipes(["echo", "x" * 100], {}, stack)
        assert await command.run(say) == 0
    assert b"".join(said) == b"x" * 100 + b"\n"
