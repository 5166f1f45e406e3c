"""The stream and the windows behind it, on virtual time."""

import json
import random
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from dataclasses import replace
from urllib.parse import urlencode

import pytest
import trio
import trio.testing

from cluster import keys
from cluster.iam import documents
from cluster.records import Task
from journal.http import HttpServer, Limits, Request, listeners
from synod import commands
from synod.api.auth.policy.principals import ROOT, Principal
from synod.api.aws.errors import ApiError
from synod.api.core.routes import Visit, while_allowed
from synod.api.stream import hub
from synod.api.stream.event import Position
from synod.api.stream.route import PATH, SSE, Stream
from synod.commands.route import Commands
from synod.server.services import BUILTIN
from tests.api.events.world import ARNS, site
from tests.harness.sets import in_ci


@asynccontextmanager
async def streaming(path):
    async with site(path) as here:
        here.hub = hub.Hub(here.journal, ARNS, here.api.log)
        here.stream = Stream(here.hub)
        here.start(here.hub.run)
        yield here


async def get(here, query="", headers=None, who=ROOT):
    request = Request("GET", PATH, query, headers or {})
    return await here.stream.route.respond(Visit(api=here.api, request=request, who=who))


async def whole(reply):
    return reply.body + b"".join([piece async for piece in reply.stream])


async def read(here, query, **how):
    lines = (await whole(await get(here, f"follow=false&{query}", **how))).splitlines()
    return [json.loads(line) for line in lines]


@pytest.fixture
def small(monkeypatch):
    for name, value in {"WINDOW_BYTES_MAX": 1_000, "NEAR_REVISIONS": 1, "BATCH_BYTES_MAX": 500}.items():
        monkeypatch.setattr(hub, name, value)
    monkeypatch.setattr("synod.api.stream.reading.STEP_WORK_MAX", 3)


async def test_a_reader_resumes_after_any_event_even_within_a_commit(autojump_clock, tmp_path):
    async with streaming(tmp_path) as here:
        await here.publish(0, 1, 2)
        await here.publish(3)
        await here.journal.put(b"other", b"")
        every = await read(here, "after=0")
        assert [event["position"] for event in every] == ["1.1", "1.2", "1", "2"]
        for seen, event in enumerate(every, 1):
            assert await read(here, "after=0", headers={"last-event-id": event["position"]}) == every[seen:]
        sent = await whole(await get(here, "after=1&follow=false", {"accept": SSE}))
        assert sent == b"id: 1\n\nid: 2\ndata: %b\n\n" % (await here.events())[-1].json


@pytest.mark.parametrize("count", in_ci(1, [500, 10_000]))
async def test_many_readers_share_one_tail_which_ends_with_them(count, autojump_clock, tmp_path, monkeypatch):
    async with streaming(tmp_path) as here:
        for _ in range(20):
            await here.journal.put(b"other", b"")
        tails, tail, got = [], here.journal.tail, []
        monkeypatch.setattr(here.journal, "tail", lambda *given: tails.append(given) or tail(*given))

        async def reader(revision):
            got.extend((await here.hub.after(Position(revision)))[0])

        async with trio.open_nursery() as readers:
            for number in range(count):
                readers.start_soon(reader, 20 - number % 20)
            await trio.sleep(1)
            await here.publish(1)
        assert (len(got), len(set(map(id, got))), len(tails)) == (count, 1, 1)
        await trio.sleep(hub.UNUSED_S + hub.HEARTBEAT_S + 1)
        assert not here.hub.windows


@pytest.mark.parametrize("seed", in_ci(1, range(3)))
async def test_slow_and_late_readers_miss_nothing_within_bounded_memory(
    autojump_clock, tmp_path, small, seed
):
    rng = random.Random(seed)

    async def reader(late_s, slow_s):
        await trio.sleep(late_s)
        position, got = Position(0), []
        while len(got) < 90:
            events, position = await here.hub.after(position)
            got += [json.loads(event.json)["detail"]["n"] for event in events]
            assert len(here.hub.windows) <= hub.WINDOWS_MAX
            assert all(len(window._events) < 10 for window in here.hub.windows)
            await trio.sleep(rng.uniform(0, slow_s))
        assert got == list(range(90))

    async with streaming(tmp_path) as here, trio.open_nursery() as readers:
        for _ in range(10):
            readers.start_soon(reader, rng.uniform(0, 6), rng.choice((0, 0.1, 0.5)))
        for number in range(0, 90, 3):
            await here.publish(number, number + 1, number + 2)
            await trio.sleep(0.1)


async def test_compacted_events_are_an_error_and_never_a_gap(autojump_clock, tmp_path):
    async with streaming(tmp_path) as here:
        for number in range(1, 6):
            await here.publish(number)
        overtaken = await get(here, "after=1")
        await here.journal.compact(3)
        with pytest.raises(ApiError, match="history starts after 3") as raised:
            await get(here, "after=2")
        assert raised.value.status == 410
        assert "compacted" in json.loads(await whole(overtaken))["error"]
        assert [event["detail"]["n"] for event in await read(here, "after=3")] == [4, 5]


async def test_filters_and_rights(autojump_clock, tmp_path):
    team = Principal("ann", documents.read(BUILTIN.team("web")))
    async with streaming(tmp_path) as here:
        for name in ("web", "db"):
            task = Task(task_definition="f:1", cpu=1, memory=1, group=f"service:{name}-s")
            await here.journal.put(keys.task(name, "i", "t"), task.pack())
        await here.publish(0)
        for query, who, positions in [
            ("type=task&type=custom,service", ROOT, "123"),
            ("type=custom", ROOT, "3"),
            ("cluster=db", ROOT, "2"),
            ("service=web-s", ROOT, "1"),
            ("", team, "1"),
        ]:
            assert (
                "".join(one["position"] for one in await read(here, f"after=0&{query}", who=who)) == positions
            )
        with pytest.raises(ApiError, match="not authorized"):
            await get(here, "cluster=db", who=team)
        for query in ("after=x", "after=9", "after=1.0", "type=tasks", "follow=1", "since=1"):
            with pytest.raises(ApiError, match=query.partition("=")[0]):
                await get(here, query)


async def test_heartbeats_move_the_position_and_readers_are_limited(autojump_clock, tmp_path):
    async with streaming(tmp_path) as here:
        here.api = replace(here.api, settings=replace(here.api.settings, event_readers_max=1))
        async with aclosing((await get(here, "type=task", {"accept": SSE})).stream) as pieces:
            await here.publish(0)
            assert await anext(pieces) == b"id: 1\n\n"
            with pytest.raises(ApiError, match="event_readers_max"):
                await get(here)
        assert await read(here, "") == []


async def test_synod_events_takes_a_readers_place(autojump_clock, tmp_path):
    async def follow():
        params = {"region": "us-east-1", "account": "1", "follow": True}
        request = Request(
            "GET", f"{commands.PATH}synod/ListEvents", urlencode({"params": json.dumps(params)})
        )
        return await route.respond(Visit(api=here.api, request=request, who=ROOT))

    async with streaming(tmp_path) as here, trio.open_nursery() as nursery:
        here.api = replace(here.api, settings=replace(here.api.settings, event_readers_max=1))
        route = Commands(None, here.stream, nursery).route
        async with aclosing((await follow()).stream):
            async with aclosing((second := await follow()).stream):
                assert b"event_readers_max" in second.body
            with pytest.raises(ApiError, match="event_readers_max"):
                await get(here)
    assert here.stream.readers == 0


async def test_readers_leave_the_connections_for_calls_free(tmp_path):
    async with streaming(tmp_path) as here, AsyncExitStack() as stack:
        limits, sockets = Limits(connections_max=1), await listeners("127.0.0.1:0")
        server = HttpServer(lambda _: get(here), here.api.log, limits, uncounted=lambda: here.stream.readers)
        here.start(server.serve, sockets)
        for _ in range(3):
            reader = await trio.testing.open_stream_to_socket_listener(sockets[0])
            await stack.enter_async_context(reader)
            await reader.send_all(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n")
            assert b"200 OK" in await reader.receive_some()
            await trio.testing.wait_all_tasks_blocked()


async def test_no_user_takes_all_places(autojump_clock, tmp_path):
    async with streaming(tmp_path) as here:
        here.api = replace(here.api, settings=replace(here.api.settings, event_readers_max=4))
        async with AsyncExitStack() as stack:
            for name, share in (("ann", 2), ("bob", 1)):
                for task in range(share):
                    reply = await get(here, who=Principal(name, task=str(task)))
                    await anext(await stack.enter_async_context(aclosing(reply.stream)))
                with pytest.raises(ApiError, match=f"{name} has {share} readers already"):
                    await get(here, who=Principal(name))
        assert not +here.stream._by_user


@pytest.mark.parametrize("cut_by", ["nothing", "a stop", "lost rights"])
async def test_a_reading_that_is_cut_short_does_not_look_complete(tmp_path, cut_by):
    async def respond(_):
        return while_allowed(await get(here, "after=0&follow=false"), lambda: cut_by != "lost rights")

    async def stopping(*_, **__):
        stop.set()
        await trio.sleep_forever()

    async with streaming(tmp_path) as here:
        await here.publish(0)
        stop, sockets = trio.Event(), await listeners("127.0.0.1:0")
        if cut_by == "a stop":
            here.hub.after = stopping
        here.start(HttpServer(respond, here.api.log, Limits()).serve, sockets, stop)
        async with await trio.testing.open_stream_to_socket_listener(sockets[0]) as reader:
            await reader.send_all(b"GET / HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n")
            sent = b"".join([piece async for piece in reader])
    assert b"200 OK" in sent
    assert sent.endswith(b"\r\n0\r\n\r\n") == (cut_by == "nothing")
