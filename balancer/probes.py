"""Health checks of targets that get no requests: new ones, and those that are down.

HAProxy checks at the group's interval, and cannot be told to check now: a new task would idle for up to
30 seconds. So the balancer makes the same check itself, in quick succession, until the target is up.
"""

from __future__ import annotations

import re
import ssl
from collections.abc import Callable, Mapping
from weakref import WeakValueDictionary

import trio

from balancer.seen import Probed
from balancer.slots import Address, Place
from cluster.records import TargetGroup

PAUSE_S_MIN, PAUSE_S_MAX = 0.05, 1.0
AT_ONCE_MAX, GROUP_AT_ONCE_MAX = 256, 64
"""Checks under way. Targets whose last check timed out have as many again, and so hold up no others."""
TIMED_OUT = "L7TOUT"
ANSWER_BYTES_MAX = 16_384
_PROXY_LOCAL = b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0"
"""The PROXY protocol's header for a connection that is the proxy's own."""


class Probes:
    """One task for each target that is being checked. ``wake`` is called when one has passed."""

    def __init__(self, nursery: trio.Nursery, wake: Callable[[], None]) -> None:
        self.found: dict[Place, Probed] = {}
        self._nursery = nursery
        self._wake = wake
        self._groups: Mapping[Place, TargetGroup] = {}
        self._scopes: dict[Place, trio.CancelScope] = {}
        self._of_all = {is_silent: trio.CapacityLimiter(AT_ONCE_MAX) for is_silent in (False, True)}
        self._of_group: WeakValueDictionary[tuple[str, bool], trio.CapacityLimiter] = WeakValueDictionary()

    def watch(self, places: Mapping[Place, TargetGroup]) -> None:
        """Check these from now on, and forget all others."""
        self._groups = places
        for place in self._scopes.keys() - places.keys():
            self._scopes.pop(place).cancel()
            self.found.pop(place, None)
        for place in places.keys() - self._scopes.keys():
            scope = self._scopes[place] = trio.CancelScope()
            self._nursery.start_soon(self._probe, place, scope)

    async def _probe(self, place: Place, scope: trio.CancelScope) -> None:
        began, passes, failure = trio.current_time(), 0, ""
        with scope:
            while True:
                is_silent = failure == TIMED_OUT
                share = self._of_group.setdefault(
                    (place[0], is_silent), trio.CapacityLimiter(GROUP_AT_ONCE_MAX)
                )
                async with share, self._of_all[is_silent]:
                    group = self._groups.get(place)
                    failure = await check(group, place[1]) if group else ""
                if scope.cancel_called:
                    return
                passes, for_s = 0 if failure else passes + 1, trio.current_time() - began
                self.found[place] = Probed(passes, failure, for_s)
                if passes:
                    self._wake()
                await trio.sleep(PAUSE_S_MAX if passes else min(PAUSE_S_MAX, PAUSE_S_MIN + for_s / 5))


async def check(group: TargetGroup, address: Address) -> str:
    """Return why a target fails its group's health check, as HAProxy would name it; "" if it passes."""
    if not group.health_check_enabled:
        return ""
    port = int(group.health_check_port) if group.health_check_port.isdecimal() else address[1]
    try:
        with trio.move_on_after(group.health_check_timeout_seconds):
            async with await trio.open_tcp_stream(address[0], port) as stream:
                if group.attributes.get("proxy_protocol_v2.enabled") == "true":
                    await stream.send_all(_PROXY_LOCAL)
                return "" if group.health_check_protocol == "TCP" else await _get(group, stream)
    except (OSError, trio.BrokenResourceError):
        return "L4CON"
    return TIMED_OUT


async def _get(group: TargetGroup, stream: trio.abc.Stream) -> str:
    if group.health_check_protocol == "HTTPS":
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        stream = trio.SSLStream(stream, context, https_compatible=True)
    request = f"GET {group.health_check_path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
    await stream.send_all(request.encode())
    answer = b""
    while len(answer) < ANSWER_BYTES_MAX and (data := await stream.receive_some(ANSWER_BYTES_MAX)):
        answer += data
        if found := re.search(rb"(?:^|\r\n\r\n)HTTP/1\.[01] ([2-5][0-9]{2})", answer):
            status = int(found[1])
            return "" if any(a <= status <= b for a, b in group.healthy_statuses) else f"L7STS/{status}"
    return "L7RSP"
