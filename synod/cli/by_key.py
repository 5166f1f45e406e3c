"""``synod exec`` and ``synod logs`` through the API, signed with an access key (``api.console.by_key``)."""

from __future__ import annotations

import json
import os
import ssl
import uuid
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from urllib.parse import quote, urlencode, urlsplit

import httpx
import trio
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from agent.client.follow import Piece, Selection
from agent.client.sessions import session_on
from agent.client.terminal import sit_at
from agent.net.keepalive import notice_loss
from agent.sessions.command import CannotRun, Command, Wanted
from api.core.settings import EXEC_PATH, LOGS_PATH, REGION_DEFAULT
from synod.cli.api_client import KeyTarget
from synod.cli.failures import UNAVAILABLE, CommandFailed
from synod.cli.merged_logs import print_piece

SILENT_S_MAX = 120.0
"""The API says something after each round of asking agents."""


async def run_command(api: KeyTarget, cluster: str, wanted: Wanted) -> int:
    """Run a command with this process's input and output; return its exit code."""
    url, trust = urlsplit(api.url), _trust(api)
    query = {"cluster": cluster, "id": wanted.task, "container": wanted.container or None}
    path, headers = _signed(api, "POST", EXEC_PATH, query, wanted.pack())

    @asynccontextmanager
    async def start(wanted: Wanted) -> AsyncIterator[Command]:
        stream: trio.abc.Stream
        try:
            with trio.fail_after(api.timeout_s):
                port = url.port or (443 if url.scheme == "https" else 80)
                stream = await trio.open_tcp_stream(url.hostname or "", port)
        except (OSError, trio.TooSlowError) as error:
            raise _away(api, error) from None
        notice_loss(stream)
        if url.scheme == "https":
            stream = trio.SSLStream(stream, trust, server_hostname=url.hostname, https_compatible=True)
        try:
            yield await session_on(stream, wanted, f"the API at {api.url}", path, headers)
        finally:
            await trio.aclose_forcefully(stream)

    try:
        return await sit_at(start, wanted)
    except CannotRun as error:
        raise _refused(str(error)) from None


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
    path, headers = _signed(api, "GET", LOGS_PATH, query, b"")
    headers["accept-encoding"] = "identity"  # gzip would hold lines back
    timeout = httpx.Timeout(api.timeout_s, read=SILENT_S_MAX)
    try:
        with httpx.stream(
            "GET", api.url + path, headers=headers, verify=_trust(api), timeout=timeout, trust_env=False
        ) as reply:
            for line in reply.iter_lines():
                try:
                    said = json.loads(line)
                    if said == {"end": True}:
                        return
                    piece = Piece(**{**said, "data": said["data"].encode("latin-1")})
                except (ValueError, TypeError, KeyError, AttributeError):
                    raise _refused(line) from None
                print_piece(piece)
    except httpx.HTTPError as error:
        raise _away(api, error) from None
    raise CommandFailed(f"the API at {api.url} ended the log early: have your rights changed?")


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
    try:
        return ssl.create_default_context(cafile=bundle)
    except OSError as error:
        raise CommandFailed(f"the CA bundle {bundle} cannot be read: {error.strerror}") from None


def _refused(text: str) -> CommandFailed:
    try:
        said = json.loads(text)
        return CommandFailed(str(said["message"]), code=UNAVAILABLE if said["__type"] == "LogsAway" else 1)
    except (ValueError, TypeError, KeyError):
        return CommandFailed(text[:1_000])


def _away(api: KeyTarget, error: Exception) -> CommandFailed:
    return CommandFailed(f"the API at {api.url}: {str(error) or 'no answer'}", code=UNAVAILABLE)
