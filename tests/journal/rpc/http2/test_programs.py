"""Third-party clients against the direct port: gRPC for Go and Node, Node's HTTP/2, curl and nghttp2."""

import base64
import json
import os
import subprocess
from pathlib import Path

import pytest
import trio

from journal.rpc import methods
from journal.rpc.http2 import frames
from journal.rpc.methods import Method
from journal.rpc.pb import journal_pb2 as pb
from tests.journal.rpc.harness import Served, guest, served
from tests.support.journal.dispatcher import is_idle
from tests.support.journal.http2_client import GET_REQUEST
from tests.support.waiting import eventually

pytestmark = pytest.mark.system


HERE = Path(__file__).parent / "programs"
PACKAGES = Path(__file__).parents[4] / "scripts" / "examples" / "node" / "node_modules"
LARGE = bytes(range(256)) * 2_000
GRPC = ("-H", "content-type: application/grpc", "-H", "te: trailers")


async def run(*command: str | Path, stdin: bytes = b"") -> bytes:
    """Run a program, assert that it exits with 0, and return its stdout and stderr."""
    environment = {**os.environ, "NODE_PATH": str(PACKAGES)}
    done = await trio.run_process(
        [str(part) for part in command],
        stdin=stdin,
        capture_stdout=True,
        stderr=subprocess.STDOUT,
        check=False,
        env=environment,
    )
    assert done.returncode == 0, done.stdout.decode(errors="replace")[-2_000:]
    return done.stdout


def address_of(here: Served) -> str:
    return f"127.0.0.1:{here.server.direct_port}"


def url(here: Served, method: Method = methods.GET) -> str:
    return f"http://{address_of(here)}{method.path}"


def put(key: bytes, value: bytes, number: int = 0) -> bytes:
    offer = pb.Offer(mutations=[pb.Mutation(put=pb.Put(key=key, value=value))])
    return pb.SubmitRequest(id=number, batch=pb.Batch(offers=[offer])).SerializeToString()


def planned_call(method: Method, *requests: bytes, take: int = 0) -> dict[str, object]:
    return {
        "path": method.path,
        "requests": [base64.b64encode(request).decode() for request in requests],
        "streams": method.client_streams or method.server_streams,
        "take": take,
    }


@pytest.mark.parametrize(
    "command",
    [(HERE / "calls",), ("node", HERE / "grpc-js.js"), ("node", HERE / "http2.js")],
    ids=["go", "grpc-js", "node"],
)
def test_go_and_node_clients_get_unary_and_streamed_responses_large_messages_and_errors(
    command: tuple[str | Path, ...],
) -> None:
    @guest
    async def check() -> None:
        async with served() as here:
            calls = [
                planned_call(methods.SUBMIT_ONCE, put(b"large", LARGE)),
                planned_call(methods.GET, pb.GetRequest(keys=[b"large"]).SerializeToString()),
                planned_call(
                    methods.SUBMIT, *(put(b"%d" % number, LARGE[:100_000], number) for number in range(20))
                ),
                planned_call(methods.TAIL, pb.TailRequest().SerializeToString(), take=3),
                planned_call(methods.GET, b"\xff\xff"),
                planned_call(methods.TAIL, pb.TailRequest(after=99).SerializeToString()),
            ]
            answers = json.loads(await run(*command, address_of(here), stdin=json.dumps(calls).encode()))
            once, get, submit, tail, invalid, future = answers
            replies = [[base64.b64decode(reply) for reply in answer["replies"] or ()] for answer in answers]
            assert [answer["status"] for answer in (once, get, submit, tail)] == [0] * 4, answers
            (verdict,) = pb.SubmitResult.FromString(replies[0][0]).verdicts.verdicts
            assert verdict.accepted == 1
            assert pb.GetReply.FromString(replies[1][0]).records[0].value == LARGE
            results = [one for reply in replies[2] for one in pb.SubmitReply.FromString(reply).results]
            assert sorted(one.id for one in results) == list(range(20))
            assert len(replies[3]) == 3
            for answer, status, code in (
                (invalid, 3, pb.ERROR_CODE_INVALID),
                (future, 11, pb.ERROR_CODE_REVISION_IN_FUTURE),
            ):
                assert answer["status"] == status and answer["text"]
                packed = answer["trailers"]["synod-error-bin"]
                error = pb.Error.FromString(base64.b64decode(packed + "=" * (-len(packed) % 4)))
                assert (error.code, error.message) == (code, answer["text"])
            await eventually(lambda: is_idle(here.server))

    check()


@guest
async def test_curl_gets_a_large_response_a_grpc_error_and_an_http_error(tmp_path: Path) -> None:
    async with served() as here:
        await here.put(b"key", LARGE)
        (tmp_path / "request").write_bytes(GET_REQUEST)
        curl = ("curl", "-sS", "--http2-prior-knowledge", *GRPC, "--data-binary", f"@{tmp_path / 'request'}")
        got, head = tmp_path / "got", tmp_path / "head"
        await run(*curl, "-o", got, "-D", head, url(here))
        headers = head.read_text().lower()
        assert headers.startswith("http/2 200") and "grpc-status: 0" in headers
        data = got.read_bytes()
        assert data[:5] == frames.message_prefix(len(data) - 5)
        assert pb.GetReply.FromString(data[5:]).records[0].value == LARGE
        await run(*curl, "-o", got, "-D", head, f"http://{address_of(here)}/no/method")
        assert "grpc-status: 12" in head.read_text().lower()
        status = await run("curl", "-sS", "--http2-prior-knowledge", "-w", "%{http_code}", url(here))
        assert status == b"405"


@pytest.mark.parametrize(
    "options",
    [
        ("-c", "0"),
        ("-c", "0", "-c", "4096"),
        ("-c", "100", "-w", "10", "-W", "12"),
        ("-b", "200", "--trailer", "x: y", "--encoder-header-table-size", "0"),
    ],
    ids=" ".join,
)
def test_nghttp_sees_no_protocol_error_with_unusual_table_sizes_windows_and_padding(
    options: tuple[str, ...], tmp_path: Path
) -> None:
    """nghttp validates each frame from the node, and closes the connection on a protocol violation."""

    @guest
    async def check() -> None:
        async with served() as here:
            await here.put(b"key", LARGE[:100_000])
            (tmp_path / "request").write_bytes(GET_REQUEST)
            output = await run(
                "nghttp", "-nv", "-m", "5", "-d", tmp_path / "request", *GRPC, *options, url(here)
            )
            assert output.count(b"grpc-status: 0") == 5, output.decode()
            assert output.count(b"error_code=") == output.count(b"error_code=NO_ERROR"), output.decode()

    check()


@guest
async def test_h2load_completes_500_calls_on_five_connections_without_an_error(tmp_path: Path) -> None:
    async with served() as here:
        await here.put(b"key", b"value")
        (tmp_path / "request").write_bytes(GET_REQUEST)
        many = ("-n", "500", "-c", "5", "-m", "20", "--header-table-size", "0")
        output = await run("h2load", *many, "-d", tmp_path / "request", *GRPC, url(here))
        assert b"500 succeeded, 0 failed, 0 errored, 0 timeout" in output, output.decode()
        assert b"500 2xx" in output
