"""Requests to the API that are signed with an access key: commands' calls, ``exec``, ``logs`` and images."""

import json
import math
import os
import ssl
import time
import uuid
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial
from typing import Any, NoReturn
from urllib.parse import quote, urlencode, urlsplit

import click
import httpx
import trio
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from cluster.outdated import OLDEST_RELEASE, WAY_FORWARD
from journal.util.trust import outside_context
from synod.api.aws.errors import UNKNOWN
from synod.api.core.settings import EXEC_PATH, FILES_PATH, IMAGE_PATH, LOGS_PATH, REGION_DEFAULT
from synod.cli.api_client import KeyTarget
from synod.cli.common import GRACE_S
from synod.cli.failures import (
    FAILED,
    UNAVAILABLE,
    CommandFailed,
    RemoteFailure,
    api_failure,
    misuse,
    unavailable,
)
from synod.cli.reader import check_read
from synod.commands import PATH, QUERY_CHARACTERS_MAX, READS
lazy from agent.client.bulk import Remote
lazy from agent.client.follow import Piece, Selection
lazy from agent.client.sessions import session_on
lazy from agent.client.terminal import sit_at
lazy from agent.images.archive import ImageError
lazy from agent.images.client import Keeper
lazy from agent.logs.lines import has_gap
lazy from agent.net.keepalive import notice_loss
lazy from agent.sessions.command import CannotRun, Command, Wanted
lazy from journal.security.credentials import load_identity
lazy from synod.cli.merged_logs import incomplete, print_piece

ENDED_EARLY = "ended the response early: it stopped, or your permissions changed"
SILENT_S_MAX = 120.0
"""The API says something after each round of asking agents."""


def call_api(
    api: KeyTarget,
    service: str,
    operation: str,
    params: dict[str, Any],
    on_part: Callable[[dict[str, Any]], None],
    *,
    forever: bool,
    prints: bool,
) -> dict[str, Any]:
    """The transport of ``synod.cli.client.call``. ``synod.commands.route`` describes the protocol."""
    text = json.dumps(params)
    is_get = operation.startswith(READS) and len(text) <= QUERY_CHARACTERS_MAX
    method, query, body = ("GET", {"params": text}, b"") if is_get else ("POST", {}, text.encode())
    timeout_s = SILENT_S_MAX if forever else api.timeout_s + GRACE_S
    deadline = math.inf if forever else time.monotonic() + timeout_s
    with _request(api, method, f"{PATH}{service}/{operation}", query, body, timeout_s) as reply:
        for line in reply.iter_lines():
            if (result := _received(api, reply.status_code, line, on_part)) is not None:
                return result
            if prints:
                check_read()
            if time.monotonic() > deadline:
                raise httpx.ReadTimeout(f"timed out after {api.timeout_s:g} s")
    raise unavailable(f"the API at {api.url} {ENDED_EARLY}", "")


@contextmanager
def _request(
    api: KeyTarget, method: str, path: str, query: Mapping[str, object], body: bytes, silent_s: float
) -> Iterator[httpx.Response]:
    """Send a signed request. If its response is cut off, the block ends without an error."""
    path, headers = _signed(api, method, path, query, body)
    headers["x-synod-operation"] = path.partition("?")[0].rpartition("/")[2]  # some may have larger bodies
    headers["accept-encoding"] = "identity"  # gzip would hold lines back
    timeout = httpx.Timeout(api.timeout_s, read=silent_s)
    try:
        with (
            httpx.Client(verify=_trust(api), timeout=timeout, trust_env=False) as client,
            client.stream(method, api.url + path, headers=headers, content=body) as reply,
            suppress(httpx.RemoteProtocolError),
        ):
            yield reply
    except httpx.HTTPError as error:
        raise _away(api, error) from None


def _received(
    api: KeyTarget, status: int, line: str, on_part: Callable[[dict[str, Any]], None]
) -> dict[str, Any] | None:
    """Act on one line of a response; return the result if it holds that."""
    try:
        message = json.loads(line, object_hook=partial(_Fields, api.url))
    except ValueError:
        message = None
    match message:
        case {"result": dict(result)}:
            return result
        case {"part": dict(part)}:
            on_part(part)
        case {"note": str(note)}:
            click.echo(note, err=True)
        case {"classes": [str(), *_] as classes, "message": str(text), "hint": str(hint)}:
            is_unknown = text.startswith("this API ")
            raise RemoteFailure(list(classes), text, _upgrade_hint(api.url) if is_unknown else hint)
        case {"__type": str(code), "message": str(text)} if code != UNKNOWN:
            raise api_failure(code, text, message.get("status", status))
        case dict() if status == httpx.codes.OK:
            pass  # a heartbeat
        case _ if status == httpx.codes.REQUEST_ENTITY_TOO_LARGE:
            raise misuse("the request is too large for the API")
        case _:
            why = f"the API at {api.url} did not run this command: {status} {line[:200]}"
            exit_code = UNAVAILABLE if status >= httpx.codes.INTERNAL_SERVER_ERROR else FAILED
            raise CommandFailed(why, code=exit_code, hint=f"Is it Synod's API? {_upgrade_hint(api.url)}")
    return None


class _Fields(dict[str, Any]):
    """An object of a response. No API tells its release, but one that is too old lacks fields."""

    def __init__(self, url: str, fields: dict[str, Any]) -> None:
        super().__init__(fields)
        self._url = url

    def __missing__(self, name: str) -> NoReturn:
        why = f"the API has run this command, but its response has no field {name}"
        raise CommandFailed(why, hint=_upgrade_hint(self._url))


def _upgrade_hint(url: str) -> str:
    return (
        f"The API at {url} may be older than this command. Is it older than {OLDEST_RELEASE}? {WAY_FORWARD}."
    )


async def run_command(api: KeyTarget, cluster: str, wanted: Wanted) -> int:
    """Run a command with this process's input and output; return its exit code."""
    query = {"cluster": cluster, "id": wanted.task, "container": wanted.container or None}
    path, headers = _signed(api, "POST", EXEC_PATH, query, wanted.pack())

    @asynccontextmanager
    async def start(wanted: Wanted) -> AsyncIterator[Command]:
        stream = await _connect(api)
        try:
            yield await session_on(stream, wanted, f"the API at {api.url}", path, headers)
        finally:
            await trio.aclose_forcefully(stream)

    try:
        return await sit_at(start, wanted)
    except CannotRun as error:
        raise _refused(str(error)) from None


async def _connect(api: KeyTarget) -> trio.abc.Stream:
    """Open a connection that is to be upgraded."""
    url, trust = urlsplit(api.url), _trust(api)
    try:
        with trio.fail_after(api.timeout_s):
            port = url.port or (443 if url.scheme == "https" else 80)
            stream = await trio.open_tcp_stream(url.hostname or "", port)
    except (OSError, trio.TooSlowError) as error:
        raise _away(api, error) from None
    notice_loss(stream)
    if url.scheme == "https":
        return trio.SSLStream(stream, trust, server_hostname=url.hostname, https_compatible=True)
    return stream


def image_keepers(api: KeyTarget, cluster: str, family: str) -> list[Keeper]:
    """Return the agents that can keep a service's built image, in order, as reached through the API.

    Raises ``ImageError`` if the API refuses.
    """
    query, text = {"cluster": cluster, "family": family}, ""
    with _request(api, "GET", IMAGE_PATH, query, b"", api.timeout_s + GRACE_S) as reply:
        text = reply.read().decode("utf-8", "replace")
    if (
        reply.status_code >= httpx.codes.INTERNAL_SERVER_ERROR
        or reply.status_code == httpx.codes.TOO_MANY_REQUESTS
    ):
        raise _away(api, _refused(text))
    target = partial(_signed, api, "POST", IMAGE_PATH, query)
    try:
        return [Keeper(each, partial(_connect, api), target) for each in json.loads(text)["instances"]]
    except ValueError, TypeError, KeyError:
        raise ImageError(str(_refused(text))) from None


def store_of(api: KeyTarget, cluster: str, instance: str) -> Remote:
    """Return an agent's store, as reached through the API."""
    return Remote(
        instance, partial(_connect, api), partial(_signed, api, "POST", FILES_PATH, {"cluster": cluster})
    )


def print_logs(api: KeyTarget, cluster: str, name: str, selection: Selection) -> None:
    """Print the lines of the task or service ``name``."""
    query = {
        "cluster": cluster,
        "id" if selection.is_one_task else "service": name,
        "container": selection.container,
        "since": selection.since_ms,
        "lines": selection.lines,
        "follow": int(selection.follow),
    }
    has_gaps = False
    with _request(api, "GET", LOGS_PATH, query, b"", SILENT_S_MAX) as reply:
        for line in reply.iter_lines():
            try:
                message = json.loads(line)
                if message == {"end": True}:
                    if has_gaps:
                        raise incomplete()
                    return
                piece = Piece(**{**message, "data": message["data"].encode("latin-1")})
            except ValueError, TypeError, KeyError, AttributeError:
                raise _refused(line) from None
            print_piece(piece)
            check_read()
            has_gaps |= has_gap(piece.data)
    raise unavailable(f"the API at {api.url} {ENDED_EARLY}", "")


def _signed(
    api: KeyTarget, method: str, path: str, query: Mapping[str, object], body: bytes
) -> tuple[str, dict[str, str]]:
    """Return a request's target and headers. It names its attempt, so its signature counts only once."""
    given = {name: value for name, value in query.items() if value is not None}
    path += "?" + urlencode(given, quote_via=quote, errors="replace")
    once = {"amz-sdk-invocation-id": str(uuid.uuid4()), "amz-sdk-request": "attempt=1"}
    request = AWSRequest(method, api.url + path, {"host": urlsplit(api.url).netloc, **once}, body)
    get = api.settings.get
    key = get("aws_access_key_id") or "any", get("aws_secret_access_key") or "any", get("aws_session_token")
    SigV4Auth(Credentials(*key), "synod", get("region") or REGION_DEFAULT).add_auth(request)
    return path, dict(request.headers.items())


def _trust(api: KeyTarget) -> ssl.SSLContext:
    bundle = api.settings.get("ca_bundle") or os.environ.get("AWS_CA_BUNDLE") or None
    if not api.certificate and api.url.startswith("http://"):
        return ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # unused; loading the system's authorities takes 0.1 s
    try:
        context = outside_context(bundle)
    except OSError as error:
        raise CommandFailed(f"the CA bundle {bundle} cannot be read: {error.strerror}") from None
    try:
        if api.certificate:
            load_identity(context, api.certificate)
    except OSError as error:
        raise CommandFailed(f"the certificate {api.certificate} cannot be read: {error.strerror}") from None
    return context


def _refused(text: str) -> CommandFailed:
    try:
        said = json.loads(text)
        return CommandFailed(str(said["message"]), code=UNAVAILABLE if said["__type"] == "LogsAway" else 1)
    except ValueError, TypeError, KeyError:
        return CommandFailed(text[:1_000])


def _away(api: KeyTarget, error: Exception) -> CommandFailed:
    return unavailable(f"the API at {api.url}: {str(error) or 'no response'}", "")
