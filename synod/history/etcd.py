"""The ``etcd`` workload: calls etcd's JSON gateway on any node, and records the equivalent offers and reads.

The same checker therefore applies. etcd transactions have no label, so each writes one to ``ETCD_LABEL_KEY``.
"""

import json
from base64 import b64decode, b64encode
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractContextManager, asynccontextmanager, suppress
from functools import cache, partial
from typing import Any

import httpx
import trio

from journal.connection import Connection
from journal.errors import JournalError, Unavailable
from journal.offers import DeleteRange, Mutation, Offer, Put, Reason, Rejected
from journal.security.access import Access, find_access
from journal.security.credentials import host_name_of
from journal.security.identity import Role
from journal.util.endpoints import endpoint_of, host_of
from synod.history.client import ETCD_LABEL_KEY, offer_json, text, verdict_json
from synod.history.workloads import DIRECT_TIMEOUT_S, Workload

PREFIX = b"etcd/"
KEYS = [PREFIX + b"k/%d" % number for number in range(4)]
RANGE = PREFIX + b"k/", PREFIX + b"k0"
WATCH_S = 1.0
INDETERMINATE_ERROR = "etcdserver: request timed out"
"""The only etcd API error that leaves a write's outcome unknown. After any other, it must not commit."""

Fields = dict[str, Any]


class NoResponse(Unavailable):
    """An indeterminate failure: the request may have been served."""


class WatchBroken(Exception):
    """A watch skipped or repeated an event. This terminates the process, which fails the run."""


class Etcd(Workload):
    watched = 0
    """The revision of the last watch event received."""

    async def step(self) -> None:
        draw, key = self.rng.random(), self.rng.choice(KEYS)
        if draw < 0.3:
            await self._scan()
        elif draw < 0.5:
            await self._write(key, clears=draw < 0.35)
        elif draw < 0.97:
            if (revisions := await self._scan()) is not None:
                await self._write(key, expected=revisions.get(key, 0))
        else:
            with suppress(JournalError), trio.move_on_after(WATCH_S):
                await self._watch()

    async def _scan(self) -> dict[bytes, int] | None:
        """Return the modification revision of each key, or None if the request failed."""
        with self._recording("scan", start=text(RANGE[0]), end=text(RANGE[1])) as complete:
            response = await self._post("kv/range", _span(*RANGE))
            complete(revision=int(response["header"]["revision"]), items=_items(response), next=None)
            return {_key(kv): int(kv["mod_revision"]) for kv in response.get("kvs", ())}
        return None

    async def _write(self, key: bytes, *, clears: bool = False, expected: int | None = None) -> None:
        value = b"%s %d" % (self.name.encode(), self.rng.randrange(10**6))
        number = self.client._recorder.number()
        label = f"{self.client.name}/{number}"
        change = DeleteRange(key, RANGE[1]) if clears else Put(key, value)
        expect = () if expected is None else ((key, expected),)
        offer = Offer((change, Put(ETCD_LABEL_KEY, label.encode())), expect=expect, label=label)
        request = {
            "compare": [{**_span(key), "target": "MOD", "mod_revision": mod} for key, mod in expect],
            "success": [*map(_operation, offer.mutations), {"request_range": _span(*RANGE)}],
            "failure": [{"request_range": _span(key)}],
        }
        self.client._recorder.invoke(self.client.name, number, "offer", **offer_json(offer))
        complete = partial(self.client._recorder.complete, self.client.name, number)
        try:
            response = await self._post("kv/txn", request)
        except Unavailable as error:
            complete(**{"unknown" if isinstance(error, NoResponse) else "refused": str(error)})
            return
        revision, read = int(response["header"]["revision"]), response["responses"][-1]["response_range"]
        if not response.get("succeeded"):
            winner = int(read["kvs"][0]["mod_revision"]) if "kvs" in read else 0
            complete(**verdict_json(Rejected(Reason.EXPECT, "expect[0]", key, winner)))
            return
        complete(accepted=revision)
        with self._recording("scan", start=text(RANGE[0]), end=text(RANGE[1]), at=revision) as complete_scan:
            complete_scan(revision=revision, items=_items(read), next=None)

    async def _watch(self) -> None:
        """Resume the watch on a random node. Each event's ``prev_kv`` must match the previous event."""
        create = {
            **_span(ETCD_LABEL_KEY),
            "start_revision": self.watched and self.watched + 1,
            "prev_kv": True,
        }
        async with self._calling("watch", {"create_request": create}) as response:
            async for line in response.aiter_lines():
                result = json.loads(line).get("result", {})
                if result.get("compact_revision"):
                    self.watched = 0
                for event in result.get("events", ()):
                    if self.watched and int(event["prev_kv"]["mod_revision"]) != self.watched:
                        raise WatchBroken(f"{self.name}: after revision {self.watched} came {event}")
                    self.watched = int(event["kv"]["mod_revision"])
                    with self._recording("get", keys=[text(ETCD_LABEL_KEY)], at=self.watched) as complete:
                        complete(revision=self.watched, records=[_record(event["kv"])])

    def _recording(self, kind: str, **asked: Any) -> AbstractContextManager[Callable[..., None]]:
        return self.client._operation(self.client.name, kind, consistency="linearizable", **asked)

    async def _post(self, path: str, request: Fields) -> Fields:
        async with self._calling(path, request) as response:
            fields: Fields = json.loads(await response.aread())
            return fields

    @asynccontextmanager
    async def _calling(self, path: str, request: Fields) -> AsyncIterator[httpx.Response]:
        """Send a request. Raise ``NoResponse`` if it may have been served, else plain ``Unavailable``."""
        access, node = _access(), self.rng.choice(self.client.nodes)
        url = f"{'https' if access else 'http'}://{await _gateway_of(node)}/v3/{path}"
        verify = access.credentials.client_context() if access else False
        extensions = {"sni_hostname": host_name_of(Role.NODE)}
        try:
            async with (
                httpx.AsyncClient(verify=verify, trust_env=False, timeout=DIRECT_TIMEOUT_S) as http,
                http.stream("POST", url, json=request, extensions=extensions) as response,
            ):
                if not response.is_success:
                    body = (await response.aread()).decode()
                    raise (NoResponse if INDETERMINATE_ERROR in body else Unavailable)(body)
                yield response
        except (httpx.ConnectError, httpx.ConnectTimeout) as error:
            raise Unavailable(f"{node.endpoint}: {error!r}") from None
        except httpx.TransportError as error:
            raise NoResponse(f"{node.endpoint}: {error!r}") from None


_gateways: dict[str, str] = {}


async def _gateway_of(node: Connection) -> str:
    """Return a node's address for JSON, which grpcio does not serve: its direct port, if it has one."""
    if node.endpoint not in _gateways:
        with trio.move_on_after(DIRECT_TIMEOUT_S), suppress(JournalError):
            port = (await node.status()).direct_port
            _gateways[node.endpoint] = endpoint_of(host_of(node.endpoint), port) if port else node.endpoint
    if node.endpoint not in _gateways:
        raise Unavailable(f"{node.endpoint} did not report its ports")
    return _gateways[node.endpoint]


@cache
def _access() -> Access | None:
    return find_access()


def _span(start: bytes, end: bytes = b"") -> Fields:
    key, range_end = (b64encode(bound.removeprefix(PREFIX)).decode() for bound in (start, end))
    return {"key": key, "range_end": range_end}


def _operation(mutation: Mutation) -> Fields:
    if isinstance(mutation, DeleteRange):
        return {"request_delete_range": _span(mutation.start, mutation.end)}
    assert isinstance(mutation, Put)
    return {"request_put": {"key": _span(mutation.key)["key"], "value": b64encode(mutation.value).decode()}}


def _key(kv: Fields) -> bytes:
    return PREFIX + b64decode(kv["key"])


def _record(kv: Fields) -> list[Any]:
    numbers = [int(kv.get(name, 0)) for name in ("create_revision", "mod_revision", "version", "lease")]
    return [*numbers, text(b64decode(kv.get("value", "")))]


def _items(response: Fields) -> list[Any]:
    return [[text(_key(kv)), _record(kv)] for kv in response.get("kvs", ())]
