"""Tasks' calls reach an API process that has registered, and nobody else, over real sockets."""

from contextlib import asynccontextmanager

import trio

from agent.serve.relay import REQUEST_BYTES_MAX, Relay
from cluster.kinds import Kind
from cluster.secrets.task_keys import RELAYED
from journal.http import Door, HttpServer, Reply, Request, listeners, text
from journal.program.logs import get_logger
from journal.security.access import Access
from journal.security.authority import Authority
from journal.security.credentials import Tls
from synod.api.auth.presence import register
from synod.api.core.settings import ApiSettings
from synod.server.main import limits_of
from tests.agent.world import world
from tests.journal.security.identities import made

CALL = Request("POST", "/a/../%2f", "b=%20", {"host": "signed:1", "forwarded": "for=me"}, b"body")


@asynccontextmanager
async def relaying(path):
    """Yield a relay, and a function that starts a registered server and returns one that stops it."""
    authority, needed = Authority.new("prod"), trio.Event()
    needed.set()
    async with world(path) as here, trio.open_nursery() as nursery:

        async def start(name, respond, role="api"):
            door = Door(Access(made(path / name, authority, role, name), Tls.REQUIRE))
            sockets, stop, stopped = await listeners("0.0.0.0:0"), trio.Event(), trio.Event()

            async def serve():
                await HttpServer(respond, get_logger(), door=door).serve(sockets, stop)
                stopped.set()

            async def end():
                stop.set()
                await stopped.wait()

            nursery.start_soon(serve)
            async with here.journal.replica(Kind.API_PROCESS.key()) as replica:
                registered, address = trio.Event(), sockets[0].socket.getsockname()
                replica.subscribe(lambda *_: registered.set())
                nursery.start_soon(register, here.journal, address, ["127.0.0.1:1"], needed, get_logger())
                await registered.wait()
            return end

        yield Relay(here.journal, made(path / "identity", authority), nursery), start
        nursery.cancel_scope.cancel()


async def test_a_call_goes_unchanged_to_an_api_process_that_is_up(tmp_path):
    seen = []

    async def respond(request):
        seen.append(request)
        return Reply(b"{}", 404, "application/json")

    async with relaying(tmp_path) as (relay, start):
        assert b"no API process" in (await relay.forward("t", CALL)).body
        await start("impostor", respond, "agent")
        assert (await relay.forward("t", CALL)).status == 503 and not seen
        for name in ("first", "second"):
            stop = await start(name, respond)
            reply = await relay.forward("t", CALL)
            assert (reply.status, reply.body, reply.headers["content-type"]) == (
                404,
                b"{}",
                "application/json",
            )
            await stop()
    assert [(it.path, it.query_string, it.body) for it in seen] == [(CALL.path, "b=%20", b"body")] * 2
    assert (seen[0].headers["host"], seen[0].headers["forwarded"]) == ("signed:1", RELAYED)


async def test_one_tasks_long_polls_leave_room_for_others(tmp_path, monkeypatch):
    monkeypatch.setattr("agent.serve.relay.CALLS_MAX", 2)
    monkeypatch.setattr("agent.serve.relay.RESPONSE_BYTES_MAX", 10)
    polling, over = trio.Event(), trio.Event()

    async def respond(request):
        if not polling.is_set():
            polling.set()
            await over.wait()
        return text(request.body.decode())

    async with relaying(tmp_path) as (relay, start):
        await start("api", respond)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(relay.forward, "busy", CALL)
            await polling.wait()
            assert [(await relay.forward(task, CALL)).status for task in ("busy", "other")] == [503, 200]
            over.set()
        assert b"over 10 bytes" in (await relay.forward("busy", Request("POST", body=b"a" * 10))).body


async def test_two_busy_tasks_leave_room_for_a_third(tmp_path, monkeypatch):
    monkeypatch.setattr("agent.serve.relay.CALLS_MAX", 4)
    async with relaying(tmp_path) as (relay, _):
        relay.inflight.update(first=2, second=1)
        assert b"has its share" in (await relay.forward("second", CALL)).body
        assert b"no API process" in (await relay.forward("third", CALL)).body


def test_the_largest_request_that_the_api_takes_is_relayed():
    assert max(size for _, _, size in limits_of(ApiSettings()).larger_bodies) <= REQUEST_BYTES_MAX
