"""The Docker Engine API over its unix socket: as much of it as an agent needs.

One class, one method a call, no policy: what a fault means for a task is ``agent.docker``'s to say.
Three kinds of fault: ``DockerRefused`` (the engine answered, and said no), ``DockerTimeout`` (it did
not answer within the limit named for that call) and ``DockerAway`` (nobody answers at that socket).

Streams are pushed into a callback that must not raise, not pulled from a generator: a generator that
its reader leaves early would be closed by the garbage collector, which trio rightly warns about.
"""

import base64
import json
import os
import re
import ssl
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from pathlib import Path
from typing import Any, Protocol, cast
from urllib.parse import quote

import httpx
import trio

from journal.util.lazy import dataclass

SOCKET_DEFAULT = Path("/var/run/docker.sock")
VERSION_MAX = (1, 47)
"""The newest version of the API that this module was written for."""

CALL_S_MAX = 30.0
CREATE_S_MAX = 240.0
START_S_MAX = 180.0
SECOND_NS = 1_000_000_000
BAD_REQUEST = 400
CONFLICT, CONFLICT_AGAIN_S = 409, 0.2
CONFIGS_MAX = 1000
OTHER_VERSION = b"client version"
"""In the words of an engine that does not speak the version it was asked in."""
MESSAGE_BYTES_MAX = 4 * 1024 * 1024
"""One line of a stream of JSON."""
CONNECTIONS_MAX = 100
IDLE_CONNECTIONS_MAX = 4
"""For every request the client's pool does work that grows with the square of their number."""
IDLE_S_MAX = 60.0
"""While a pull waits for the registry, the engine tells of progress more often than this."""
UNPACK_S_MAX = 3600.0
"""While it unpacks, an engine may say nothing: a large layer takes a slow disk minutes."""
_PART_OF_NAME = re.compile(r"[\w\[][\w.:@+\]-]*", re.ASCII)
"""Between the slashes of an image's name. Anything else would make its path that of another call."""
_DELETED = 2
_UNPACKS = "Extracting"
_IS_HERE = ("Download complete", "Verifying Checksum", "Pull complete", "Already exists", _UNPACKS)
DETACH_KEYS = "ctrl-^,ctrl-^,ctrl-^,ctrl-@"
"""They cannot be turned off, and the default would hold back every Ctrl-P."""


class DockerError(Exception):
    """A call of the engine that did not do what was asked."""


class DockerRefused(DockerError):
    """The engine's own answer: an HTTP status of 400 or more."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class DockerTimeout(DockerError):
    """No answer in time; what was asked may still happen."""

    def __init__(self, limit_s: float) -> None:
        super().__init__(f"timed out after waiting {_go_duration(limit_s)}")
        self.limit_s = limit_s


class DockerAway(DockerError, OSError):
    """The engine cannot be reached at present."""


class NetworkStream(Protocol):
    """The two ends of a connection that left HTTP behind."""

    async def read(self, max_bytes: int, timeout: float | None = None) -> bytes: ...
    async def write(self, buffer: bytes, timeout: float | None = None) -> None: ...
    async def aclose(self) -> None: ...
    def get_extra_info(self, info: str) -> Any: ...


@dataclass(frozen=True, slots=True)
class Output:
    """A piece of what a container wrote."""

    is_error: bool
    data: bytes


class DockerApi(trio.abc.AsyncResource):
    """A client of one engine. Close it, or use it as a context."""

    def __init__(self, socket: Path = SOCKET_DEFAULT) -> None:
        self.socket = socket
        limits = httpx.Limits(max_connections=CONNECTIONS_MAX, max_keepalive_connections=IDLE_CONNECTIONS_MAX)
        # The socket has no TLS, and httpx's own context would take 0.1 s to load the public authorities.
        transport = httpx.AsyncHTTPTransport(
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), uds=str(socket), limits=limits
        )
        self._http = httpx.AsyncClient(transport=transport, base_url="http://docker", timeout=CALL_S_MAX)
        self._prefix: str | None = None
        self._configs: dict[str, dict[str, Any]] = {}
        """Of the images that the engine does not describe, by id."""
        self._configs_lock = trio.Lock()

    async def aclose(self) -> None:
        await self._http.aclose()

    # -- the engine -----------------------------------------------------------------------

    async def version(self) -> dict[str, Any]:
        return dict(await self._get("/version", versioned=False))

    async def info(self) -> dict[str, Any]:
        return dict(await self._get("/info"))

    async def ping(self) -> None:
        """Ask on a new connection: an engine that is shutting down serves only those that it has."""
        try:
            with trio.fail_after(CALL_S_MAX):
                async with await trio.open_unix_socket(self.socket) as stream:
                    await stream.send_all(b"GET /_ping HTTP/1.0\r\n\r\n")
                    if not await stream.receive_some():
                        raise OSError("it closed the connection")
        except trio.TooSlowError:
            raise DockerTimeout(CALL_S_MAX) from None
        except (OSError, trio.BrokenResourceError) as error:
            raise DockerAway(f"Docker at {self.socket} cannot be reached: {error}") from error

    async def events(
        self, filters: Mapping[str, Sequence[str]], hear: Callable[[Mapping[str, Any]], None]
    ) -> None:
        """Hear events until the stream ends. The first one, ``{}``, says that from here on none is missed."""
        params = {"filters": json.dumps(filters)}
        async with self._stream("GET", "/events", params=params) as response:
            hear({})
            await _json_lines(response, hear)

    # -- images ---------------------------------------------------------------------------

    async def image(self, name: str) -> dict[str, Any] | None:
        """Return an image that is on this machine; None where it is not."""
        if not all(map(_PART_OF_NAME.fullmatch, name.split("/"))):
            raise DockerRefused(BAD_REQUEST, f"invalid reference format: {name[:200]!r}")
        image = await self._find(f"/images/{name}/json")
        if image is None or image.get("Os") != "":
            return image
        # With containerd's store, a pull skips the layers that are unpacked already. The engine then runs
        # the image, but reports an empty configuration: no volumes, entry point or environment.
        async with self._configs_lock:
            if image["Id"] not in self._configs:
                if len(self._configs) >= CONFIGS_MAX:
                    self._configs.clear()
                self._configs[image["Id"]] = await self._inherited_config(image["Id"])
            return {**image, "Config": self._configs[image["Id"]]}

    async def _inherited_config(self, image_id: str) -> dict[str, Any]:
        """Return an image's configuration but for ``Cmd``, from a container that is never started."""
        name = f"synod-image-{image_id.rpartition(':')[2]}"  # so the next agent removes one that was left
        body = {"Image": image_id, "Cmd": ["none"], "HostConfig": {"NetworkMode": "none"}}
        with trio.move_on_after(CREATE_S_MAX):
            while (container := await self.inspect(name)) is None:
                try:
                    await self.create(name, body)
                except DockerRefused as refused:
                    if refused.status != CONFLICT:
                        raise
                    await trio.sleep(CONFLICT_AGAIN_S)  # another agent is creating it
            with suppress(DockerRefused):  # or is removing it
                await self.remove(container["Id"], force=True)
            return {**container["Config"], "Cmd": None}
        raise DockerTimeout(CREATE_S_MAX)

    async def images(self) -> list[dict[str, Any]]:
        """Return all images on this machine, the intermediate ones of builds too."""
        return list(await self._get("/images/json", params={"all": "true"}))

    async def remove_image(self, name: str) -> None:
        """Remove a name, and the image with its last one. Refused with 409 where a container uses it."""
        await self._send("DELETE", f"/images/{name}", params={"noprune": "true"}, absent_ok=True)

    async def pull(
        self,
        name: str,
        tag: str,
        auth: Mapping[str, str] | None = None,
        on_progress: Callable[[Progress], None] = lambda _progress: None,
    ) -> None:
        """Pull one image, however long it takes, as long as it gets on.

        Raises ``DockerRefused`` with the registry's words, ``DockerTimeout`` where it stalls.
        """
        headers = (
            {"X-Registry-Auth": base64.urlsafe_b64encode(json.dumps(auth).encode()).decode()} if auth else {}
        )
        params = {"fromImage": name, "tag": tag}
        errors: list[str] = []
        progress = Progress()

        def hear(line: Mapping[str, Any]) -> None:
            if (error := _error_in(line)) is not None:
                errors.append(error)
            if progress.hear(line):
                scope.deadline = trio.current_time() + progress.idle_s_max
                on_progress(progress)

        with trio.move_on_after(progress.idle_s_max) as scope:
            async with self._stream("POST", "/images/create", params=params, headers=headers) as response:
                await _json_lines(response, hear)
        if scope.cancelled_caught:
            raise DockerTimeout(progress.idle_s_max)
        if errors:
            raise DockerRefused(500, errors[0])

    async def tag_image(self, image: str, name: str, tag: str) -> None:
        await self._send("POST", f"/images/{image}/tag", params={"repo": name, "tag": tag})

    async def save_image(self, name: str, send: Callable[[bytes], Awaitable[None]]) -> None:
        """Send an image as `docker save` does."""
        plain = {"Accept-Encoding": "identity"}
        async with self._stream("GET", "/images/get", params={"names": name}, headers=plain) as response:
            async for data in response.aiter_raw():
                await send(data)

    async def load_image(self, tar: AsyncIterable[bytes]) -> None:
        """Add the images of what `docker save` wrote, with their names."""
        errors: list[str | None] = []
        async with self._stream("POST", "/images/load", content=tar, limit_s=UNPACK_S_MAX) as response:
            await _json_lines(response, lambda line: errors.append(_error_in(line)))
        if error := next(filter(None, errors), None):
            raise DockerRefused(500, error)

    async def import_image(self, tar: bytes, name: str, tag: str) -> None:
        """Make an image of a tar of its files."""
        params = {"fromSrc": "-", "repo": name, "tag": tag}
        await self._send("POST", "/images/create", params=params, content=tar)

    # -- containers -----------------------------------------------------------------------

    async def containers(self, labels: Sequence[str]) -> list[dict[str, Any]]:
        """Return all containers with these labels (``name`` or ``name=value``), stopped ones too."""
        params = {"all": "true", "filters": json.dumps({"label": list(labels)})}
        return list(await self._get("/containers/json", params=params))

    async def inspect(self, container: str) -> dict[str, Any] | None:
        """Return everything about a container, by id or name; None where there is none."""
        return await self._find(f"/containers/{container}/json")

    async def layer_bytes(self, container: str) -> int:
        """Return the size of a container's writable layer. The engine walks all of it for that."""
        body = await self._send("GET", f"/containers/{container}/json", params={"size": "1"}, absent_ok=True)
        return max(int(json.loads(body or b"{}").get("SizeRw") or 0), 0)

    async def changes(self, container: str) -> list[str]:
        """Return the paths that a container created or changed, outside of its mounts.

        Each byte of a name that is not UTF-8 comes as U+FFFD.
        """
        found = await self._get(f"/containers/{container}/changes", limit_s=CREATE_S_MAX)
        return [each["Path"] for each in found or () if each["Kind"] != _DELETED]

    async def create(self, name: str, config: Mapping[str, Any]) -> str:
        """Create a container; return its id. Refused with 409 where the name is taken."""
        return await self._create(
            "/containers/create", params={"name": name}, json=config, limit_s=CREATE_S_MAX
        )

    async def start(self, container: str) -> None:
        await self._send("POST", f"/containers/{container}/start", limit_s=START_S_MAX)

    async def wait(self, container: str, limit_s: float) -> int:
        """Return its exit code once it has stopped."""
        body = await self._send("POST", f"/containers/{container}/wait", limit_s=limit_s)
        return int(json.loads(body or b"")["StatusCode"])

    async def update(self, container: str, limits: Mapping[str, Any]) -> None:
        await self._send("POST", f"/containers/{container}/update", json=limits)

    async def kill(self, container: str, signal: str) -> None:
        """Send a signal. Refused with 409 where it does not run."""
        await self._send("POST", f"/containers/{container}/kill", params={"signal": signal})

    async def set_paused(self, container: str, is_paused: bool) -> None:
        """Freeze or thaw a container. Refused with 409 where it is so already, or does not run."""
        await self._send("POST", f"/containers/{container}/{'pause' if is_paused else 'unpause'}")

    async def stop(self, container: str, patience_s: float) -> None:
        """Send its stop signal, and SIGKILL after ``patience_s``; return when it has ended."""
        limit_s = patience_s + CALL_S_MAX
        path = f"/containers/{container}/stop"
        await self._send("POST", path, params={"t": str(round(patience_s))}, limit_s=limit_s, absent_ok=True)

    async def remove(self, container: str, *, force: bool = False) -> None:
        """Remove a container and its anonymous volumes; one that is not there is fine."""
        params = {"v": "true", "force": "true" if force else "false"}
        await self._send("DELETE", f"/containers/{container}", params=params, absent_ok=True)

    async def stats(self, container: str) -> dict[str, Any]:
        """Return what a container uses at present."""
        params = {"stream": "false", "one-shot": "true"}
        return dict(await self._get(f"/containers/{container}/stats", params=params))

    # -- networks ---------------------------------------------------------------------------

    async def network(self, name: str) -> dict[str, Any] | None:
        return await self._find(f"/networks/{name}")

    async def networks(self, labels: Sequence[str]) -> list[dict[str, Any]]:
        return list(await self._get("/networks", params={"filters": json.dumps({"label": list(labels)})}))

    async def create_network(self, config: Mapping[str, Any]) -> None:
        await self._create("/networks/create", json={**config, "CheckDuplicate": True}, limit_s=CREATE_S_MAX)

    async def remove_network(self, name: str) -> None:
        """Refused while a container runs in it."""
        await self._send("DELETE", f"/networks/{name}", absent_ok=True)

    async def is_network_used(self, name: str) -> bool:
        """Say whether a container runs in a network, or was created to."""
        filters = {"network": [name], "status": ["created", "running", "paused", "restarting"]}
        return bool(
            await self._get("/containers/json", params={"all": "true", "filters": json.dumps(filters)})
        )

    async def connect(self, network: str, container: str, aliases: Sequence[str]) -> None:
        body = {"Container": container, "EndpointConfig": {"Aliases": list(aliases)}}
        await self._send("POST", f"/networks/{network}/connect", json=body)

    async def disconnect(self, network: str, container: str) -> None:
        body = {"Container": container, "Force": True}
        await self._send("POST", f"/networks/{network}/disconnect", json=body)

    # -- commands in a container ------------------------------------------------------------

    async def exec_create(self, container: str, config: Mapping[str, Any]) -> str:
        return await self._create(f"/containers/{container}/exec", json=config)

    def exec_attach(self, exec_id: str, *, tty: bool) -> AbstractAsyncContextManager[NetworkStream]:
        """Start it and give the connection to its input and output (framed unless ``tty``)."""
        return self._upgraded(f"/exec/{exec_id}/start", json={"Detach": False, "Tty": tty})

    def attach(self, container: str) -> AbstractAsyncContextManager[NetworkStream]:
        """Give the connection to a container's own input and output (framed unless it has a terminal)."""
        params = dict.fromkeys(("stream", "stdin", "stdout", "stderr"), "1")
        params["detachKeys"] = DETACH_KEYS
        return self._upgraded(f"/containers/{container}/attach", params=params)

    async def resize(self, container: str, rows: int, columns: int) -> None:
        await self._send(
            "POST", f"/containers/{container}/resize", params={"h": str(rows), "w": str(columns)}
        )

    @asynccontextmanager
    async def _upgraded(self, path: str, **request: Any) -> AsyncIterator[NetworkStream]:
        headers = {"Connection": "Upgrade", "Upgrade": "tcp"}
        async with self._stream("POST", path, headers=headers, **request) as response:
            if response.status_code != 101:
                raise DockerRefused(response.status_code, "the engine did not upgrade the connection")
            yield cast(NetworkStream, response.extensions["network_stream"])

    async def exec_resize(self, exec_id: str, rows: int, columns: int) -> None:
        await self._send("POST", f"/exec/{exec_id}/resize", params={"h": str(rows), "w": str(columns)})

    async def exec_inspect(self, exec_id: str) -> dict[str, Any]:
        return dict(await self._get(f"/exec/{exec_id}/json"))

    # -- volumes ----------------------------------------------------------------------------

    async def volume(self, name: str) -> dict[str, Any] | None:
        return await self._find(f"/volumes/{name}")

    async def volumes(self) -> list[dict[str, Any]]:
        return list((await self._get("/volumes")).get("Volumes") or ())

    async def containers_with_volume(self, name: str) -> list[dict[str, Any]]:
        """Return the containers that mount a volume, stopped ones too."""
        params = {"all": "true", "filters": json.dumps({"volume": [name]})}
        return list(await self._get("/containers/json", params=params))

    async def read_archive(self, container: str, path: str, send: Callable[[bytes], Awaitable[None]]) -> None:
        """Send a path of a container as a tar stream."""
        plain = {"Accept-Encoding": "identity"}
        async with self._stream("GET", _archive_of(container, path), headers=plain) as response:
            async for data in response.aiter_raw():
                await send(data)

    async def link_target(self, container: str, path: str) -> str:
        """Return the real path that a link in a container leads to; "" if it is no link, or a broken one."""
        try:
            async with self._stream("HEAD", _archive_of(container, path), limit_s=CREATE_S_MAX) as response:
                facts = json.loads(base64.b64decode(response.headers["X-Docker-Container-Path-Stat"]))
        except DockerRefused:  # a loop, or a file in place of a directory, is not a 404
            return ""
        return str(facts.get("linkTarget") or "")

    async def write_archive(self, container: str, path: str, tar: AsyncIterable[bytes]) -> None:
        """Unpack a tar stream at a path of a container."""
        where = f"/containers/{container}/archive"
        await self._send("PUT", where, params={"path": path}, content=tar, limit_s=CREATE_S_MAX)

    async def create_volume(self, config: Mapping[str, Any]) -> None:
        """Create a named volume; one that is there already is fine."""
        await self._send("POST", "/volumes/create", json=config)

    async def remove_volume(self, name: str) -> None:
        await self._send("DELETE", f"/volumes/{name}", absent_ok=True)

    # -- HTTP ---------------------------------------------------------------------------------

    async def _find(self, path: str) -> dict[str, Any] | None:
        body = await self._send("GET", path, absent_ok=True)
        return None if body is None else dict(json.loads(body))

    async def _create(self, path: str, **request: Any) -> str:
        return str(json.loads(await self._send("POST", path, **request) or b"")["Id"])

    async def _get(self, path: str, **request: Any) -> Any:
        return json.loads(await self._send("GET", path, **request) or b"")

    async def _send(
        self, method: str, path: str, *, limit_s: float = CALL_S_MAX, absent_ok: bool = False, **request: Any
    ) -> bytes | None:
        """Return the response's body; with ``absent_ok``, None for a 404."""
        try:
            async with self._stream(method, path, limit_s=limit_s, **request) as response:
                return await response.aread()
        except DockerRefused as refused:
            if absent_ok and refused.status == 404:
                return None
            raise

    @asynccontextmanager
    async def _stream(
        self, method: str, path: str, *, limit_s: float | None = None, versioned: bool = True, **request: Any
    ) -> AsyncIterator[httpx.Response]:
        """Open a stream; ``limit_s``: how long nothing may come (None: forever)."""
        prefix: str | None = await self.version_prefix() if versioned else ""
        timeout = httpx.Timeout(limit_s or CALL_S_MAX, read=limit_s)
        try:
            while prefix is not None:
                async with self._http.stream(method, prefix + path, timeout=timeout, **request) as response:
                    if response.status_code < 400:
                        yield response
                        return
                    refusal = await response.aread()
                prefix = await self._other_prefix(prefix, response.status_code, refusal)
            raise DockerRefused(response.status_code, _message(refusal))
        except httpx.TimeoutException as error:
            raise DockerTimeout(limit_s or CALL_S_MAX) from error
        except httpx.TransportError as error:
            why = str(error) or type(error).__name__
            raise DockerAway(f"Docker at {self.socket} cannot be reached: {why}") from error

    async def version_prefix(self) -> str:
        """Agree with the engine on a version of the API; what was agreed holds until it refuses that."""
        if self._prefix is None:
            told = await self.version()
            newest, oldest = _version(told["ApiVersion"]), _version(told.get("MinAPIVersion") or "1.24")
            chosen = max(oldest, min(newest, VERSION_MAX))
            self._prefix = f"/v{chosen[0]}.{chosen[1]}"
        return self._prefix

    async def _other_prefix(self, prefix: str, status: int, body: bytes) -> str | None:
        """Return the version to try again with where the engine has another one by now: it was upgraded, or
        rolled back, and did nothing of what was asked."""
        if not prefix or status != BAD_REQUEST or OTHER_VERSION not in body:
            return None
        self._prefix = None
        other = await self.version_prefix()
        return other if other != prefix else None


def _archive_of(container: str, path: str) -> str:
    """A file's name need not be UTF-8."""
    return f"/containers/{container}/archive?path={quote(os.fsencode(path), safe='')}"


class Progress:
    """What the engine has said of the layers of one pull, and so how long it may be silent."""

    def __init__(self) -> None:
        self._layers: dict[str, str] = {}
        self._amounts: dict[tuple[str, str], object] = {}
        """By layer and status."""

    def hear(self, line: Mapping[str, Any]) -> bool:
        """Take in a line; say whether it is news. The containerd store repeats itself during a stall."""
        layer, status = line.get("id"), str(line.get("status") or "")
        if layer and not status.startswith("Pulling from"):
            self._layers[str(layer)] = status
        key, detail = (str(layer), status), line.get("progressDetail")
        amount = detail.get("current") if isinstance(detail, Mapping) else None
        is_news = key not in self._amounts or self._amounts[key] != amount
        self._amounts[key] = amount
        return is_news

    def __str__(self) -> str:
        amounts = (amount for (_, status), amount in self._amounts.items() if status == "Downloading")
        mib = sum(amount for amount in amounts if isinstance(amount, int)) >> 20
        done = sum(status in _IS_HERE for status in self._layers.values())
        return f"{done} of {len(self._layers)} layers downloaded, {mib} MiB"

    @property
    def idle_s_max(self) -> float:
        """Return how long nothing may be heard from here on."""
        statuses = self._layers.values()
        unpacks = _UNPACKS in statuses or (bool(statuses) and all(status in _IS_HERE for status in statuses))
        return UNPACK_S_MAX if unpacks else IDLE_S_MAX


class Frames:
    """Takes the engine's multiplexed stream apart: 8 bytes of header (stream, length), then the data."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, data: bytes) -> list[Output]:
        buffer, outputs = self._buffer, []
        buffer += data
        while len(buffer) >= 8:
            size = int.from_bytes(buffer[4:8], "big")
            if len(buffer) < 8 + size:
                break
            outputs.append(Output(buffer[0] == 2, bytes(buffer[8 : 8 + size])))
            del buffer[: 8 + size]
        return outputs


def _error_in(line: Mapping[str, Any]) -> str | None:
    """Return the failure that a progress line reports. API 1.48 deprecates ``error`` for ``errorDetail``."""
    detail = line.get("errorDetail")
    message = detail.get("message") if isinstance(detail, dict) else None
    found = message or line.get("error") or detail
    return str(found) if found else None


async def _json_lines(response: httpx.Response, hear: Callable[[Mapping[str, Any]], None]) -> None:
    """Hear JSON objects, which come one a line, in pieces of any size."""
    buffer = bytearray()
    async for data in response.aiter_raw():
        buffer += data
        *lines, rest = buffer.split(b"\n")
        for line in lines:
            _hear_line(line, hear)
        buffer = rest
        if len(buffer) > MESSAGE_BYTES_MAX:
            buffer.clear()
    _hear_line(buffer, hear)


def _hear_line(line: bytearray, hear: Callable[[Mapping[str, Any]], None]) -> None:
    with suppress(ValueError):  # blank, or the rest of a line that was too long
        hear(json.loads(line))


def _message(body: bytes) -> str:
    """Return the words of a refusal."""
    try:
        return str(json.loads(body)["message"])
    except ValueError, KeyError, TypeError:
        return body.decode("utf-8", "replace").strip() or "no reason was given"


def _version(text: str) -> tuple[int, int]:
    major, _, minor = text.partition(".")
    return int(major), int(minor)


def _go_duration(seconds: float) -> str:
    """Return ``4m0s`` for 240, as the ECS agent writes it."""
    minutes, rest = divmod(round(seconds), 60)
    return f"{minutes}m{rest}s" if minutes else f"{rest}s"
