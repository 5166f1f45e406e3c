"""Authorization at a node's port: each role calls every method with its own certificate."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random
from typing import Any

import grpc.aio
import pytest
from google.protobuf.message import Message

from cluster import keys
from cluster.access.policy import Roles
from cluster.records import ContainerDefinition, Secret, TaskDefinition, task_of
from cluster.records.balancing import Listener
from cluster.records.secrets import SecretVersion, StoredSecret
from journal.errors import PermissionDenied
from journal.offers import LeaseGrant, LeaseRevoke, Offer, Put, pack_batch, pack_offer
from journal.rpc import bridge, methods
from journal.rpc.methods import Method
from journal.rpc.pb import admin_pb2, identity_pb2, paxos_pb2, vault_pb2
from journal.rpc.pb import journal_pb2 as pb
from journal.rpc.server import generic
from journal.rpc.server.guard import Guard
from journal.security.access import Access
from journal.security.audit import Audit
from journal.security.authority import Authority
from journal.security.credentials import OWN, Credentials, Tls, host_name_of
from journal.security.grants import grant_of
from journal.security.identity import Role, identity, owner_of
from journal.types import Revision
from tests.journal.rpc.harness import CLUSTER, Served, guest, on_both, served
from tests.journal.rpc.secure import made
from tests.journal.security import roles_page

pytestmark = [pytest.mark.slow, on_both]

NAME = "a1"
DENIED = grpc.StatusCode.PERMISSION_DENIED
WRITABLE_KEYS: dict[Role, bytes] = {
    Role.NODE: b"any",
    Role.OPERATOR: b"any",
    Role.API: b"cluster/prod",
    Role.SCHEDULER: b"cluster/prod/queue/q",
    Role.AGENT: b"cluster/prod/alive/a1",
    Role.READER: b"any",
    Role.APP: b"shop/a",
    Role.BALANCER: b"balancer/process/a1",
}
"""A key that each role may write, if any."""


SECRET = keys.sealed(keys.secret("db"), "one")
TASK = keys.task("prod", "a1", "t")
LISTENER = keys.listener("https")
STORED_SECRET = StoredSecret(name="db", versions=(SecretVersion(id="one", stages=("AWSCURRENT",)),))
SECRET_REFERENCE = Secret(name="DB", value_from="arn:aws:secretsmanager:eu-west-1:123456789012:secret:db")
DEFINITION = TaskDefinition(
    family="web",
    revision=1,
    cpu=1,
    memory=1,
    container_definitions=(ContainerDefinition(name="c", secrets=(SECRET_REFERENCE,)),),
)
RECORDS = {
    keys.secret("db"): STORED_SECRET.pack(),
    keys.task_definition("web:1"): DEFINITION.pack(),
    TASK: task_of(DEFINITION, created_at=0.0).pack(),
    LISTENER: Listener(id="web", balancer="web", certificates=(SECRET_REFERENCE.value_from,)).pack(),
}
"""A task of agent/a1 and a listener that refer to a secret."""


class Client:
    """A plain grpcio client that calls any method and reports the status."""

    def __init__(self, endpoint: str, credentials: Credentials | None, trusted: bytes) -> None:
        self.identity = credentials.identity if credentials else None
        own = (credentials.folder / OWN).read_bytes() if credentials else None
        named = ("grpc.ssl_target_name_override", host_name_of(Role.NODE))
        tls = grpc.ssl_channel_credentials(trusted, own, own)
        self._channel = grpc.aio.secure_channel(endpoint, tls, [named])

    async def call(self, method: Method, request: Message) -> tuple[grpc.StatusCode, str]:
        """Return a call's status and message; for a stream, those of its first response."""
        return await bridge.host().run(self._call, method, request)

    async def _call(self, method: Method, request: Message) -> tuple[grpc.StatusCode, str]:
        kinds = {(True, True): "stream_stream", (False, True): "unary_stream", (False, False): "unary_unary"}
        make = getattr(self._channel, kinds[method.client_streams, method.server_streams])
        call = make(method.path, methods.encode, method.decode_reply)
        made = call(timeout=10) if method.client_streams else call(request, timeout=10)
        try:
            if method.client_streams and method is not methods.EXCHANGE:  # peers wait to be accepted
                await made.write(request)
            reply = await made if not method.server_streams else await made.read()
        except grpc.aio.AioRpcError as error:
            return error.code(), error.details() or ""
        finally:
            made.cancel()
        [result] = getattr(reply, "results", [reply])
        if getattr(result, "error", None) is not None and result.error.code:
            is_denied = result.error.code == pb.ERROR_CODE_PERMISSION_DENIED
            return DENIED if is_denied else grpc.StatusCode.UNKNOWN, result.error.message
        return grpc.StatusCode.OK, ""

    async def offer(self, *mutations: Any, client: bytes | None = None) -> str:
        """Return the reason why an offer was refused, or an empty string."""
        name = client if client is not None else self.identity.new_client(Random()) if self.identity else b""
        packed = pack_batch(name, 0, 0, [pack_offer(1, Offer(mutations))])
        codes = [
            await self.call(method, pb.SubmitRequest(packed=packed))
            for method in (methods.SUBMIT, methods.SUBMIT_ONCE)
        ]
        assert codes[0] == codes[1], "Submit and SubmitOnce authorize alike"
        return codes[0][1]

    async def aclose(self) -> None:
        await bridge.host().run(self._channel.close)


class Guarded:
    """A node with authorization enabled, and clients for any role."""

    def __init__(self, here: Served, folder: Any, authority: Authority) -> None:
        self.here = here
        self.audit = folder / "audit"
        self._folder = folder
        self._authority = authority
        self._clients: list[Client] = []

    def guard(self, *, is_strict: bool = True) -> None:
        Guard(self.here.server.edge, Roles(), Audit(self.audit), is_strict=is_strict)

    def client(self, role: Role | str, name: str = NAME) -> Client:
        """Return a client with ``role``, or without a certificate if ``role`` is empty."""
        grant = grant_of([b"shop/"]) if role == Role.APP else None
        own = (
            made(self._folder / f"{role}-{name}", self._authority, role, name, grant=grant) if role else None
        )
        endpoint = self.here.endpoint if own else self.here.direct_endpoint  # grpcio needs a certificate
        self._clients.append(Client(endpoint, own, self._authority.pem))
        return self._clients[-1]

    async def aclose(self) -> None:
        for client in self._clients:
            await client.aclose()


@asynccontextmanager
async def guarded(folder: Any) -> AsyncIterator[Guarded]:
    authority = Authority.new(CLUSTER)
    node = made(folder / "node", authority, "node", "1")
    async with served(access=Access(node, Tls.ALLOW)) as here:
        guarded_node = Guarded(here, folder, authority)
        guarded_node.guard()
        try:
            yield guarded_node
        finally:
            await guarded_node.aclose()


def requests(client: Client, role: Role) -> dict[Method, Message]:
    """Return a harmless request for each method, on keys that the role may read and write."""
    key = WRITABLE_KEYS[role]
    rng = Random(1)
    assert client.identity is not None
    own, lease = client.identity.new_client(rng), client.identity.new_lease(rng)
    packed = pack_batch(own, 0, 0, [pack_offer(1, Offer((Put(key, b""),)))])
    one = pb.Range(start=key, end=key + b"\0")
    return {
        methods.SUBMIT: pb.SubmitRequest(packed=packed),
        methods.SUBMIT_ONCE: pb.SubmitRequest(packed=packed),
        methods.GET: pb.GetRequest(keys=[key]),
        methods.SCAN: pb.ScanRequest(range=one),
        methods.SCAN_IN_PARTS: pb.ScanRequest(range=one),
        methods.TAIL: pb.TailRequest(keys=[key], progress_ms=100),
        methods.LEASE_GRANT: pb.LeaseGrantRequest(ttl_ms=60_000),
        methods.LEASE_KEEP_ALIVE: pb.LeaseKeepAliveRequest(lease=lease),
        methods.LEASE_REVOKE: pb.LeaseRevokeRequest(lease=lease),
        methods.LEASE_RENEW: pb.LeaseKeepAliveRequest(lease=lease),
        methods.LEASE_INFO: pb.LeaseInfoRequest(lease=lease),
        methods.OUTCOME: pb.OutcomeRequest(client=own, sequence=1),
        methods.STATUS: pb.StatusRequest(),
        methods.ADMIN_STATUS: pb.StatusRequest(),
        methods.TRANSFER_LEADERSHIP: admin_pb2.TransferLeadershipRequest(to=99),
        methods.COMPACT: admin_pb2.CompactRequest(),
        methods.CHANGE_MEMBERS: admin_pb2.ChangeMembersRequest(),
        methods.CHAIN: admin_pb2.ChainRequest(),
        methods.USAGE: admin_pb2.UsageRequest(),
        methods.LEASES: admin_pb2.LeasesRequest(),
        methods.ACTIVITY: admin_pb2.ActivityRequest(),
        methods.READ_SNAPSHOT: admin_pb2.ReadSnapshotRequest(view=1),
        methods.EXCHANGE: paxos_pb2.Parcel(),
        methods.SEAL: vault_pb2.SealRequest(name=b"secret/x"),
        methods.OPEN: vault_pb2.OpenRequest(name=SECRET, reason=LISTENER if role is Role.BALANCER else TASK),
        methods.KEYS: vault_pb2.KeysRequest(),
        methods.TRUSTED: identity_pb2.TrustedRequest(),
        methods.JOIN: identity_pb2.JoinRequest(),
        methods.RENEW: identity_pb2.RenewRequest(),
        methods.ROTATE: identity_pb2.RotateRequest(),
    }


def documented(method: Method) -> str:
    return "Admin/Status" if method is methods.ADMIN_STATUS else method.name


async def check_calls(guarded_node: Guarded, *only: Method) -> None:
    """Call every method (or ``only``) as each role, and assert that the results match the documentation."""
    allowed = roles_page.calls()
    for key, record in RECORDS.items():
        await guarded_node.here.put(key, record)
    for role in Role:
        client = guarded_node.client(role)
        by_method = requests(client, role)
        assert set(methods.ALL) <= by_method.keys(), "each method is called"
        for method in methods.ALL:
            request = by_method[method]
            if not only or method in only:
                code, why = await client.call(method, request)
                assert (code != DENIED) == (role in allowed[documented(method)]), (
                    f"{method.path} by {role}: {why}"
                )


OTHER_AGENT = identity(CLUSTER, "agent", "a2")
FORBIDDEN: list[tuple[Method, Message]] = [
    (methods.GET, pb.GetRequest(keys=[b"cluster/prod/alive/a1", b"cluster/prod/alive/a2"])),
    (methods.SCAN, pb.ScanRequest(range=pb.Range(start=b"cluster/prod/task/a1/"))),
    (methods.SCAN_IN_PARTS, pb.ScanRequest()),
    (methods.SCAN, pb.ScanRequest(range=pb.Range(end=b"cluster/prod/task/a10"), reverse=True)),
    (methods.SCAN_IN_PARTS, pb.ScanRequest(range=pb.Range(start=b"cluster/prod/task/a1/"), reverse=True)),
    (methods.TAIL, pb.TailRequest()),
    (methods.TAIL, pb.TailRequest(prefixes=[b"cluster/prod/task/a1"])),
    (methods.OUTCOME, pb.OutcomeRequest(client=OTHER_AGENT.new_client(Random(1)), sequence=1)),
    (methods.LEASE_INFO, pb.LeaseInfoRequest(lease=OTHER_AGENT.new_lease(Random(1)))),
    (methods.OPEN, vault_pb2.OpenRequest(name=b"secret/value/x/y", reason=b"cluster/prod/task/a2/t")),
    (methods.LEASE_RENEW, pb.LeaseKeepAliveRequest(lease=OTHER_AGENT.new_lease(Random(1)))),
    (methods.LEASE_KEEP_ALIVE, pb.LeaseKeepAliveRequest(lease=OTHER_AGENT.new_lease(Random(1)))),
]
"""Requests that agent/a1 is not permitted to make."""


OFFERS = {methods.SUBMIT, methods.SUBMIT_ONCE, methods.LEASE_GRANT, methods.LEASE_REVOKE}
"""Methods whose offers are authorized a second time, when they are decoded."""


async def check_forbidden_requests(client: Client, *only: Method) -> None:
    for method, request in FORBIDDEN:
        if method in (only or methods.ALL):
            code, why = await client.call(method, request)
            assert code == DENIED, f"{method.path}: {code}"
            assert why.startswith("agent/a1 may"), why


@guest
async def test_permissions_of_every_role_match_the_documentation(tmp_path):
    async with guarded(tmp_path) as guarded_node:
        await check_calls(guarded_node)
        await check_forbidden_requests(guarded_node.client("agent"))


@guest
async def test_a_node_without_a_policy_refuses_applications(tmp_path):
    async with guarded(tmp_path) as guarded_node:
        Guard(guarded_node.here.server.edge, None, Audit(None))
        code, why = await guarded_node.client(Role.APP).call(methods.GET, pb.GetRequest(keys=[b"bank/a"]))
        assert (code, "no rules" in why) == (DENIED, True)


@guest
async def test_permission_tests_fail_if_any_method_skips_authorization(tmp_path):
    async with guarded(tmp_path) as guarded_node:
        edge, agent = guarded_node.here.server.edge, guarded_node.client("agent")
        guard, allowed = edge.guard, roles_page.calls()
        assert guard is not None
        for missing in {*methods.ALL} - OFFERS:

            def with_hole(caller, method, request, missing=missing):
                if method is not missing:
                    guard(caller, method, request)

            edge.guard = with_hole
            if allowed[missing.name] != set(Role):
                with pytest.raises(AssertionError, match=missing.name):
                    await check_calls(guarded_node, missing)
            if missing in [method for method, _request in FORBIDDEN]:
                with pytest.raises(AssertionError, match=missing.name):
                    await check_forbidden_requests(agent, missing)


@guest
async def test_offers_are_authorized_by_their_mutations_and_client_id(tmp_path):
    async with guarded(tmp_path) as guarded_node:
        agent, operator = guarded_node.client("agent"), guarded_node.client("operator")
        alive, rng = b"cluster/prod/alive/a1", Random(2)
        assert await agent.offer(Put(alive, b"")) == ""
        assert "may not put alive records" in await agent.offer(Put(b"cluster/prod/alive/a2", b""))
        for client in (b"", b"0123456789abcdef", OTHER_AGENT.new_client(rng)):
            assert "client ids begin with agent/a1:" in await agent.offer(Put(alive, b""), client=client)
            assert "client ids begin with operator/a1:" in await operator.offer(Put(b"x", b""), client=client)
        lease = OTHER_AGENT.new_lease(rng)
        for mutation in (LeaseGrant(lease, 9_000), LeaseRevoke(lease), Put(alive, b"", lease)):
            assert "may not use another identity's lease" in await agent.offer(mutation)
        assert await operator.offer(LeaseGrant(lease, 9_000)) == ""
        # A large offer, whose validation is deferred, is authorized too.
        large = [Put(alive, b"x" * 100_000), Put(b"cluster/prod/alive/a2", b"")]
        assert "may not put alive records" in await agent.offer(*large)


@guest
async def test_protobuf_batch_without_a_client_id_is_committed_under_the_callers_identity(tmp_path):
    def twice(key: bytes) -> pb.SubmitRequest:
        offer = pb.Offer(mutations=[pb.Mutation(put=pb.Put(key=key))])
        return pb.SubmitRequest(batch=pb.Batch(offers=[offer, offer]))

    async with guarded(tmp_path) as guarded_node:
        agent = guarded_node.client("agent")
        for method in (methods.SUBMIT, methods.SUBMIT_ONCE):
            assert await agent.call(method, twice(b"cluster/prod/alive/a1")) == (grpc.StatusCode.OK, "")
            assert (await agent.call(method, twice(b"cluster/prod/alive/a2")))[0] == DENIED
        commits = guarded_node.here.node.tails.read(Revision(0), 1 << 20).commits
        assert [owner_of(commit.client) for commit in commits] == ["agent/a1"] * 4


@guest
async def test_granted_lease_belongs_to_the_caller(tmp_path):
    async with guarded(tmp_path) as guarded_node:
        agent = guarded_node.client("agent")
        assert agent.identity is not None
        code, _why = await agent.call(methods.LEASE_GRANT, pb.LeaseGrantRequest(ttl_ms=60_000))
        assert code == grpc.StatusCode.OK
        [lease] = guarded_node.here.node.space.leases
        assert agent.identity.owns_lease(lease)
        [commit] = guarded_node.here.node.tails.read(Revision(0), 1 << 20).commits
        assert owner_of(commit.client) == "agent/a1"
        revoke = pb.LeaseRevokeRequest(lease=lease)
        code, why = await guarded_node.client("agent", "a2").call(methods.LEASE_REVOKE, revoke)
        assert (code, "another identity's lease" in why) == (DENIED, True)
        code, _why = await agent.call(methods.LEASE_REVOKE, revoke)
        assert code == grpc.StatusCode.OK


@guest
async def test_caller_without_a_certificate_may_only_join(tmp_path):
    """Such a caller is refused even if violations of roles are only logged."""
    async with guarded(tmp_path) as guarded_node:
        guarded_node.guard(is_strict=False)
        anonymous = guarded_node.client("")
        by_method = requests(guarded_node.client("operator"), Role.OPERATOR)
        for method in methods.ALL:
            code, why = await anonymous.call(method, by_method[method])
            is_refused = method not in (methods.TRUSTED, methods.JOIN)
            assert (code == DENIED, "join first" in why) == (is_refused, is_refused), method.path
        health = generic.HEALTH_CHECK.request()
        assert await anonymous.call(generic.HEALTH_CHECK, health) == (grpc.StatusCode.OK, "")


@guest
async def test_plaintext_caller_may_do_anything_but_use_an_identitys_client_id(tmp_path):
    async with guarded(tmp_path) as guarded_node:
        here = guarded_node.here
        assert isinstance(await here.put(b"identity/x"), int)
        for client in (OTHER_AGENT.new_client(Random(1)), b"operator/ann:1"):
            packed = pack_batch(client, 0, 0, [pack_offer(1, Offer((Put(b"x", b""),)))])
            with pytest.raises(PermissionDenied, match="connect with that identity"):
                await here.connection.submit(packed)


@guest
async def test_non_strict_roles_log_violations_instead_of_refusing(tmp_path):
    async with guarded(tmp_path) as guarded_node:
        guarded_node.guard(is_strict=False)
        reader = guarded_node.client("reader")
        for key in (b"cluster/prod/task/i/1", b"cluster/prod/task/i/2", b"cluster/prod/queue/1"):
            assert await reader.offer(Put(key, b"")) == ""
        reasons = [
            entry["reason"].replace("reader/a1 may not ", "")
            for entry in guarded_node.here.log.named("roles.would_refuse")
        ]
        assert reasons == [
            "call Journal/Submit: agent, api, app, balancer, node, operator and scheduler may",
            "put task records (cluster/prod/task/i/1): api, node, operator and scheduler may",
            "call Journal/SubmitOnce: agent, api, app, balancer, node, operator and scheduler may",
            "put queue records (cluster/prod/queue/1): api, node, operator and scheduler may",
        ]
        assert "client ids" in await reader.offer(Put(b"x", b""), client=b"me"), (
            "client ids are always enforced"
        )
        events = [json.loads(line) for line in guarded_node.audit.read_text().splitlines()]
        assert {event["event"] for event in events} == {"login", "would refuse", "refused"}
        assert all(event["who"] == "reader/a1" and event["from"] for event in events)
