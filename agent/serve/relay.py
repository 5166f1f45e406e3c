"""Carries tasks' calls to the API, from the loopback port on which they fetch their keys.

So a task needs no route to the API, and no CA: ``AWS_CA_BUNDLE`` would replace the public ones. The relay
adds no permission. It marks each request, and the API serves those only by the signature of a task.
"""

import random
import ssl
from collections import Counter
from collections.abc import Mapping
from contextlib import aclosing
from http import HTTPStatus

import trio
lazy import httpx

from cluster.kinds import Kind
from cluster.records.api_processes import ApiProcess
from cluster.secrets.task_keys import RELAYED
from cluster.update import Table
from journal.client import Journal
from journal.errors import JournalError
from journal.http import Reply, Request, text
from journal.security.credentials import Credentials, CredentialsUnusable, host_name_of
from journal.security.identity import Role
from journal.util.open_files import allowed

CALLS_MAX = 256
"""In flight on one agent. A task gets another only while it has fewer than are free."""
FILES_SHARE = 0.05
REQUEST_BYTES_MAX = 4 * 1024 * 1024
RESPONSE_BYTES_MAX = 16 * 1024 * 1024
CONNECT_S_MAX = 3.0
CALL_S_MAX = 50.0
"""Longer than the API takes for a long poll, and shorter than boto3 waits."""

_PROCESSES = Table(ApiProcess, Kind.API_PROCESS.key, Kind.API_PROCESS.key())
_OF_CONNECTION = ("connection", "content-length", "keep-alive", "transfer-encoding", "upgrade")


class Relay:
    """Its connections are closed when ``nursery`` is cancelled."""

    def __init__(self, journal: Journal, credentials: Credentials, nursery: trio.Nursery) -> None:
        self._journal = journal
        self._credentials = Credentials(credentials.folder)  # httpx sets its protocols in the context
        self._nursery = nursery
        self._pool: tuple[ssl.SSLContext, httpx.AsyncHTTPTransport, trio.CancelScope] | None = None
        self._address = ""
        """Of the API process that last responded."""
        self.inflight: Counter[str] = Counter()
        """By task."""

    async def forward(self, task: str, request: Request) -> Reply:
        """Return the API's response, or a status that SDKs retry."""
        limit = allowed(CALLS_MAX, FILES_SHARE)
        if self.inflight[task] >= limit - self.inflight.total():
            return _unavailable(f"an agent relays {limit} calls at once, and this task has its share")
        self.inflight[task] += 1
        try:
            with trio.fail_after(CALL_S_MAX):
                return await self._to_any(request)
        except (JournalError, CredentialsUnusable, trio.TooSlowError) as error:
            self._address = ""
            return _unavailable(str(error) or f"no response in {CALL_S_MAX:g} s")
        finally:
            self.inflight -= Counter([task])

    async def _to_any(self, request: Request) -> Reply:
        if self._address and isinstance(outcome := await self._to(self._address, request), Reply):
            return outcome
        addresses = list({it.address for it in (await _PROCESSES.list(self._journal)).values()})
        random.shuffle(addresses)
        outcome = "no API process is running that has an identity and checks keys"
        for address in addresses:
            if isinstance(outcome := await self._to(address, request), Reply):
                return outcome
        return _unavailable(outcome)

    async def _to(self, address: str, request: Request) -> Reply | str:
        """Return the response, or why nothing was sent: only then is it safe to try another process."""
        try:
            reply = await self._exchange(address, request)
        except (httpx.ConnectError, httpx.ConnectTimeout, httpx.InvalidURL) as error:
            self._address = ""
            return f"{address}: {str(error) or type(error).__name__}"
        except httpx.TransportError as error:
            reply = _unavailable(f"{address}: {str(error) or type(error).__name__}")
        self._address = address if reply.status < HTTPStatus.INTERNAL_SERVER_ERROR else ""
        return reply

    async def _exchange(self, address: str, request: Request) -> Reply:
        """The target and the headers, even Host, stay as they were signed."""
        target = f"{request.path}?{request.query_string}" if request.query_string else request.path
        headers = _end_to_end(request.headers) | {"forwarded": RELAYED}
        outgoing = httpx.Request(
            request.method,
            f"https://{address}",
            headers=httpx.Headers(headers, encoding="latin-1"),
            content=request.body,
            extensions={
                "target": target.encode("latin-1"),
                "sni_hostname": host_name_of(Role.API),
                "timeout": {"connect": CONNECT_S_MAX},
            },
        )
        async with aclosing(await self._transport().handle_async_request(outgoing)) as response:
            length = response.headers.get("content-length")
            if length is None or int(length) > RESPONSE_BYTES_MAX:
                why = f"Streams, and responses over {RESPONSE_BYTES_MAX} bytes, are not relayed."
                return text(why, HTTPStatus.BAD_REQUEST)
            body = b"".join([piece async for piece in response.aiter_raw()])
        return Reply(body, response.status_code, headers=_end_to_end(response.headers))

    def _transport(self) -> httpx.AsyncHTTPTransport:
        """Return the connections of the current certificate. Calls on earlier ones get time to finish."""
        context = self._credentials.client_context()
        if self._pool is None or self._pool[0] is not context:
            if self._pool is not None:
                self._pool[2].deadline = trio.current_time() + CALL_S_MAX
            transport = httpx.AsyncHTTPTransport(context, limits=httpx.Limits(max_connections=CALLS_MAX))
            self._pool = context, transport, trio.CancelScope()
            self._nursery.start_soon(_keep_open, transport, self._pool[2])
        return self._pool[1]


async def _keep_open(transport: httpx.AsyncHTTPTransport, scope: trio.CancelScope) -> None:
    with scope:
        async with transport:
            await trio.sleep_forever()


def _end_to_end(headers: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in headers.items() if name not in _OF_CONNECTION}


def _unavailable(why: str) -> Reply:
    return text(f"Synod's API is unavailable: {why}", HTTPStatus.SERVICE_UNAVAILABLE)
