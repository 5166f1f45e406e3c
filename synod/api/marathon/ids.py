"""Ids of apps and groups, their services' names, and versions. PURE."""

import re
from datetime import UTC, datetime, timedelta

from synod.api.marathon.errors import unprocessable

ROOT = "/"
DEPTH_MAX = 10
NAME_CHARACTERS_MAX = 200
"""Of a service's name, in which a slash takes two."""

_LABEL = "[a-z0-9]([a-z0-9-]*[a-z0-9])?"
_SEGMENT = re.compile(rf"{_LABEL}(\.{_LABEL})*")
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def resolve(given: str, base: str = ROOT, path: str = "/id") -> str:
    """Return the absolute form of an id, which may be relative to the group ``base``. Raises ``ApiError``."""
    if len(given) > 2 * NAME_CHARACTERS_MAX:
        raise unprocessable(path, f"an id has at most {NAME_CHARACTERS_MAX} characters")
    segments = [] if given.startswith("/") else [each for each in base.split("/") if each]
    for segment in given.split("/"):
        if segment == ".." and segments:
            segments.pop()
        elif _SEGMENT.fullmatch(segment):
            segments.append(segment)
        elif segment not in ("", "."):
            rule = "use lowercase letters and digits, with hyphens and dots between them"
            raise unprocessable(path, f"{segment[:60]!r} is invalid in an id: {rule}")
    resolved = ROOT + "/".join(segments)
    if len(segments) > DEPTH_MAX:
        raise unprocessable(path, f"an id has at most {DEPTH_MAX} levels")
    if len(service_name(resolved)) > NAME_CHARACTERS_MAX:
        raise unprocessable(path, f"an id has at most {NAME_CHARACTERS_MAX} characters; a slash counts twice")
    return resolved


def parent(id: str) -> str:
    return id.rpartition("/")[0] or ROOT


def ancestors(id: str) -> list[str]:
    """Return the groups that contain an id, the nearest first."""
    return [] if id == ROOT else [parent(id), *ancestors(parent(id))]


def is_within(id: str, group: str) -> bool:
    return id == group or id.startswith(group.rstrip("/") + "/")


def service_name(id: str) -> str:
    """Return ``shop--web_v2`` for ``/shop/web.v2``. No two ids have the same name.

    It begins as the id does, so an app in the group ``/shop`` belongs to the team ``shop``. A hyphen after
    another is written as ``_``, which is no dot there: a dot never follows a hyphen.
    """
    return re.sub("(?<=-)-", "_", id[1:]).replace(".", "_").replace("/", "--") or "_"


def family(id: str) -> str:
    """Not the service's name: a schedule may run the newest revision of a family that is called so."""
    return f"{service_name(id)}-marathon"


def version_ms(text: str) -> int | None:
    """Return a version as milliseconds since the epoch; None if it is no time."""
    try:
        return (datetime.fromisoformat(text) - _EPOCH) // timedelta(milliseconds=1)
    except ValueError, TypeError:  # the latter: it has no time zone
        return None


def version_text(ms: int) -> str:
    try:
        moment = _EPOCH + timedelta(milliseconds=ms)
    except OverflowError:
        moment = _EPOCH
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")
