"""Queries the metric histories of many agents or balancers concurrently, and lists those that failed."""

import json
import math
from collections.abc import Callable, Sequence
from http import HTTPStatus
from typing import NamedTuple

import trio

from cluster.measure.history import DAY_S, INTERVAL_S, Found, Query, Shape
from cluster.measure.shapes import PATH, TRAFFIC
from cluster.peers import AgentAway, Peer, Peers
from journal.security.access import Access
from journal.security.credentials import CredentialsUnusable

ASK_S = 2.0
"""How long a read waits for those who do not answer..."""
EACH_S = 0.005
"""...and how much longer for each one that it asks."""
AT_ONCE_MAX = 32
SILENT_S = 10.0
"""One that did not answer in time is not waited for again until so much later."""
STALE_S = 3 * INTERVAL_S
"""A history that ends so long before the time asked for has stalled, or its clock is behind."""
RECONNECT_S = 300.0
"""Connections are made anew this often, with the newest certificate."""
NO_HISTORY = "it keeps no history"


class Gathered(NamedTuple):
    tracks: list[Found]
    missing: dict[str, str]
    """Why, by the name of each one whose part is lacking."""


class Gatherer:
    """Close it. It keeps its connections, so that polling costs no handshakes."""

    def __init__(self, access: Access | None, wall: Callable[[], float]) -> None:
        self.wall = wall
        self._access = access
        self._clients: list[Peers] = []
        """The current one last. Reads may still be using the one before."""
        self._connected_at = -math.inf
        self._silent: dict[Peer, float] = {}

    async def aclose(self) -> None:
        with trio.CancelScope(shield=True):
            while self._clients:
                await self._clients.pop().aclose()

    async def gather(self, peers: Sequence[Peer], shape: Shape, query: Query) -> Gathered:
        found, now = Gathered([], {}), self.wall()
        if not peers or query.end <= now - DAY_S - 3_600 or query.start >= query.end:
            return found
        try:
            client = await self._client()
        except CredentialsUnusable as error:
            return Gathered([], dict.fromkeys((peer.name for peer in peers), str(error)))
        self._silent = {peer: until for peer, until in self._silent.items() if until > trio.current_time()}
        found.missing.update((peer.name, "it did not answer in time") for peer in peers)
        numbers = {"start": query.start, "end": query.end, "period": max(query.period_s, 1)}
        asked = {**query.match, **{name: repr(it) for name, it in numbers.items()}, "by": ",".join(query.by)}
        waiting = iter([peer for peer in peers if peer not in self._silent])

        async def ask_in_turn() -> None:
            for peer in waiting:
                with trio.move_on_after(ASK_S) as waited:
                    try:
                        tracks, until = await _ask(client, peer, shape, asked, len(query.by))
                    except AgentAway as error:
                        found.missing[peer.name] = str(error)
                        continue
                    found.tracks.extend(tracks)
                    del found.missing[peer.name]
                    if 0 < until < min(query.end, now) - STALE_S:
                        found.missing[peer.name] = f"its last sample is {now - until:.0f} s old"
                if waited.cancelled_caught:
                    self._silent[peer] = trio.current_time() + SILENT_S

        with trio.move_on_after(ASK_S + EACH_S * (len(peers) + 10)):
            async with trio.open_nursery() as nursery:
                for _ in range(min(len(peers), AT_ONCE_MAX)):
                    nursery.start_soon(ask_in_turn)
        found.tracks.sort(key=lambda track: track[:2])
        return found

    async def _client(self) -> Peers:
        if trio.current_time() - self._connected_at > RECONNECT_S:
            self._clients.append(Peers(2 * ASK_S, self._access, idle_max=AT_ONCE_MAX))
            self._connected_at = trio.current_time()
            if self._clients[:-2]:
                await self._clients.pop(0).aclose()
        return self._clients[-1]


async def _ask(
    client: Peers, peer: Peer, shape: Shape, asked: dict[str, str], labels: int
) -> tuple[list[Found], float]:
    """Return a peer's tracks, and the time of its last sample (0: none). Raises ``AgentAway``."""
    response = await client.ask(peer, PATH, asked)
    if response.status_code != HTTPStatus.OK:
        raise AgentAway(f"it answered {response.status_code}: {response.text[:200].strip()}")
    return parse(peer.name, response.content, shape, labels)


def parse(peer: str, body: bytes, shape: Shape, labels: int) -> tuple[list[Found], float]:
    """Read an answer. Columns go by name, so that a later release may add some. Raises ``AgentAway``."""
    try:
        answer = json.loads(body)
        places = [answer["columns"].index(name) for name in shape.fields]
        samples = shape.fields.index("samples")
        least = 0 if shape is TRAFFIC else 1
        tracks = [
            Found(peer, tuple(map(str, names)), [tuple([float(row[at]) for at in places]) for row in rows])
            for names, rows in answer["tracks"]
        ]
        for track in tracks:
            is_sound = all(
                row[samples] >= least and min(row[1:]) >= 0 and abs(sum(row)) < 1e30 for row in track.rows
            )
            if len(track.labels) != labels or not track.rows or not is_sound:
                raise ValueError
        return tracks, float(answer["until"])
    except ValueError, TypeError, LookupError, AttributeError, OverflowError, RecursionError:
        raise AgentAway("its answer is malformed") from None
