"""The contract of the transports: each client behaves alike against each server, with and without TLS."""

import asyncio
from contextlib import asynccontextmanager, suppress
from datetime import timedelta
from functools import partial
from itertools import product

import pytest
import trio

from journal.connection import LINEARIZABLE, NotSent, NotTrusted
from journal.errors import (
    LeaseNotFound,
    Overloaded,
    PermissionDenied,
    RevisionInFuture,
    Unavailable,
    WrongCluster,
)
from journal.offers import Offer, Put, Rejected
from journal.rpc import bridge, methods
from journal.rpc.client.blocking import ask
from journal.rpc.pb import journal_pb2 as pb
from journal.rpc.peers import link
from journal.rpc.server import dispatch, grpcio_sockets
from journal.rpc.server.edge import EdgeLimits
from journal.rpc.server.guard import Guard
from journal.security.access import Access
from journal.security.audit import Audit
from journal.security.authority import Authority
from journal.security.credentials import TRUSTED, Tls
from journal.security.records import pack_revoked, revoked_key
from journal.types import NodeId
from journal.util.files import write_atomically
from journal.util.transports import TRANSPORT_VARIABLE, TRANSPORTS
from tests.journal.rpc.harness import CLUSTER, batch, connector_of, guest, served
from tests.journal.rpc.secure import made
from tests.support.journal.peers import learn, peer, send
from tests.support.waiting import eventually

pytestmark = pytest.mark.parametrize(("client", "server"), list(product(TRANSPORTS, repeat=2)))
with_and_without_tls = pytest.mark.parametrize("is_tls", [False, True], ids=["plaintext", "tls"])


@pytest.fixture(autouse=True)
def _quick(monkeypatch):
    monkeypatch.setattr(grpcio_sockets, "LINGER_S", 0.05)
    monkeypatch.setattr(link, "_REFUSED_RETRY_S", 0.02)


class Identities:
    """Issues the identities of one test."""

    def __init__(self, folder):
        self.folder = folder
        self.authority = Authority.new(CLUSTER)

    def __call__(self, role, name, authority=None, **options):
        folder = self.folder / f"{role}-{name}"
        return Access(made(folder, authority or self.authority, role, name, **options), Tls.REQUIRE)


@pytest.fixture
def issue(tmp_path):
    return Identities(tmp_path)


@asynccontextmanager
async def connected(transport, endpoint, access, cluster=CLUSTER):
    connector = connector_of(transport, cluster, access)
    try:
        yield await connector.connect(endpoint)
    finally:
        await connector.aclose()


@asynccontextmanager
async def node_and_client(client, server, issue, is_tls=True, **options):
    """Yield a node, and the connection of agent/a1 to it. ``Served.connection`` is an operator's."""
    node, operator, agent = (
        (issue("node", "1"), issue("operator", "o"), issue("agent", "a1")) if is_tls else (None,) * 3
    )
    async with (
        served(transport=server, access=node, client=operator, **options) as here,
        connected(client, here.endpoint, agent) as connection,
    ):
        yield here, connection
    assert not here.log.named("rpc.bug")


def put(key, value=b"v", **conditions):
    return batch(Offer((Put(key, value),), **conditions))


async def answer_after_reconnecting(connection):
    """Return a node's status, or its refusal, once the client has noticed that its connection is closed."""
    while True:
        try:
            return await connection.status()
        except Unavailable:
            await trio.sleep(0.01)
        except (PermissionDenied, NotTrusted) as refusal:
            return refusal


@with_and_without_tls
@guest
async def test_offers_reads_and_tails_return_the_same_results(client, server, issue, is_tls):
    large = bytes(range(256)) * 3_000  # several frames, and more than a default flow control window
    async with node_and_client(client, server, issue, is_tls) as (_here, connection):
        (revision,) = await connection.submit(put(b"a", large))
        (rejected,) = await connection.submit(put(b"a", expect=((b"a", 9),)))
        assert isinstance(rejected, Rejected)
        read = await connection.get([b"a", b"missing"], at=None, consistency=LINEARIZABLE)
        assert [record and record.value for record in read.records] == [large, None]
        page = await connection.scan(b"a", b"b", at=None, consistency=LINEARIZABLE, limit_keys=10)
        assert [(key, record.value) for key, record in page.items] == [(b"a", large)]
        async with connection.tail(revision, [b"b"]) as messages:
            await connection.submit(put(b"b"))
            while not (message := await anext(messages)).commits:
                pass
        assert [change.key for change in message.commits[0].changes] == [b"b"]


@with_and_without_tls
@guest
async def test_pipelined_batches_commit_in_the_order_of_submission(client, server, issue, is_tls):
    revisions = {}

    async def submit(number, turn):
        await turn.wait()
        turns[number + 1].set()  # the next task runs only after this one has handed over its batch
        (revisions[number],) = await connection.submit(put(b"k", bytes(300_000 * (number % 10 == 0))))

    turns = [trio.Event() for _ in range(101)]
    async with (
        node_and_client(client, server, issue, is_tls) as (_here, connection),
        trio.open_nursery() as nursery,
    ):
        for number in range(100):
            nursery.start_soon(submit, number, turns[number])
        turns[0].set()
    assert sorted(revisions, key=revisions.get) == list(range(100))


@with_and_without_tls
@guest
async def test_errors_keep_their_class_and_fields(client, server, issue, is_tls):
    async with node_and_client(client, server, issue, is_tls) as (here, connection):
        with pytest.raises(RevisionInFuture) as future:
            await connection.get([b"a"], at=99, consistency=LINEARIZABLE)
        assert future.value.asked == 99
        with pytest.raises(LeaseNotFound):
            await connection.lease_keep_alive(7)
        async with connected(
            client, here.endpoint, issue("agent", "a2") if is_tls else None, "other"
        ) as lost:
            with pytest.raises(WrongCluster, match="other"):
                await lost.submit(put(b"a"))


@with_and_without_tls
@guest
async def test_blocking_call_uses_the_transport_of_the_environment(
    client, server, issue, is_tls, monkeypatch
):
    monkeypatch.setenv(TRANSPORT_VARIABLE, client)
    call = partial(ask, metadata=(), timeout_s=30, access=issue("reader", "r") if is_tls else None)
    async with node_and_client(client, server, issue, is_tls) as (here, _connection):
        agents, route = [], here.server._dispatcher.route
        here.server._dispatcher.route = lambda path, md: (
            agents.append(md.get("user-agent", "")) or route(path, md)
        )
        status = await trio.to_thread.run_sync(call, here.endpoint, methods.STATUS, pb.StatusRequest())
        assert (status.cluster, "grpc-python" in agents[0]) == (CLUSTER, client == "grpcio")
        with pytest.raises(RevisionInFuture):
            await trio.to_thread.run_sync(call, here.endpoint, methods.GET, pb.GetRequest(at=99))
    with pytest.raises(NotSent):
        await trio.to_thread.run_sync(call, here.endpoint, methods.STATUS, pb.StatusRequest())


@guest
async def test_call_over_the_limit_is_refused_with_the_limits_name(client, server, issue):
    limits = EdgeLimits(direct_calls_max=1)
    async with (
        node_and_client(client, server, issue, edge=limits) as (_here, connection),
        connection.tail(0, []) as messages,
    ):
        await anext(messages)
        with pytest.raises(Overloaded, match="direct_calls_max"):
            await connection.status()


@guest
async def test_stopping_node_ends_a_tail_and_later_offers_are_not_sent(client, server, issue):
    async with node_and_client(client, server, issue) as (here, connection):
        async with connection.tail(0, []) as messages:
            await anext(messages)
            await bridge.host().run(here.server.aclose)
            with pytest.raises(Unavailable):
                while True:
                    await anext(messages)
        async with connected(client, here.endpoint, issue("agent", "a2")) as late:
            with pytest.raises(NotSent):
                await late.submit(put(b"a"))


@guest
async def test_permissions_follow_the_role_in_the_certificate(client, server, issue):
    class NoReads:
        def may_call(self, caller, path):
            return f"{caller} may not read" if path == methods.GET.path else ""

    async with node_and_client(client, server, issue) as (here, connection):
        Guard(here.server.edge, NoReads(), Audit(None))
        with pytest.raises(PermissionDenied, match="agent/a1 may not read"):
            await connection.get([b"a"], at=None, consistency=LINEARIZABLE)
        with pytest.raises(PermissionDenied, match="agent/a1 may only offer as itself"):
            await connection.submit(batch(Offer((Put(b"a", b""),)), client=b"operator/o:1"))


@guest
async def test_revocation_ends_a_tail_and_refuses_calls_until_the_certificate_is_renewed(
    client, server, issue
):
    async with node_and_client(client, server, issue) as (here, connection):
        async with connection.tail(0, [b"x"]) as messages:
            await anext(messages)
            (caller,) = [c.caller for c in here.server._dispatcher._connections if "a1" in str(c.caller)]
            await here.put(revoked_key("agent/a1"), pack_revoked(caller.serial + 1))
            with pytest.raises(Unavailable, match="revoked"):
                while True:
                    await anext(messages)
        assert "revoked" in str(await answer_after_reconnecting(connection))
        with pytest.raises(PermissionDenied, match="revoked"):
            await connection.submit(put(b"a"))
        async with connected(client, here.endpoint, issue("agent", "a1")) as renewed:
            assert (await renewed.status()).cluster == CLUSTER


@guest
async def test_client_presents_its_renewed_certificate_before_the_old_one_expires(client, server, issue):
    expiring = issue("agent", "a2", life=timedelta(seconds=dispatch.REQUEST_S))
    async with (
        node_and_client(client, server, issue) as (here, _connection),
        connected(client, here.endpoint, expiring) as connection,
    ):
        await connection.status()
        dispatcher = here.server._dispatcher
        (old,) = dispatcher._connections
        await run_periodic_check(dispatcher)
        issue("agent", "a2")
        while not any(c.trusted_until > old.trusted_until for c in dispatcher._connections):
            assert (await answer_after_reconnecting(connection)).cluster == CLUSTER


@guest
async def test_tail_that_opens_while_the_certificate_is_renewed_delivers_or_fails(client, server, issue):
    async def read_tail():
        with suppress(Unavailable):
            async with connection.tail(0, []) as messages:
                await anext(messages)

    async def renew():
        issue("agent", "a1")
        await connection.status()

    async with node_and_client(client, server, issue) as (_here, connection):
        await connection.status()
        for _ in range(10):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(read_tail)
                nursery.start_soon(renew)


async def run_periodic_check(dispatcher):
    async def check():
        dispatcher._expiry.cancel()
        dispatcher._expire()
        await asyncio.sleep(0)

    await bridge.host().run(check)


@guest
async def test_open_connection_is_not_served_after_its_ca_was_dropped(client, server, issue):
    async with node_and_client(client, server, issue) as (here, connection):
        await connection.status()
        successor = Authority.new(CLUSTER)
        write_atomically(issue.folder / "node-1" / TRUSTED, successor.pem, 0o644)
        await run_periodic_check(here.server._dispatcher)
        with pytest.raises((NotSent, NotTrusted)):
            while True:
                try:
                    await connection.status()
                except NotSent, NotTrusted:
                    raise
                except Unavailable:
                    await trio.sleep(0.01)
        newcomer = issue("agent", "new", successor)
        write_atomically(newcomer.credentials.folder / TRUSTED, issue.authority.pem, 0o644)
        async with connected(client, here.endpoint, newcomer) as admitted:
            assert (await admitted.status()).cluster == CLUSTER


@pytest.mark.parametrize("impostor", ["another CA", "another role", "no TLS"])
@guest
async def test_client_sends_nothing_to_a_server_that_is_not_a_node(client, server, issue, impostor):
    access = {
        "another CA": lambda: issue("node", "1", Authority.new(CLUSTER)),
        "another role": lambda: issue("agent", "1"),
        "no TLS": lambda: None,
    }[impostor]()
    async with (
        served(transport=server, access=access) as here,
        connected(client, here.endpoint, issue("agent", "a1")) as connection,
    ):
        with pytest.raises(NotTrusted):
            await connection.submit(put(b"a"))
        assert here.node.space.get(b"a") is None


@pytest.mark.parametrize("has_certificate", [False, True], ids=["plaintext", "foreign"])
@guest
async def test_server_serves_no_caller_without_a_trusted_certificate(client, server, issue, has_certificate):
    access = issue("agent", "foreign", Authority.new(CLUSTER)) if has_certificate else None
    if access is not None:
        write_atomically(access.credentials.folder / TRUSTED, issue.authority.pem, 0o644)
    async with (
        node_and_client(client, server, issue) as (here, _connection),
        connected(client, here.endpoint, access) as connection,
    ):
        with pytest.raises((NotSent, NotTrusted, PermissionDenied)):
            await connection.submit(put(b"a"))
        assert here.node.space.get(b"a") is None


# -- between nodes: ``client`` is the transport of the sender ---------------------------------------


@with_and_without_tls
@guest
async def test_paxos_messages_arrive_in_order_on_the_senders_transport(client, server, issue, is_tls):
    first, second = (issue("node", "1"), issue("node", "2")) if is_tls else (None, None)
    async with (
        peer(1, transport=client, access=first) as one,
        peer(2, transport=server, access=second) as two,
    ):
        one.transport.set_peers({NodeId(2): two.endpoint})
        for number in range(1, 51):
            send(one.transport, 2, learn(number))
            await trio.lowlevel.checkpoint()
        await eventually(lambda: len(two.got) == 50)
        assert [envelope.message for envelope in two.got] == [learn(number) for number in range(1, 51)]
        assert [(entry["by"], entry["tls"]) for entry in one.log.named("peer.connected")] == [
            (client, is_tls)
        ]


@guest
async def test_node_writes_nothing_to_a_peer_with_another_nodes_certificate(client, server, issue):
    async with (
        peer(1, transport=client, access=issue("node", "1")) as one,
        peer(2, transport=server, access=issue("node", "3")) as two,
    ):
        one.transport.set_peers({NodeId(2): two.endpoint})
        send(one.transport, 2, learn(1))
        await eventually(lambda: one.log.named("peer.refused"))
        assert "node/3, expected node 2" in one.log.named("peer.refused")[0]["reason"]
        assert not two.got


@guest
async def test_node_stops_writing_to_a_revoked_peer(client, server, issue):
    async with (
        peer(1, transport=client, access=issue("node", "1")) as one,
        peer(2, transport=server, access=issue("node", "2")) as two,
    ):
        one.transport.set_peers({NodeId(2): two.endpoint})
        send(one.transport, 2, learn(1))
        await eventually(lambda: two.got)
        one.transport.exclude(lambda caller: caller.identity.short == "node/2" and caller.serial > 0)
        send(one.transport, 2, learn(2))
        await eventually(lambda: one.log.named("peer.refused"))
        assert "revoked" in one.log.named("peer.refused")[0]["reason"]
        assert len(two.got) == 1
