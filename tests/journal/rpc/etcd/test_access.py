"""Certificates and roles apply to etcd's API as to the native one, over gRPC and JSON."""

import ssl

import grpc
import httpx
import pytest

from cluster.access.policy import Roles
from journal.offers import Put
from journal.rpc.pb import etcd_election_pb2 as election_pb
from journal.rpc.pb import etcd_lock_pb2 as lock_pb
from journal.rpc.pb import etcd_pb2 as pb
from journal.rpc.server.guard import Guard
from journal.security.access import Access
from journal.security.audit import Audit
from journal.security.authority import Authority
from journal.security.credentials import OWN, TRUSTED, Tls, host_name_of
from journal.security.identity import Role, owner_of
from journal.security.records import REVOKED, pack_revoked
from tests.journal.rpc.etcd.harness import on_a_node
from tests.journal.rpc.harness import CLUSTER
from tests.journal.rpc.secure import made
from tests.support.journal.etcd import Client, txn
from tests.support.waiting import DEADLINE_S

DENIED = ("PERMISSION_DENIED", "etcdserver: permission denied")
STATUS = [pb.StatusRequest(), pb.MemberListRequest(), pb.AlarmRequest()]
READS = [
    pb.RangeRequest(key=b"a"),
    txn([pb.Compare(key=b"a")]),
    pb.WatchRequest(create_request={"key": b"a"}),
    pb.LeaseTimeToLiveRequest(ID=1),
    pb.LeaseLeasesRequest(),
]
WRITES = [
    pb.PutRequest(key=b"a"),
    txn(success=[pb.PutRequest(key=b"a")]),
    pb.DeleteRangeRequest(key=b"a", range_end=b"b"),
    pb.LeaseGrantRequest(TTL=600),
    pb.LeaseKeepAliveRequest(ID=1),
    lock_pb.LockRequest(name=b"l", lease=1),
    lock_pb.UnlockRequest(key=b"l/1"),
    election_pb.CampaignRequest(name=b"e", lease=1),
    pb.CompactionRequest(revision=1),
    pb.LeaseRevokeRequest(ID=1),
]


class Secured:
    def __init__(self, folder):
        self.folder, self.authority = folder, Authority.new(CLUSTER)
        self.own = made(folder / "own", self.authority, "node", "1")

    def run(self, test, tls=Tls.REQUIRE):
        def guarded(node):
            Guard(node.here.server.edge, Roles(), Audit(None))
            self.endpoint = node.here.endpoint
            test(node)

        on_a_node(guarded, access=Access(self.own, tls))()

    def pem(self, role):
        return role and made(self.folder / role, self.authority, role, "x").folder / OWN

    def grpc(self, role):
        own = role and self.pem(role).read_bytes()
        credentials = grpc.ssl_channel_credentials(self.authority.pem, own, own)
        return Client(
            self.endpoint, credentials, [("grpc.ssl_target_name_override", host_name_of(Role.NODE))]
        )

    def http(self, role):
        context = ssl.create_default_context(cafile=self.own.folder / TRUSTED)
        context.check_hostname = False
        if role:
            context.load_cert_chain(self.pem(role))
        return httpx.Client(
            base_url=f"https://{self.endpoint}", verify=context, trust_env=False, timeout=DEADLINE_S
        )


@pytest.fixture
def secured(tmp_path):
    return Secured(tmp_path)


def test_certificate_roles_have_the_same_permissions_in_etcds_api_as_in_the_native_one(secured):
    def test(node):
        with secured.grpc("operator") as operator:
            operator(pb.LeaseGrantRequest(ID=1, TTL=600))
        for role, allowed in (
            (None, []),
            ("agent", STATUS),
            ("reader", STATUS + READS),
            ("scheduler", STATUS + READS),
            ("operator", STATUS + READS + WRITES),
        ):
            with secured.grpc(role) as etcd:
                outcomes = [(request, etcd.outcome(request)) for request in STATUS + READS + WRITES]
            assert [request for request, outcome in outcomes if not isinstance(outcome, tuple)] == allowed, (
                role
            )
            assert {outcome for _request, outcome in outcomes if isinstance(outcome, tuple)} <= {DENIED}
        commits = node.here.node.tails.read(0, 2**20).commits
        assert {owner_of(commit.client) for commit in commits} == {"operator/x"}

    secured.run(test)


def test_json_gateway_enforces_the_same_permissions(secured):
    def test(node):
        for role, expected in ((None, [403, 403]), ("reader", [200, 403]), ("operator", [200, 200])):
            with secured.http(role) as http:
                replies = [http.post(f"/v3/kv/{verb}", json={"key": "YQ=="}) for verb in ("range", "put")]
                assert [reply.status_code for reply in replies] == expected
        with httpx.Client(base_url=f"http://{secured.endpoint}", trust_env=False, verify=False) as plain:
            reply = plain.post("/v3/kv/range", json={"key": "YQ=="})
            assert (reply.status_code, "TLS only" in reply.text) == (403, True)
            assert plain.post("/v3/kv/put", content=bytes(20_000)).status_code == 413
        assert "TLS only" in node.etcd.outcome(pb.RangeRequest(key=b"a"))[1]

    secured.run(test)


def test_revoking_a_certificate_ends_its_json_watch(secured):
    def test(node):
        watch = {"create_request": {"key": "YQ=="}}
        with secured.http("reader") as http, http.stream("POST", "/v3/watch", json=watch) as reply:
            lines = reply.iter_lines()
            next(lines)
            node.offer(Put(REVOKED + b"reader/x", pack_revoked(2**160)))
            with pytest.raises((httpx.RemoteProtocolError, httpx.ReadError)):
                next(lines)
            assert "was revoked" in http.post("/v3/kv/range", json={"key": "YQ=="}).text

    secured.run(test, Tls.LOCAL)


def test_unauthenticated_caller_is_refused_before_request_validation(secured):
    def test(_node):
        with secured.grpc(None) as etcd, secured.http(None) as http:
            assert etcd.outcome(pb.PutRequest()) == DENIED
            assert http.post("/v3/kv/txn", content=b"not JSON").status_code == 403

    secured.run(test)
