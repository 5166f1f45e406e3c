"""Applications share a secure cluster of three nodes. They call a follower, so their writes are forwarded."""

import base64
import ssl
from contextlib import ExitStack
from functools import partial
from itertools import islice
from random import Random
from threading import Event

import grpc
import httpx
import pytest

from journal import recipes, sync
from journal.client import OfferRejected
from journal.errors import PermissionDenied, QuotaExceeded
from journal.keys import TupleKeys
from journal.offers import LeaseGrant, Offer, Put
from journal.rpc import methods
from journal.rpc.pb import etcd_pb2 as pb
from journal.rpc.pb import journal_pb2
from journal.rpc.pb.etcd_election_pb2 import LeaderRequest
from journal.rpc.pb.etcd_lock_pb2 import LockRequest, UnlockRequest
from journal.rpc.server.usage import LEASES_PER_PAGE
from journal.security.credentials import OWN, TRUSTED, Credentials
from journal.security.records import issued_key
from journal.security.registrar import hosts_in
from tests.support.journal.etcd import Client, txn
from tests.support.secure_machines import Machines
from tests.support.waiting import DEADLINE_S, until
from tests.synod.cli.conftest import synod_alone

pytestmark = pytest.mark.slow

DENIED = ("PERMISSION_DENIED", "etcdserver: permission denied")


class Site:
    def __init__(self, machines, stack):
        self.machines, self.stack = machines, stack
        self.endpoints, self.operator = machines.target[1].split(","), machines.folder / machines.target[3]
        leader = self.journal(self.operator).status().leader
        self.follower = self.endpoints[leader % len(self.endpoints)]

    def issue(self, name, *options):
        folder, node = self.machines.folder / name, self.machines.folder / "node 1"
        done = synod_alone("ca", "issue", "app", name, *options, f"--dir={folder}", f"--node-dir={node}")
        assert done.code == 0, done
        return folder

    def journal(self, folder):
        return self.stack.enter_context(sync.connect(self.endpoints, identity=folder))

    def etcd(self, folder):
        own = (folder / OWN).read_bytes()
        tls = grpc.ssl_channel_credentials((folder / TRUSTED).read_bytes(), own, own)
        return self.stack.enter_context(Client(self.follower, tls))

    def http(self, folder):
        context = ssl.create_default_context(cafile=folder / TRUSTED)
        context.load_cert_chain(folder / OWN)
        options = {"verify": context, "trust_env": False, "timeout": DEADLINE_S}
        return self.stack.enter_context(httpx.Client(base_url=f"https://{self.follower}", **options))

    def call(self, folder, method, request):
        """Call the journal's API at the follower."""
        stub = self.etcd(folder).channel.unary_unary(method.path, methods.encode, method.decode_reply)
        return stub(request, timeout=DEADLINE_S)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    machines = Machines(tmp_path_factory.mktemp("applications"))
    with ExitStack() as stack:
        stack.callback(machines.stop)
        for node in ("node 1", "node 2", "node 3"):
            machines.start(node, "--roles", "warn")  # which must not apply to applications
        ready = machines.synod("status", "--wait", "120")
        assert ready.code == 0, ready
        yield Site(machines, stack)


def first_commits(tail, count):
    return list(islice((commit for message in tail for commit in message.commits), count))


def test_a_grant_lasts_from_its_token_through_renewal_until_revocation(site, synod):
    options = "--name", "viewer", "--prefix", "menu/", "--prefix", "news/", "--read-only", "--json"
    token = synod("token", "create", "app", *options, *site.machines.target).json["token"]
    folder, at = site.machines.folder / "viewer", site.machines.target[:2]
    assert synod("join", token, *at, "--dir", str(folder)).code == 0
    viewer, joined = (*at, "--identity", str(folder)), (folder / OWN).read_bytes()
    site.journal(site.operator).put(b"news/a", b"fresh")
    assert synod("ca", "renew", *viewer).code == 0
    assert (folder / OWN).read_bytes() != joined and hosts_in((folder / OWN).read_bytes()) == []
    assert "menu/, news/ (read-only)" in synod("ca", "list", *site.machines.target).out
    listed = synod("ca", "list", "--json", *site.machines.target).json["identities"]
    assert next(each for each in listed if each["who"] == "app/viewer")["prefixes"] == ["menu/", "news/"]
    assert "fresh" in synod("get", "news/a", *viewer).out
    assert "its keys begin with menu/, news/" in synod("get", "other", *viewer).err
    assert "it is read-only" in synod("put", "news/a", "b", *viewer).err
    etcd = site.etcd(folder)
    assert etcd.items(b"news/", b"news0") == {}
    for write in (pb.PutRequest(key=b"news/a"), pb.LeaseGrantRequest(TTL=60)):
        assert etcd.outcome(write) == DENIED
    assert synod("revoke", "app/viewer", *site.machines.target).code == 0
    until(lambda: "app/viewer was revoked" in synod("get", "news/a", *viewer).err)
    assert synod("revoke", "app/unseen", "--unlisted", *site.machines.target).code == 0


def test_an_application_that_uses_only_etcds_api_can_be_revoked_by_name(site, synod):
    etcd = site.etcd(site.issue("quiet", "--prefix=quiet/"))
    etcd.put(b"quiet/a")
    until(lambda: synod("revoke", "app/quiet", *site.machines.target).code == 0)
    until(lambda: isinstance(etcd.outcome(pb.RangeRequest(key=b"quiet/a")), tuple))


@pytest.mark.parametrize(
    ("words", "why"),
    [
        (["app"], "needs 1 to 16 prefixes"),
        (["app", "--prefix="], "cannot be empty"),
        (["app", "--prefix=shop/", "--prefix=clu"], "overlaps cluster/"),
        (["app", "--prefix=etcd/shop/"], "all keys of etcd's API"),
        (["operator", "--prefix=shop/"], "are for the role app"),
        (["operator", "--read-only"], "are for the role app"),
    ],
)
def test_a_bad_grant_is_not_issued(site, synod, tmp_path, words, why):
    assert why in synod("token", "create", *words, "--name=a", *site.machines.target).err
    assert why in synod("ca", "issue", *words, "a", f"--dir={tmp_path}/a", f"--node-dir={tmp_path}").err


def test_the_journals_api_shows_an_application_nothing_of_others(site):
    folder = site.issue("shop", "--prefix=shop/")
    shop, operator = site.journal(folder), site.journal(site.operator)
    before = shop.revision()
    operator.offer(Offer((Put(b"shop/a", b"1"), Put(b"bank/a", b"1")), label="private"))
    shop.offer(Offer((Put(b"shop/b", b"2"),), label="own"))
    with operator.tail(before, [b"shop/"]) as tail:  # its encoded commits must not be reused
        assert first_commits(tail, 1)[0].label == "private"
    with shop.tail(before, [b"shop/"]) as tail:
        foreign, own = first_commits(tail, 2)
    assert (foreign.client, foreign.label, len(foreign.changes), own.label) == (b"", "", 1, "own")
    with pytest.raises(OfferRejected) as conflict:
        shop.offer(Offer((Put(b"shop/a", b"2"),), expect=((b"shop/a", 0),)))
    assert (conflict.value.receipt.key, conflict.value.receipt.label) == (b"shop/a", "")
    for refused in (partial(shop.get, b"bank/a"), partial(shop.scan, b"", b""), partial(shop.put, b"a", b"")):
        with pytest.raises(PermissionDenied):
            refused()
    with pytest.raises(PermissionDenied), shop.tail(0) as tail:
        next(tail)
    outcome = journal_pb2.OutcomeRequest(client=Credentials(site.operator).identity.new_client(Random(1)))
    put = journal_pb2.SubmitRequest(batch={"offers": [{"mutations": [{"put": {"key": b"bank/a"}}]}]})
    for method, request in ((methods.OUTCOME, outcome), (methods.SUBMIT_ONCE, put)):
        with pytest.raises(grpc.RpcError, match="PERMISSION_DENIED"):
            site.call(folder, method, request)
    heartbeat = journal_pb2.StatusRequest(heartbeat={"program": "api", "name": "a", "is_listed": True})
    site.call(site.operator, methods.STATUS, heartbeat)
    assert site.call(site.operator, methods.STATUS, journal_pb2.StatusRequest()).processes
    assert not site.call(folder, methods.STATUS, journal_pb2.StatusRequest()).processes


def test_recipes_work_within_a_prefix(site):
    jobs = site.journal(site.issue("jobs", "--prefix=jobs/"))
    with recipes.lock(jobs, b"jobs/lock") as held, recipes.semaphore(jobs, b"jobs/permits", 2):
        jobs.offer(held.fenced(Put(b"jobs/done", b"1")))
    recipes.enqueue(jobs, b"jobs/queue", b"first")
    with recipes.take(jobs, b"jobs/queue") as taken:
        assert taken.value == b"first"
    assert recipes.count(jobs, b"jobs/count") == 1


def test_tuple_keys_consumers_and_retries_work_within_a_prefix(site):
    app, keys, stop = site.journal(site.issue("app", "--prefix=app/")), TupleKeys(b"app/"), Event()
    for name in ("anna", "ann"):
        app.put(keys.pack((name, 1)), b"")

    def copy(transaction, commit):
        assert [(keys.unpack(change.key), change.previous) for change in commit.changes] == [
            (("ann", 1), None)
        ]
        transaction.put(keys.pack(("copy",)), b"")
        stop.set()

    recipes.consume(app, b"app/view", copy, prefixes=[keys.pack(("ann",))], previous=True, stop=stop)
    assert len(app.scan(*keys.range()).items) == 3
    recipes.enqueue(app, b"app/queue", b"bad")
    with pytest.raises(LookupError), recipes.take(app, b"app/queue", retry_delay_s=3600):
        raise LookupError
    with pytest.raises(recipes.NotInTime), recipes.take(app, b"app/queue", timeout_s=0):
        pass


def test_etcds_api_confines_keys_and_leases(site):
    folder = site.issue("one", "--prefix=one/")
    one, two, operator = (
        site.etcd(folder),
        site.etcd(site.issue("two", "--prefix=two/")),
        site.etcd(site.operator),
    )
    own, other = (each(pb.LeaseGrantRequest(TTL=600)).ID for each in (one, two))
    revision = one.put(b"one/a", lease=own)
    two.put(b"two/a", lease=other)
    past = txn(success=[pb.RangeRequest(key=b"one/a", revision=revision), pb.PutRequest(key=b"one/b")])
    assert one(past).responses[0].response_range.count == 1
    assert [lease.ID for lease in one(pb.LeaseLeasesRequest()).leases] == [own]
    foreign = pb.RangeRequest(key=b"two/a")
    refused = [
        foreign,
        pb.RangeRequest(key=b"one/", range_end=b"\0", count_only=True),
        pb.PutRequest(key=b"two/absent", ignore_value=True),
        pb.PutRequest(key=b"one/a", lease=12345),
        pb.DeleteRangeRequest(key=b"one/", range_end=b"two0"),
        txn([pb.Compare(key=b"two/a")]),
        txn([pb.Compare(key=b"one/a", range_end=b"z")]),
        txn(success=[pb.PutRequest(key=b"one/a"), txn(success=[foreign])]),
        txn(failure=[foreign]),
        pb.CompactionRequest(revision=1),
        LockRequest(name=b"two", lease=own),
        LockRequest(name=b"one/lock", lease=other),
        UnlockRequest(key=b"two/a"),
        LeaderRequest(name=b"two"),
    ]
    one(UnlockRequest(key=one(LockRequest(name=b"one/lock", lease=own)).key))
    with pytest.raises(grpc.RpcError, match="permission denied"):
        next(one.observe(LeaderRequest(name=b"two")))
    for lease in (other, 12345, -1):
        refused += [pb.LeaseGrantRequest(ID=lease, TTL=60), pb.LeaseRevokeRequest(ID=lease)]
        refused += [pb.LeaseKeepAliveRequest(ID=lease), pb.LeaseTimeToLiveRequest(ID=lease, keys=True)]
    assert [request for request in refused if one.outcome(request) != DENIED] == []
    with one.watch(key=b"one/", range_end=b"\0", start_revision=1) as watch:
        assert (answer := next(watch)).canceled and answer.cancel_reason.endswith(DENIED[1])
        watch.send(pb.WatchRequest(create_request={"key": b"one/a", "start_revision": revision}))
        assert next(watch).created and next(watch).events[0].kv.key == b"one/a"

    operator.put(b"two/b", lease=own)  # as after a collision of two names' digests
    assert one(pb.LeaseTimeToLiveRequest(ID=own, keys=True)).keys == [b"one/a"]
    assert site.call(folder, methods.LEASE_INFO, journal_pb2.LeaseInfoRequest(lease=own)).keys == [
        b"etcd/one/a"
    ]
    assert one.outcome(pb.LeaseRevokeRequest(ID=own)) == DENIED
    operator.put(b"two/b")
    one(pb.LeaseRevokeRequest(ID=own))
    assert one.items(b"one/", b"one0") == {b"one/b": b""}

    copied = operator(pb.LeaseGrantRequest(ID=0x694D << 48, TTL=600)).ID  # as by copy-etcd
    operator.put(b"one/b", lease=copied)
    assert one.outcome(pb.LeaseKeepAliveRequest(ID=copied)) == DENIED
    one.put(b"one/b", lease=one(pb.LeaseGrantRequest(TTL=600)).ID)
    operator(pb.LeaseRevokeRequest(ID=copied))
    assert one.items(b"one/", b"one0") == {b"one/b": b"v"}


def test_locks_and_elections_obey_the_prefixes(site):
    def post(path, **fields):
        reply = http.post(f"/v3/{path}", json=fields)
        return reply.json() if reply.is_success else reply.status_code

    http, operator = site.http(site.issue("locker", "--prefix=mine/")), site.http(site.operator)
    own, foreign = (base64.b64encode(name).decode() for name in (b"mine/x", b"theirs/x"))
    assert "header" in post("lock/unlock", key=post("lock/lock", name=own)["key"])
    lease = post("lease/grant", TTL=600)["ID"]
    leader = post("election/campaign", name=own, lease=lease)["leader"]
    assert "header" in post("election/proclaim", leader=leader, value="eA==")
    with http.stream("POST", "/v3/election/observe", json={"name": own}) as reply:
        assert "eA==" in next(reply.iter_lines())
    assert "header" in post("election/resign", leader=leader)

    leader = operator.post("/v3/election/campaign", json={"name": foreign}).json()["leader"]
    refused = [post(path, name=foreign, lease=lease) for path in ("lock/lock", "election/campaign")]
    refused += [post(f"election/{verb}", name=foreign) for verb in ("leader", "observe")]
    refused += [post(f"election/{verb}", leader=leader) for verb in ("proclaim", "resign")]
    refused += [post("lock/unlock", key=leader["key"]), post("lock/lock", name=own, lease=leader["lease"])]
    assert refused == [403] * 8


def test_two_patroni_clusters_do_not_see_each_other(site):
    """These are the calls of Patroni's ``Etcd3`` class, which speaks JSON."""

    def key(scope, name=""):
        return base64.b64encode(f"/service/{scope}{name}".encode()).decode()

    def post(scope, path, **fields):
        reply = clients[scope].post(f"/v3/{path}", json=fields)
        return reply.json() if reply.is_success else reply.status_code

    clients = {scope: site.http(site.issue(scope, f"--prefix=/service/{scope}/")) for scope in ("a", "b")}
    for scope, other in ("ab", "ba"):
        assert clients[scope].get("/version").is_success
        assert len(post(scope, "cluster/member/list")["members"]) == 3
        lease = post(scope, "lease/grant", TTL=30)["ID"]
        assert post(scope, "lease/keepalive", ID=lease)["result"]["TTL"] == "30"
        post(scope, "kv/put", key=key(scope, "/members/one"), value="eA==", lease=lease)
        leader = {"key": key(scope, "/leader")}
        absent = [{**leader, "target": "CREATE", "create_revision": "0"}]
        take = [{"request_put": {**leader, "value": "eA==", "lease": lease}}]
        assert post(scope, "kv/txn", compare=absent, success=take)["succeeded"]
        own, foreign = ({"key": key(name, "/"), "range_end": key(name, "0")} for name in (scope, other))
        assert post(scope, "kv/range", **own)["count"] == "2"
        watch = {"create_request": {**own, "start_revision": 1}}
        with clients[scope].stream("POST", "/v3/watch", json=watch) as reply:
            assert any("events" in line for line in reply.iter_lines())
        assert post(scope, "kv/range", **foreign) == post(scope, "kv/deleterange", **foreign) == 403
        assert post(scope, "kv/deleterange", **leader)["deleted"] == "1"


def test_one_quota_holds_in_both_apis_until_the_operator_raises_it(site, synod):
    folder, target = site.issue("small", "--prefix=small/"), site.machines.target
    journal, etcd = site.journal(folder), site.etcd(folder)
    assert synod("quota", "set", "app/small", "--bytes=1M", "--leases=1", *target).code == 0
    changed = synod("quota", "set", "app/small", "--tails=1", "--json", *target).json
    assert changed["quota"] == {"bytes": 1 << 20, "leases": 1, "tails": 1}
    etcd.put(b"small/a", bytes(1_000_000), lease=etcd(pb.LeaseGrantRequest(TTL=600)).ID)
    with pytest.raises(OfferRejected, match="`synod quota set app/small --bytes SIZE` raises it"):
        journal.put(b"small/b", bytes(50_000))
    for request in (pb.PutRequest(key=b"small/b", value=bytes(50_000)), pb.LeaseGrantRequest(TTL=600)):
        status, text = etcd.outcome(request)
        assert status == "RESOURCE_EXHAUSTED" and "synod quota set app/small" in text
    with pytest.raises(grpc.RpcError, match=r"(?s)RESOURCE_EXHAUSTED.*quota of 1 leases"):
        site.call(folder, methods.LEASE_GRANT, journal_pb2.LeaseGrantRequest(ttl_ms=60_000))
    with etcd.watch(key=b"small/a") as watch, etcd.watch(key=b"small/a") as second:
        assert sorted("--tails N" in next(stream).cancel_reason for stream in (watch, second)) == [
            False,
            True,
        ]
        listed = synod("quota", "list", "--apps", "--json", *target).json["applications"]
    used = next(row["used"] for row in listed if row["application"] == "app/small")
    assert used == {"bytes": 1_000_076, "leases": 1, "leased_keys": 2, "tails": 1}
    assert "976.6 KiB of 1.0 MiB" in synod("quota", "list", "--apps", *target).out
    operator = site.journal(site.operator)
    warning = until(lambda: dict(operator.status().quota_warnings).get("small"))
    assert "app/small uses 1,000,076 of its 1,048,576 stored bytes" in warning
    assert "app/small uses 1 of its 1 leases" in warning
    assert not journal.status().quota_warnings
    assert synod("quota", "set", "app/small", "--tails=0", "--bytes=none", *target).code == 0
    with (
        pytest.raises(QuotaExceeded, match="--tails N"),
        journal.tail(journal.revision(), [b"small/"]) as tail,
    ):
        first_commits(tail, 1)
    journal.put(b"small/b", bytes(50_000))
    assert "default quota: 2.0 GiB, 10000 leases" in synod("quota", "rm", "app/small", *target).out
    assert etcd(pb.LeaseGrantRequest(TTL=600)).ID


@pytest.mark.parametrize(
    ("words", "why"),
    [
        (["app/shop"], "give --bytes, --leases or --tails"),
        (["app/shop", "--weight=2", "--leases=1"], "takes only --bytes"),
        (["shop", "--leases=1"], "such as app/shop"),
        (["app/a b", "--leases=1"], "is not 1 to 40 letters"),
        (["app/shop", "--leases=-1"], "not in the range"),
        (["app/shop", "--bytes=99999999T"], "`none` stands for no limit"),
    ],
)
def test_a_bad_quota_is_not_set(site, synod, words, why):
    done = synod("quota", "set", *words, *site.machines.target)
    assert done.code == 64 and why in done.err, done


def test_the_list_shows_a_quota_that_is_unused_or_malformed(site, synod):
    target = site.machines.target
    assert synod("quota", "set", "app/shpo", "--bytes=10", *target).code == 0
    listed = synod("quota", "list", "--apps", *target)
    assert "0 B of 10.0 MiB" in listed.out and "has not seen app/shpo" in listed.err
    assert "malformed" not in listed.err
    for junk in (b"junk", b'{"bytes": "1G"}'):
        site.journal(site.operator).put(b"identity/quota/app/shpo", junk)
        assert "the quota of app/shpo is malformed" in synod("quota", "list", "--apps", *target).err
    assert synod("quota", "rm", "app/shpo", *target).code == 0


def test_status_warns_of_a_malformed_quota(site, synod):
    target = site.machines.target
    site.journal(site.issue("typo", "--prefix=typo/")).put(b"typo/a", b"")
    site.journal(site.operator).put(b"identity/quota/app/typo", b'{"bytes": "1G"}')
    until(lambda: "the quota of app/typo is malformed" in synod("status", *target).err)
    assert synod("quota", "rm", "app/typo", *target).code == 0


def test_only_a_revocation_of_an_unknown_identity_suggests_unlisted(site, synod):
    for verb in ("list", "revoke"):
        done = synod("lease", verb, "--owner=app/nobody", *site.machines.target)
        assert done.code == 64 and "synod ca list" in done.err and "--unlisted" not in done.err
    done = synod("revoke", "app/nobody", *site.machines.target)
    assert done.code == 64 and "--unlisted" in done.err


def test_the_operator_lists_and_ends_leases_and_so_does_a_revocation(site, synod):
    folder, target = site.issue("many", "--prefix=many/"), site.machines.target
    journal, first = site.journal(folder), Credentials(folder).identity.leases.start
    other = synod("lease", "grant", "600", "--json", *target).json["lease"]

    def listed(*options):
        leases = synod("lease", "list", "--json", *options, *target).json.get("leases", ())
        return {row["lease"]: row["owner"] for row in leases}

    journal.offer(Offer((LeaseGrant(first, 86_400_000),)))
    site.etcd(folder)(pb.LeaseGrantRequest(TTL=86_400))
    until(lambda: synod("lease", "list", *target).out.count("app/many") == 2)
    assert synod("lease", "revoke", "--owner=app/many", "--json", *target).json == {"revoked": 2}
    two_pages = range(first, first + LEASES_PER_PAGE + 1)
    journal.offer_many([Offer((LeaseGrant(lease, 86_400_000),)) for lease in two_pages])
    assert listed("--owner=many") == dict.fromkeys(two_pages, "app/many")
    assert synod("revoke", "app/many", *target).code == 0
    operator = site.journal(site.operator)
    until(lambda: operator.status().leases < 100 and not listed("--owner=app/many"))
    assert listed()[other].startswith("operator/")


def test_a_revocation_ends_the_leases_of_an_earlier_certificate_with_other_prefixes(site, synod):
    folder, operator = site.issue("moved", "--prefix=before/"), site.journal(site.operator)
    earlier = Credentials(folder).identity.leases.start
    site.journal(folder).offer(Offer((LeaseGrant(earlier, 86_400_000), Put(b"before/a", b"", earlier))))

    options = f"--dir={folder}-again", f"--node-dir={site.machines.folder / 'node 1'}"
    assert synod("ca", "issue", "app", "moved", "--prefix=after/", *options).code == 0
    later = Credentials(folder.with_name("moved-again")).identity.leases.start
    again = site.journal(folder.with_name("moved-again"))
    again.offer(Offer((LeaseGrant(later, 86_400_000), Put(b"after/a", b"", later))))
    until(lambda: (record := operator.get(issued_key("app/moved"))) and b"earlier_leases" in record.value)
    assert synod("revoke", "app/moved", *site.machines.target).code == 0
    until(lambda: operator.get(b"before/a") is None and operator.get(b"after/a") is None)
