"""A generated gRPC client with default settings works against any of three real nodes."""

import re
import sys
from contextlib import ExitStack
from pathlib import Path

import grpc
import msgpack
import pytest
from grpc_tools import protoc

from journal.offers import Offer, Put
from journal.once import Once
from journal.rpc.pb import journal_pb2 as pb
from journal.sync import connect
from synod.local import LocalCluster

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]


@pytest.fixture(scope="module")
def processes(tmp_path_factory):
    """Three nodes with a long election timeout: these tests do not retry, so load must cause no election."""
    calm = "--election-timeout-ms", "2500"
    cluster = LocalCluster.create(tmp_path_factory.mktemp("plain"), nodes=3, node_args=calm)
    cluster.start()
    try:
        cluster.wait_ready(60.0)
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture
def generated(tmp_path, monkeypatch):
    outputs = f"--python_out={tmp_path}", f"--grpc_python_out={tmp_path}"
    assert protoc.main(["", f"-I{ROOT / 'protos'}", *outputs, "journal.proto"]) == 0
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setitem(sys.modules, "journal_pb2", pb)  # one process can define the messages only once
    yield __import__("journal_pb2_grpc")
    del sys.modules["journal_pb2_grpc"]


@pytest.fixture
def follower(processes):
    processes.wait_ready(30.0)
    return processes.endpoints[processes.leader() % 3]


@pytest.fixture
def stub(generated, follower):
    with grpc.insecure_channel(follower) as channel:
        yield generated.JournalStub(channel)


def submit(stub, *mutations, client=b"", **conditions):
    batch = pb.Batch(client=client, offers=[pb.Offer(mutations=mutations, **conditions)])
    return stub.SubmitOnce(pb.SubmitRequest(batch=batch)).verdicts.verdicts[0].accepted


def put(key, lease=0):
    return pb.Mutation(put=pb.Put(key=key, value=b"1", lease=lease))


@pytest.mark.usefixtures("generated")
def test_tutorial_client_commits_exactly_once_across_a_leader_kill(processes, capsys):
    code = re.search(
        r"```python\n(.*?)```", (ROOT / "docs/tutorials/any-language.md").read_text(), re.DOTALL
    )[1]
    code = re.sub(r"ipv4:[\d.:,]+", f"ipv4:{','.join(processes.endpoints)}", code)
    exec(code, example := {})
    assert capsys.readouterr().out.startswith("accepted: ")
    add = pb.Mutation(adjust=pb.Adjust(key=b"plain/count", deltas={"n": pb.Number(integer=1)}))
    with connect(processes.endpoints) as journal, ExitStack() as restart:
        journal.put(b"plain/count", msgpack.packb({}))
        for number in range(20):
            if number == 10:
                processes.kill_node(leader := processes.leader())
                restart.callback(processes.start_node, leader)
            assert example["submit"](pb.Offer(mutations=[add])).accepted
        assert msgpack.unpackb(journal.get(b"plain/count").value) == {"n": 20}


def test_retry_is_deduplicated_but_reusing_an_id_for_another_offer_fails(stub):
    first = submit(stub, put(b"plain/first"), client=b"forgetful")
    assert submit(stub, put(b"plain/first"), client=b"forgetful") == first
    with pytest.raises(grpc.RpcError, match=r"INVALID_ARGUMENT(?s:.*)used 0 for another offer"):
        submit(stub, put(b"plain/second"), client=b"forgetful")


def test_one_shot_client_given_only_a_follower_has_its_offer_forwarded(follower, monkeypatch):
    once, asked = Once([follower]), set()
    ask = once._ask
    monkeypatch.setattr(once, "_ask", lambda endpoint, *rest: asked.add(endpoint) or ask(endpoint, *rest))
    assert isinstance(once.offer(Offer((Put(b"plain/once", b"1"),))), int) and asked == {follower}


def test_keys_of_a_large_lease_are_paged_and_its_revocation_is_tailed_in_parts(stub):
    lease = stub.LeaseGrant(pb.LeaseGrantRequest(ttl_ms=600_000)).lease
    keys = [b"plain/%04000d" % number for number in range(1100)]
    for start in range(0, len(keys), 220):
        before = submit(stub, *(put(key, lease) for key in keys[start : start + 220]))
    [kept] = stub.LeaseKeepAlive(iter([pb.LeaseKeepAliveRequest(lease=lease)]))
    [refused] = stub.LeaseKeepAlive(iter([pb.LeaseKeepAliveRequest(lease=lease, leader_only=True)]))
    assert (kept.ttl_ms, refused.error.code) == (600_000, pb.ERROR_CODE_NOT_LEADER)

    listed, page = [], pb.LeaseInfoReply(next=b"")
    while page.HasField("next"):
        page = stub.LeaseInfo(pb.LeaseInfoRequest(lease=lease, start=page.next, limit_bytes=1 << 20))
        listed += page.keys
    assert listed == keys

    ended = stub.LeaseRevoke(pb.LeaseRevokeRequest(lease=lease)).revision
    tail, changes = stub.Tail(pb.TailRequest(after=before, prefixes=[b"plain/"], in_parts=True)), []
    for message in tail:
        assert message.first == before + 1
        before = message.last
        changes += [*message.part, *(change for commit in message.commits for change in commit.changes)]
        if message.commits:
            break
    tail.cancel()
    assert before >= ended == message.commits[0].revision
    assert sorted(change.key for change in changes) == keys


def test_submit_stream_delivers_all_results_when_rejections_exceed_one_grpc_message(stub):
    expect = [pb.Expect(key=b"plain/%04000d" % 0, revision=1)]
    batch = pb.Batch(offers=[pb.Offer(expect=expect, mutations=[put(b"plain/never")])] * 100)
    replies = stub.Submit(iter([pb.SubmitRequest(id=number, batch=batch) for number in range(12)]))
    assert sum(len(reply.results) for reply in replies) == 12
