"""Tags: one merge and one validation for all services. PURE.

A service names the errors in ``Service.errors``: ``BAD_TAG``, ``DUPLICATE_TAG`` and ``TOO_MANY_TAGS``, else
``INVALID``.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from typing import Any, cast

from cluster.codec import Record
from cluster.records import Tag
from synod.api.aws.errors import BAD_TAG, DUPLICATE_TAG, TOO_MANY_TAGS, invalid

TAGS_MAX = 50
KEY_CHARS_MAX = 128
VALUE_CHARS_MAX = 256

Given = Mapping[str, str] | Iterable[Mapping[str, Any]]
"""The forms in which requests hold them: a map, or a list of ``Key`` and ``Value`` (in ECS, lower case)."""


def merge[Stored: (tuple[Tag, ...], Mapping[str, str])](
    before: Stored,
    added: Given = (),
    removed: Collection[str] = (),
    *,
    allow_reserved: bool = False,
    allow_duplicates: bool = True,
) -> Stored:
    """Return ``before``, in the same form, without the keys ``removed`` and with ``added``.

    ``allow_reserved``: callers may set keys that begin with ``aws:``. Otherwise only the system does, and
    they do not count toward the limit. ``allow_duplicates``: of a key given twice, the last value wins.
    Stored tags are not validated again, so a record over a limit can still be changed. Raises ``ApiError``.
    """
    given: dict[str, str] = {}
    for key, value in added.items() if isinstance(added, Mapping) else map(_pair, added):
        if not 0 < len(key) <= KEY_CHARS_MAX or len(value) > VALUE_CHARS_MAX:
            raise invalid(
                f"Tag {key[:KEY_CHARS_MAX]!r}: a tag needs a key of 1 to {KEY_CHARS_MAX} characters"
                f" and a value of at most {VALUE_CHARS_MAX}.",
                BAD_TAG,
            )
        if is_reserved(key) and not allow_reserved:
            raise invalid(f"Tag key {key} begins with aws:, which is reserved.", BAD_TAG)
        if key in given and not allow_duplicates:
            raise invalid(f"Duplicate tag key {key}.", DUPLICATE_TAG)
        given[key] = value
    old, gone = as_map(before), set(removed)
    tags = {key: value for key, value in old.items() if key not in gone} | given
    count = sum(allow_reserved or not is_reserved(key) for key in tags)
    if count > TAGS_MAX and len(tags) > len(old):
        raise invalid(f"A resource can have at most {TAGS_MAX} tags, not {count}.", TOO_MANY_TAGS)
    if isinstance(before, tuple):
        return tuple(Tag(key=key, value=value) for key, value in tags.items())
    return tags


def tagged[R: Record](record: R, params: Mapping[str, Any], **options: bool) -> R:
    """Return a record with a request's ``Tags`` added and its ``TagKeys`` removed, by ``merge``."""
    untyped: Any = record
    merged = merge(untyped.tags, params.get("Tags") or (), params.get("TagKeys") or (), **options)
    return cast(R, replace(untyped, tags=merged))


def is_reserved(key: str) -> bool:
    return key.lower().startswith("aws:")


def as_map(tags: tuple[Tag, ...] | Mapping[str, str]) -> Mapping[str, str]:
    return {tag.key: tag.value for tag in tags} if isinstance(tags, tuple) else tags


def as_list(tags: tuple[Tag, ...] | Mapping[str, str]) -> list[dict[str, str]]:
    """Return tags as most services' responses have them."""
    return [{"Key": key, "Value": value} for key, value in as_map(tags).items()]


def _pair(tag: Mapping[str, Any]) -> tuple[str, str]:
    return tag.get("Key") or tag.get("key") or "", tag.get("Value") or tag.get("value") or ""
