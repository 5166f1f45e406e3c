"""The one path from a command to the cluster: ``call(service, operation, params)``.

The service is ``synod`` (``synod.commands``) or one of AWS's. With nodes' endpoints the operation runs in
this process, so no API process is needed; with an access key it is a signed request to the API.
"""

import math
import time
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from synod.cli.api_client import KeyTarget
from synod.cli.common import Target
from synod.cli.failures import UNAVAILABLE, CommandFailed, code_of
from synod.cli.output import warn
from synod.commands import READS
lazy from synod.cli.by_key import call_api
lazy from synod.cli.in_process import with_session
lazy from synod.commands.session import Session

Json = dict[str, Any]
AnyTarget = Target | KeyTarget

RECONNECT_S = 60.0
RECONNECT_PAUSE_S = 0.5
STABLE_S = 30.0
"""A connection that lasted this long has ended an outage: the API gives up on the journal sooner."""

STEPS_IN_TIME_MAX = 500
"""Of a job. Checking and storing more may take longer than a command's timeout."""


def call(
    target: AnyTarget,
    service: str,
    operation: str,
    params: Mapping[str, Any],
    *,
    waits: bool = False,
    on_part: Callable[[Json], None] | None = None,
    prints: bool = False,
) -> Json:
    """Run an operation and return its result. Its notes go to standard error; so does its progress,
    unless JSON is printed.

    It must end within the target's timeout, unless it ``waits`` for something or ``prints`` its parts; then
    it ends when nobody reads standard output any more.
    """
    waits = waits or len(params.get("submission", {}).get("steps", ())) > STEPS_IN_TIME_MAX
    receive = _Receiver(on_part, quiet=target.as_json)
    while True:
        plain = {name: list(value) if isinstance(value, tuple) else value for name, value in params.items()}
        try:
            return _call_once(target, service, operation, plain, receive, waits=waits, prints=prints)
        except Exception as error:
            if code_of(error) != UNAVAILABLE:
                raise
            operation, params = receive.resume_after(error)


def _call_once(
    target: AnyTarget,
    service: str,
    operation: str,
    params: Json,
    receive: _Receiver,
    *,
    waits: bool,
    prints: bool,
) -> Json:
    if isinstance(target, KeyTarget):
        try:
            return call_api(
                target, service, operation, params, receive, forever=waits or prints, prints=prints
            )
        except CommandFailed as error:
            if error.code == UNAVAILABLE and waits and not (error.hint or operation.startswith(READS)):
                error.hint = "If the request reached the cluster, its work goes on."
            raise

    def run(session: Session) -> Awaitable[Mapping[str, Any]]:
        return session.call(service, operation, params)

    return dict(with_session(target, run, receive, forever=waits, prints=prints))


def show_progress(part: Json, *, quiet: bool) -> None:
    """Pop the line of ``synod.commands.waiting`` from a part, and print it. A job's progress is no line."""
    if isinstance(part.get("progress"), str):
        line = part.pop("progress")
        if not quiet:
            warn(line)


class _Receiver:
    """Passes parts on, and keeps the call that would do the rest of the operation."""

    def __init__(self, on_part: Callable[[Json], None] | None, *, quiet: bool = False) -> None:
        self._on_part, self._quiet = on_part, quiet
        self._resume: tuple[str, Json] | None = None
        self._connected_at = self._deadline = math.inf

    def __call__(self, part: Json) -> None:
        self._connected_at = min(self._connected_at, time.monotonic())
        self._resume = part.pop("resume", self._resume)
        if (reached := part.pop("reached", None)) and self._resume:
            self._resume[1]["reached"].update(reached)
        show_progress(part, quiet=self._quiet)
        if part and self._on_part:
            self._on_part(part)

    def resume_after(self, error: Exception) -> tuple[str, Json]:
        """Return the call to make next, after a pause. Raises ``error`` if there is none, or no time left."""
        now = time.monotonic()
        if self._resume is None:
            raise error
        if self._deadline == math.inf or now - self._connected_at > STABLE_S:
            self._deadline = now + RECONNECT_S
            warn(f"{error}; reconnecting for up to {RECONNECT_S:g} s")
        if now > self._deadline:
            raise error
        self._connected_at = math.inf
        time.sleep(RECONNECT_PAUSE_S)
        return self._resume
