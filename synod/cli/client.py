"""The one path from a command to the cluster: ``call(service, operation, params)``.

The service is ``synod`` (``api.commands``) or one of AWS's. With nodes' endpoints the operation runs in this
process, so no API process is needed; with an access key it is a signed request to the API.
"""

from __future__ import annotations

import math
import time
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from synod.cli.api_client import KeyTarget
from synod.cli.common import Target
from synod.cli.failures import UNAVAILABLE, CommandFailed
from synod.cli.output import warn

Json = dict[str, Any]
AnyTarget = Target | KeyTarget

RECONNECT_S = 60.0
RECONNECT_PAUSE_S = 0.5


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
    """Run an operation and return its result. Its notes go to standard error.

    It must end within the target's timeout, unless it ``waits`` for something or ``prints`` its parts; then
    it ends when nobody reads standard output any more.
    """
    plain = {name: list(value) if isinstance(value, tuple) else value for name, value in params.items()}
    resume: tuple[str, Json] | None = None
    lost_at: float | None = None

    def receive(part: Json) -> None:
        nonlocal resume, lost_at
        resume, lost_at = part.pop("resume", resume), None
        if part and on_part:
            on_part(part)

    while isinstance(target, KeyTarget):
        from synod.cli.by_key import call_api

        try:
            return call_api(
                target, service, operation, plain, receive, forever=waits or prints, prints=prints
            )
        except CommandFailed as error:
            if error.code != UNAVAILABLE:
                raise
            if resume is None or time.monotonic() > (lost_at or math.inf) + RECONNECT_S:
                error.hint = error.hint or ("What was begun goes on without this command." if waits else "")
                raise
            if lost_at is None:
                lost_at = time.monotonic()
                warn(f"{error}; reconnecting for up to {RECONNECT_S:g} s")
        operation, plain = resume
        time.sleep(RECONNECT_PAUSE_S)
    from api.commands.session import Session
    from synod.cli.in_process import with_session

    def run(session: Session) -> Awaitable[Mapping[str, Any]]:
        return session.call(service, operation, plain)

    return dict(with_session(target, run, receive, forever=waits, prints=prints))
