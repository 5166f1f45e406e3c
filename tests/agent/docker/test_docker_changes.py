"""An engine that changes, or is silent: a small one of the test's own, which says what it is told."""

import json
import re
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, nullcontext
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

from agent.docker.api import IDLE_S_MAX, UNPACK_S_MAX, DockerApi, DockerRefused, DockerTimeout, Progress

Answer = tuple[int, Sequence[Any]]
"""A status, and what is sent: JSON, or seconds to wait."""


@asynccontextmanager
async def engine(folder: Path, answer: Callable[[str], Answer]) -> AsyncIterator[DockerApi]:
    async def serve(stream: trio.SocketStream) -> None:
        head = b""
        while b"\r\n\r\n" not in head:
            head += await stream.receive_some(4096)
        head, _, body = head.partition(b"\r\n\r\n")
        length = re.search(rb"content-length: (\d+)", head, re.IGNORECASE)
        while length and len(body) < int(length[1]):
            body += await stream.receive_some(4096)
        status, parts = answer(head.split()[1].decode())
        await stream.send_all(f"HTTP/1.1 {status} x\r\nConnection: close\r\n\r\n".encode())
        for part in parts:
            if isinstance(part, float):
                await trio.sleep(part)
            else:
                await stream.send_all(json.dumps(part).encode() + b"\n")
        await stream.aclose()

    async def serve_safely(stream: trio.SocketStream) -> None:
        try:
            await serve(stream)
        except trio.BrokenResourceError:
            pass  # who asked has gone

    socket = trio.socket.socket(trio.socket.AF_UNIX)
    await socket.bind(str(folder / "s"))
    socket.listen()
    api = DockerApi(folder / "s")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(partial(trio.serve_listeners, serve_safely, [trio.SocketListener(socket)]))
        with trio.fail_after(20):
            yield api
        await api.aclose()
        nursery.cancel_scope.cancel()


async def test_the_version_of_the_api_is_agreed_again_when_the_engine_changes(tmp_path: Path) -> None:
    speaks, asked = ["1.24", "1.50"], list[str]()

    def answer(path: str) -> Answer:
        asked.append(path)
        if path == "/version":
            return 200, [{"ApiVersion": speaks[1], "MinAPIVersion": speaks[0]}]
        version = path.split("/")[1].removeprefix("v")
        if not speaks[0] <= version <= speaks[1]:
            return 400, [
                {"message": f"client version {version} is too new. Maximum supported is {speaks[1]}"}
            ]
        if path.endswith("/exec"):
            return 400, [{"message": "no command"}]
        return 200, [{"Id": version}]

    async with engine(tmp_path, answer) as api:
        assert await api.info() == {"Id": "1.47"}
        speaks[:] = ["1.24", "1.41"]  # rolled back
        assert await api.info() == {"Id": "1.41"}
        speaks[:] = ["1.44", "1.52"]  # upgraded
        heard: list[Any] = []
        await api.events({}, heard.append)
        assert heard == [{}, {"Id": "1.47"}]
        asked.clear()
        with pytest.raises(DockerRefused, match="no command"):
            await api.exec_create("x", {})
        assert asked == ["/v1.47/containers/x/exec"], "any other refusal is one"


def test_how_long_a_pull_may_be_silent() -> None:
    pull = Progress()
    for status, layer, idle_s in (
        ("Pulling from library/web", "latest", IDLE_S_MAX),
        ("Waiting", "a", IDLE_S_MAX),
        ("Already exists", "b", IDLE_S_MAX),
        ("Downloading", "a", IDLE_S_MAX),
        ("Download complete", "a", UNPACK_S_MAX),
        ("Downloading", "c", IDLE_S_MAX),
        ("Extracting", "a", UNPACK_S_MAX),
        ("Pull complete", "a", IDLE_S_MAX),
        ("Download complete", "c", UNPACK_S_MAX),
    ):
        pull.hear({"status": status, "id": layer})
        assert pull.idle_s_max == idle_s, (status, layer)
    pull.hear({"status": "Digest: sha256:…"})
    assert pull.idle_s_max == UNPACK_S_MAX


async def test_a_pull_that_unpacks_is_waited_for(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("agent.docker.api.IDLE_S_MAX", 0.2)
    says = ["Extracting"]

    def answer(path: str) -> Answer:
        if path == "/version":
            return 200, [{"ApiVersion": "1.47"}]
        return 200, [{"status": says[0], "id": "a"}, 0.5, {"status": "Pull complete", "id": "a"}]

    async with engine(tmp_path, answer) as api:
        await api.pull("web", "1")
        says[:] = ["Downloading"]
        with pytest.raises(DockerTimeout):
            await api.pull("web", "1")


@pytest.mark.parametrize("bytes_a_line", [0, 1])
async def test_a_pull_that_only_repeats_itself_has_stalled(
    tmp_path, monkeypatch, autojump_clock, bytes_a_line
):
    api = DockerApi(tmp_path / "none")

    @asynccontextmanager
    async def stream(*_words, **_request):
        yield None

    async def lines(_response, hear):
        for number in range(100):
            hear({"status": "Waiting", "id": "b"})
            hear({"status": "Downloading", "id": "a", "progressDetail": {"current": number * bytes_a_line}})
            await trio.sleep(1)

    monkeypatch.setattr(api, "_stream", stream)
    monkeypatch.setattr("agent.docker.api._json_lines", lines)
    async with api:
        with nullcontext() if bytes_a_line else pytest.raises(DockerTimeout):
            await api.pull("web", "1")
