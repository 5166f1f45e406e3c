"""The one path from a command to the cluster: ``call(service, operation, params)``.

The service is ``synod`` (``api.commands``) or one of AWS's. With nodes' endpoints the operation runs in this
process, so no API process is needed; with an access key it is a signed request to the API.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from synod.cli.api_client import KeyTarget
from synod.cli.common import Target

Json = dict[str, Any]
AnyTarget = Target | KeyTarget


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
    receive = on_part or (lambda _part: None)
    if isinstance(target, KeyTarget):
        from synod.cli.by_key import call_api

        return call_api(target, service, operation, plain, receive, forever=waits or prints, prints=prints)
    from api.commands.session import Session
    from synod.cli.in_process import with_session

    def run(session: Session) -> Awaitable[Mapping[str, Any]]:
        return session.call(service, operation, plain)

    return dict(with_session(target, run, receive, forever=waits, prints=prints))
