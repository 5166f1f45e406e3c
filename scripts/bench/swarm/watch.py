"""Sends requests at a steady rate and tracks the responses. Neither orchestrator is asked for progress."""

import itertools
from collections.abc import Callable
from contextlib import suppress

import trio

RATE = 200
"""Requests a second, whether or not earlier ones were answered."""
ANSWER_S_MAX = 10.0
STEP_S_MAX = 300.0
QUIET_S = 1.0
"""An old version is gone once it has not answered for so long."""


class Answers:
    """Each task answers with its version and its name."""

    def __init__(self) -> None:
        self.first: dict[str, dict[str, float]] = {}
        """By version and task, in order: when it first answered."""
        self.last: dict[str, float] = {}
        self.sent = self.good = self.open = 0

    def note(self, response: bytes, now: float) -> None:
        head, _, body = response.partition(b"\r\n\r\n")
        if head.split()[1:2] == [b"200"] and body.endswith(b"\n") and len(body.split()) == 2:
            version, task = body.decode().split()
            self.first.setdefault(version, {}).setdefault(task, now)
            self.last[version] = now
            self.good += 1

    @property
    def lost(self) -> int:
        return self.sent - self.good - self.open

    def reached(self, version: str, count: int, now: float) -> float | None:
        """Return since when ``count`` tasks of a version have answered and no other does; None: not yet."""
        times = list(self.first.get(version, {}).values())
        others = [at for name, at in self.last.items() if name != version]
        if len(times) < count or any(now - at < QUIET_S for at in others):
            return None
        return max([times[count - 1], *others])

    async def time(self, act: Callable[[], object], version: str, count: int) -> float:
        """Return the seconds from the start of ``act`` until ``reached``. Raises ``RuntimeError``."""
        began = trio.current_time()
        await trio.to_thread.run_sync(act)
        while (at := self.reached(version, count, trio.current_time())) is None:
            if trio.current_time() > began + STEP_S_MAX:
                raise RuntimeError(f"{len(self.first.get(version, ()))} of {count} tasks of {version} answer")
            await trio.sleep(0.05)
        return at - began

    async def load(self, address: tuple[str, int], over: trio.Event) -> None:
        """Send requests until it is ``over``, and wait for the last answers."""
        began = trio.current_time()
        async with trio.open_nursery() as nursery:
            for number in itertools.takewhile(lambda _: not over.is_set(), itertools.count()):
                await trio.sleep_until(began + number / RATE)
                nursery.start_soon(self._ask, address)

    async def _ask(self, address: tuple[str, int]) -> None:
        self.sent += 1
        self.open += 1
        with trio.move_on_after(ANSWER_S_MAX), suppress(OSError), trio.socket.socket() as made:
            await made.connect(address)
            await made.send(b"GET / HTTP/1.0\r\nHost: web\r\n\r\n")
            response = b""
            while part := await made.recv(4096):
                response += part
            self.note(response, trio.current_time())
        self.open -= 1
