"""etcd's JSON gateway: HTTP/1.1 on the gRPC port."""

import base64
import json
import socket
from dataclasses import replace
from random import Random
from unittest.mock import Mock

import httpx
import pytest
from google.protobuf import json_format
from grpc_reflection.v1alpha import reflection_pb2, reflection_pb2_grpc

from journal.rpc import methods
from journal.rpc.call import CallFailed
from journal.rpc.etcd import gateway, ranges, view
from journal.rpc.etcd.api import METHODS
from journal.rpc.etcd.gateway import parse
from journal.rpc.pb import etcd_pb2 as pb
from journal.rpc.pb.etcd_pb2 import PutRequest, TxnRequest
from journal.util.endpoints import host_port
from tests.journal.rpc.etcd.harness import on_a_node
from tests.support.journal.dispatcher import dispatcher_of
from tests.support.journal.etcd import txn
from tests.support.waiting import DEADLINE_S, until


def http_of(node):
    return httpx.Client(
        base_url=f"http://{node.here.endpoint}", trust_env=False, timeout=DEADLINE_S, verify=False
    )


@on_a_node
def test_calls_use_etcds_json_format(node):
    large = base64.b64encode(Random(1).randbytes(1_500_000)).decode()
    with http_of(node) as http:
        assert http.get("/version").json() == {"etcdserver": "3.5.30", "etcdcluster": "3.5.0"}
        assert http.get("/health").json() == {"health": "true"}
        assert http.post("/v3/lease/grant", json={"ID": 7, "TTL": "600"}).json()["TTL"] == "600"
        put = http.post("/v3/kv/put", json={"key": "YQ==", "value": large, "lease": "7", "unknown": 1})
        assert put.is_success, put.text[:300]
        [kv] = http.post("/v3beta/kv/range", json={"key": "YQ=="}).json()["kvs"]
        revisions = {"create_revision": "2", "mod_revision": "2", "version": "1"}
        assert kv == {"key": "YQ==", "value": large, "lease": "7", **revisions}
        renewals = http.post("/v3/lease/keepalive", content=b'{"ID":7}\n{"ID":8}').text.splitlines()
        assert {json.loads(line)["result"].get("TTL") for line in renewals} == {"600", None}
        assert http.post("/v3/cluster/member/list").json()["members"][0]["clientURLs"] == [
            "http://127.0.0.1:1"
        ]


@pytest.mark.parametrize("key", ["+/+/", "-_-_", "+/\r\n+/"])
@pytest.mark.parametrize("put", ["request_put", "requestPut"])
def test_nested_bytes_are_read_in_either_alphabet(key, put):
    body = json.dumps({"success": [{put: {"key": key}}]}).encode()
    [txn] = parse(body, TxnRequest)
    assert txn.success[0].request_put.key == b"\xfb\xff\xbf"


@pytest.mark.parametrize("value", ["!!!!", "YQ==YQ==", "my-value!", "a b", "YWFhY", "é"])
def test_text_that_is_not_base64_is_refused(value):
    with pytest.raises(CallFailed, match="not a PutRequest"):
        parse(json.dumps({"key": "YQ==", "value": value}).encode(), PutRequest)


def test_a_boolean_is_no_enum():
    with pytest.raises(CallFailed, match="result is a boolean"):
        parse(b'{"compare": [{"result": true}]}', TxnRequest)


@on_a_node
def test_only_the_probes_of_readiness_fail_without_a_leader(node, monkeypatch):
    probes = "/livez", "/health?serializable=true", "/readyz", "/health", "/health?serializable=false"
    with http_of(node) as http:
        assert [http.get(probe).status_code for probe in probes] == [200] * 5
        assert http.get("/readyz").text == "ok\n"
        monkeypatch.setattr(type(node.here.node), "not_ready", lambda _node: "no leader")
        assert [http.get(probe).status_code for probe in probes] == [200, 200, 503, 503, 503]


@on_a_node
def test_reflection_lists_and_describes_every_service(node):
    ask = reflection_pb2_grpc.ServerReflectionStub(node.etcd.channel).ServerReflectionInfo
    [listed] = ask(iter([reflection_pb2.ServerReflectionRequest(list_services="")]))
    names = {service.name for service in listed.list_services_response.service}
    assert names >= {method.service for method in (*METHODS.values(), *methods.ALL)}
    files = ask(reflection_pb2.ServerReflectionRequest(file_containing_symbol=name) for name in names)
    assert all(file.file_descriptor_response.file_descriptor_proto for file in files)


@on_a_node
def test_errors_have_etcds_http_statuses_and_both_error_and_message_fields(node):
    with http_of(node) as http:
        missing = http.post("/v3/lease/revoke", json={"ID": 1})
        text = "etcdserver: requested lease not found"
        assert (missing.status_code, missing.json()) == (404, {"error": text, "message": text, "code": 5})
        for path, body, status, expected in (
            ("/v3/kv/put", b"{}", 400, "key is not provided"),
            ("/v3/kv/put", b'{"key": 5}', 400, "not a PutRequest"),
            ("/v3/kv/put", b"{}{}", 400, "expected one JSON object"),
            ("/v3/watch", b"", 400, "at least one JSON object"),
            ("/v3/cluster/member/add", b"{}", 501, "synod member add"),
            ("/v3/auth/user/add", b"{}", 501, "synod token"),
            ("/", b"", 404, "this is a journal node"),
        ):
            response = http.post(path, content=body)
            assert (response.status_code, expected in response.text) == (status, True), response.text
        assert http.get("/v3/kv/range").status_code == 405


@on_a_node
def test_request_with_an_origin_header_cannot_write(node):
    with http_of(node) as http:
        assert http.post("/v3/kv/put", json={"key": "YQ=="}, headers={"origin": "null"}).status_code == 403
    assert node.etcd.items() == {}


@on_a_node
def test_watch_streams_one_line_per_response_and_ends_on_disconnect(node):
    with (
        http_of(node) as http,
        http.stream("POST", "/v3/watch", json={"create_request": {"key": "YQ=="}}) as reply,
    ):
        lines = reply.iter_lines()
        assert json.loads(next(lines))["result"]["created"]
        node.etcd.put(b"a", b"b")
        assert json.loads(next(lines))["result"]["events"][0]["kv"]["value"] == "Yg=="
    until(lambda: not node.here.node.tails.watches and not dispatcher_of(node.here.server)._http1.connections)


@on_a_node
def test_request_split_after_its_first_byte_is_parsed_and_refused_if_too_large(node):
    head = b"POST /v3/kv/put HTTP/1.1\r\nhost: a\r\ncontent-length: %d\r\n\r\n" % (gateway.BODY_BYTES_MAX + 1)
    with socket.create_connection(("127.0.0.1", node.here.server.port), DEADLINE_S) as raw:
        raw.sendall(head[:1])
        until(lambda: any(each._rest == b"P" for each in list(dispatcher_of(node.here.server)._connections)))
        raw.sendall(head[1:])
        with raw.makefile("rb") as reply:
            answer = reply.read()
    assert answer.startswith(b"HTTP/1.1 400") and b"etcdserver: request is too large" in answer


@pytest.mark.parametrize("name", METHODS)
def test_random_json_body_is_parsed_or_refused_without_a_crash(name):
    rng, kind = Random(name), METHODS[name].request
    names = [*kind.DESCRIPTOR.fields_by_name, "key", "request_txn", "success", "filters", "\ud800"]
    leaves = [
        None,
        True,
        -1,
        2**64,
        1.5,
        float("nan"),
        float("inf"),
        "",
        "é",
        "YQ",
        "Y",
        "MOD",
        "\ud800",
        "1e999",
    ]

    def value(depth):
        choice = rng.randrange(3 if depth else 1)
        if choice == 0:
            return rng.choice(leaves)
        parts = [value(depth - 1) for _ in range(rng.randrange(3))]
        return parts if choice == 1 else {rng.choice(names): part for part in parts}

    bodies = [json.dumps({rng.choice(names): value(3)}).encode() for _ in range(150)]
    bodies += [body[: rng.randrange(len(body))] + rng.randbytes(2) for body in bodies[:30]]
    for body in (*bodies, b"[" * 100_000, b"{}" * 2_000, b"9" * 5_000):
        try:
            assert all(isinstance(each, kind) for each in gateway.parse(body, kind))
        except CallFailed as failure:
            failure.text.encode()


@on_a_node
def test_large_read_gets_429_while_unread_responses_fill_the_buffer_limit(node):
    body = b'{"key":"YQ==","range_end":"Yg=="}'
    with pytest.MonkeyPatch.context() as patch, http_of(node) as http, socket.socket() as idle:
        patch.setattr(gateway, "UNSENT_BYTES_MAX", 12_000_000)
        for number in range(7):
            node.etcd(pb.PutRequest(key=b"a%d" % number, value=bytes(1_500_000)))
        idle.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        idle.connect(("127.0.0.1", int(node.here.endpoint.rpartition(":")[2])))
        idle.sendall(
            b"POST /v3/kv/range HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body)
        )
        assert b"200" in idle.recv(20)
        assert http.post("/v3/kv/range", content=body).status_code == 429
        assert http.post("/v3/kv/range", json={"key": "YQ=="}).status_code == 200
        idle.close()
        assert len(until(lambda: http.post("/v3/kv/range", content=body).json().get("kvs"))) == 7


@pytest.mark.parametrize("fields", [{}, {"limit": 25}, {"sort_order": "DESCEND"}, {"min_mod_revision": 2}])
@on_a_node
def test_long_list_is_encoded_and_converted_to_json_a_part_at_a_time(node, monkeypatch, fields):
    for numbers in (range(30), range(10, 20)):
        node.etcd(txn(success=[pb.PutRequest(key=b"a%02d" % number, value=b"v") for number in numbers]))
    request = pb.RangeRequest(key=b"a", range_end=b"b", **fields)
    whole = node.etcd(request)
    monkeypatch.setattr(ranges, "LONG_BYTES", 200)
    monkeypatch.setattr(ranges, "STEP_KEYS", 3)
    monkeypatch.setattr(view, "PAGE_KEYS", 3)
    monkeypatch.setattr(gateway, "_to_json", to_json := Mock(wraps=gateway._to_json))
    assert node.etcd(request) == whole
    with http_of(node) as http:
        listed = http.post("/v3/kv/range", json=json_format.MessageToDict(request)).json()
    assert listed == json_format.MessageToDict(whole, preserving_proto_field_name=True)
    assert max(len(call.args[0].kvs) for call in to_json.call_args_list) <= 6


@on_a_node
def test_nested_txns_and_ignore_value_count_toward_request_limits(node):
    reads = txn(success=[pb.RangeRequest(key=b"a")] * 40)
    assert "too many operations" in node.etcd.outcome(txn(success=[reads] * 40))[1]
    keys = b"a", b"b"
    for key in keys:
        node.etcd(pb.PutRequest(key=key, value=bytes(800_000)))
    kept = txn(success=[pb.PutRequest(key=key, ignore_value=True) for key in keys])
    assert "what ignore_value keeps" in node.etcd.outcome(kept)[1]


@on_a_node
def test_large_request_gets_429_while_unfinished_uploads_fill_the_body_limit(node):
    server = dispatcher_of(node.here.server)._http1._server
    server._limits = replace(server._limits, bodies_bytes_max=250_000)
    put = {"key": "YQ==", "value": "A" * 100_000}
    with http_of(node) as http, socket.create_connection(host_port(node.here.endpoint)) as slow:
        slow.sendall(
            b"POST /v3/kv/put HTTP/1.1\r\nhost: x\r\ncontent-length: 300000\r\n\r\n" + bytes(200_000)
        )
        until(lambda: sum(each.body_bytes for each in [*server._connections]) == 200_000)
        assert http.post("/v3/kv/put", json={"key": "YQ=="}).status_code == 200
        assert http.post("/v3/kv/put", json={**put, "value": "A" * 66_000}).status_code == 429
        slow.close()
        until(lambda: not any(each.body_bytes for each in [*server._connections]))
        assert [http.post("/v3/kv/put", json=put).status_code for _ in range(3)] == [200] * 3


@pytest.mark.parametrize("result", ["GREATER", 1, "GRATER"])
def test_misspelled_enum_value_is_refused(result):
    body = json.dumps({"success": [{"requestTxn": {"compare": [{"result": result, "other": "x"}]}}]}).encode()
    if result == "GRATER":
        with pytest.raises(CallFailed, match="not one of EQUAL"):
            gateway.parse(body, pb.TxnRequest)
    else:
        assert gateway.parse(body, pb.TxnRequest)[0].success[0].request_txn.compare[0].result == 1


async def test_large_response_is_encoded_as_json_one_key_at_a_time(monkeypatch):
    listed = pb.RangeResponse(
        header={"revision": 7}, kvs=[{"key": b"%d" % n, "value": bytes(99)} for n in range(500)]
    )
    response = pb.TxnResponse(responses=[{"response_range": listed}, {"response_put": {}}], succeeded=True)
    pieces, encode = [], gateway._ENCODER.encode
    monkeypatch.setattr(gateway._ENCODER, "encode", lambda value: pieces.append(encode(value)) or pieces[-1])
    body = await gateway._json(response, response.ByteSize(), '{"result":%s}\n')
    assert json.loads(body) == {
        "result": json_format.MessageToDict(response, preserving_proto_field_name=True)
    }
    assert max(map(len, pieces)) < 200
