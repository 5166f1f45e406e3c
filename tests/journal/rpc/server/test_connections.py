"""A node's ports at their connection limit: which calls are refused, and which callers are still admitted."""

import grpc
import grpc.aio
import pytest

from journal.errors import Unavailable
from journal.rpc import bridge, channels, methods
from journal.rpc.pb import journal_pb2 as pb
from journal.rpc.server.edge import EdgeLimits
from journal.rpc.server.generic import HEALTH_WATCH
from journal.security.access import Access
from journal.security.authority import Authority
from journal.security.credentials import Tls
from journal.security.grants import grant_of
from tests.journal.rpc.harness import CLUSTER, guest, on_both, served
from tests.journal.rpc.secure import made
from tests.support.journal.dispatcher import SUBMIT, connections_of
from tests.support.journal.secure_calls import call, channel, refused
from tests.support.waiting import eventually

pytestmark = on_both

ONE_CONNECTION = EdgeLimits(direct_connections_max=1)


def plaintext_channel(endpoint):
    return grpc.aio.insecure_channel(endpoint, options=channels.channel_options())


async def keep_busy(open_channel):
    """Open an endless call, which stays open as long as the returned stream is referenced."""

    async def watch():
        stream = open_channel.unary_stream(HEALTH_WATCH.path)(b"")
        await stream.read()
        return stream

    return await bridge.host().run(watch)


async def close(*open_channels):
    for each in open_channels:
        await bridge.host().run(each.close)


@guest
async def test_call_on_a_connection_over_the_limit_evicts_an_idle_connection():
    async with served(edge=ONE_CONNECTION) as here:
        first, second = (plaintext_channel(here.endpoint) for _ in range(2))
        for each in (first, second):
            assert (await call(each, methods.SUBMIT_ONCE, SUBMIT)).packed
            await eventually(lambda: len(connections_of(here.server)) == 1)
        assert here.node.counters.limits_hit["direct_connections_max"] >= 1
        await close(first, second)


@guest
async def test_with_all_connections_busy_calls_other_than_status_are_refused_naming_the_limit():
    async with served(edge=ONE_CONNECTION) as here:
        first, second = (plaintext_channel(here.endpoint) for _ in range(2))
        watch = await keep_busy(first)
        error = await refused(second, methods.SUBMIT_ONCE, SUBMIT)
        assert error.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
        assert "direct_connections_max=1 is reached" in error.details()
        assert (await call(second, methods.STATUS, pb.StatusRequest())).node == 1
        assert not watch.done()
        await close(first, second)


def test_peers_and_operators_have_reserved_connections(tmp_path):
    authority = Authority.new(CLUSTER)
    own = made(tmp_path / "own", authority, "node", "1")
    others = [("agent", "a"), ("agent", "b"), ("operator", "ann"), ("node", "2")]
    identities = [made(tmp_path / name, authority, role, name) for role, name in others]

    @guest
    async def run():
        async with served(edge=ONE_CONNECTION, access=Access(own, Tls.REQUIRE)) as here:
            busy, late, operator, peer = (channel(here.endpoint, each) for each in identities)
            watches = [await keep_busy(each) for each in (busy, operator, peer)]
            assert "direct_connections_max=1" in (await refused(late, methods.SUBMIT_ONCE, SUBMIT)).details()
            assert not any(watch.done() for watch in watches)
            await close(busy, late, operator, peer)

    run()


async def open_submit_stream(open_channel):
    """Return an accepted stream, or the text of its refusal."""

    async def begin():
        stream = open_channel.stream_stream(methods.SUBMIT.path)()
        is_accepted = methods.MD_NODE in dict(tuple(await stream.initial_metadata()))
        return stream if is_accepted else await stream.details()

    return await bridge.host().run(begin)


@pytest.mark.parametrize(
    ("limits", "refusal"),
    [
        (EdgeLimits(direct_connections_max=2), "direct_connections_max=2"),
        (EdgeLimits(direct_calls_max=3), "application_calls_max=1"),
        (EdgeLimits(submit_streams_max=2), "application_streams_max=1"),
    ],
)
def test_applications_leave_connections_calls_and_streams_to_the_cluster(tmp_path, limits, refusal):
    authority = Authority.new(CLUSTER)
    own = made(tmp_path / "own", authority, "node", "1")
    identities = [made(tmp_path / name, authority, "app", name, grant=grant_of([b"a/"])) for name in "ab"]
    identities.append(made(tmp_path / "agent", authority))

    @guest
    async def run():
        async with served(edge=limits, access=Access(own, Tls.REQUIRE)) as here:
            first, second, agent = (channel(here.endpoint, identity) for identity in identities)
            streams = [await open_submit_stream(client) for client in (first, second, agent)]
            assert [isinstance(stream, str) for stream in streams] == [False, True, False]
            assert refusal in streams[1]
            here.server.disconnect(lambda caller: str(caller) == "app/a", Unavailable("go away"))
            await eventually(lambda: here.server.edge.streams == 1 and len(connections_of(here.server)) <= 2)
            assert not isinstance(await open_submit_stream(second), str)
            await close(first, second, agent)

    run()


@pytest.mark.parametrize("is_sent", [True, False], ids=["unanswered offers", "unsent requests"])
def test_all_open_calls_of_applications_count_towards_their_share(tmp_path, is_sent):
    authority = Authority.new(CLUSTER)
    own, agent_identity = made(tmp_path / "own", authority, "node", "1"), made(tmp_path / "agent", authority)
    application_identity = made(tmp_path / "a", authority, "app", "a", grant=grant_of([b"a/"]))

    @guest
    async def run():
        async with served(edge=EdgeLimits(direct_calls_max=6), access=Access(own, Tls.REQUIRE)) as here:
            application, agent = (channel(here.endpoint, it) for it in (application_identity, agent_identity))
            here.node.submit = lambda *_arguments, **_options: None  # it never answers

            async def open_calls():
                submit = application.stream_unary(methods.SUBMIT_ONCE.path, methods.encode)
                return [submit(iter([SUBMIT])) if is_sent else submit() for _ in range(6)]

            calls = await bridge.host().run(open_calls)
            await eventually(lambda: here.node.counters.limits_hit["application_calls_max"] == 4)
            await call(agent, methods.GET, pb.GetRequest(keys=[b"a"]))
            del calls
            await close(application, agent)

    run()


@guest
async def test_direct_connections_max_limits_the_main_port():
    async with served(edge=EdgeLimits(direct_connections_max=1)) as here:
        first, second = plaintext_channel(here.endpoint), plaintext_channel(here.endpoint)
        watch = await keep_busy(first)
        assert (
            "connections_max=1 is reached" in (await refused(second, methods.SUBMIT_ONCE, SUBMIT)).details()
        )
        assert not watch.done()
        await close(first, second)
