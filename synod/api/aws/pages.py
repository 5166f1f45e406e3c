"""Pages of a listing. PURE.

A listing is a sequence of keys in order, and a page goes on behind the last key of the page
before: so a token stays good whatever is added or removed between two pages, what is there all
the time is listed exactly once, and no server remembers anything. The token also names
the listing that it belongs to, and is refused by any other.
"""

import base64
import binascii
import hashlib
import json
from collections.abc import Callable, Iterator, Mapping
from functools import cache
from typing import Any, NamedTuple

from botocore.exceptions import DataNotFoundError
from botocore.loaders import Loader

from journal.util.lazy import dataclass
from synod.api.aws.errors import BAD_TOKEN, ApiError, invalid

PAGE_DEFAULT = 100
PAGE_MAX = 100
MARK_BYTES = 6


@dataclass(frozen=True, slots=True)
class Page:
    """Which part of a listing is asked for: up to ``size`` items behind the key ``after``."""

    size: int
    after: str
    mark: str

    def next(self, more: bool, last: str) -> str | None:
        """Return the token of the page behind the item of key ``last``, if there is ``more``."""
        return _token(self.mark, last) if more else None

    def cut[T](self, items: Iterator[T], key: Callable[[T], str]) -> tuple[list[T], str | None]:
        """Return the page's items, and the token of the next page if there is more.

        ``items`` must be in the order of ``key`` and begin behind ``after``; only one more
        than the page holds is taken of it.
        """
        found: list[T] = []
        for item in items:
            if len(found) == self.size:
                return found, _token(self.mark, key(found[-1]))
            found.append(item)
        return found, None


class Paging(NamedTuple):
    """What an operation calls its page size, the token in a request, and the token in a response."""

    size: str = "maxResults"
    token: str = "nextToken"
    next_token: str = "nextToken"


@cache
def paging_of(service: str, operation: str) -> Paging:
    """Return the names in botocore's paginator, or for an operation without one, the service's usual ones."""
    every = _paginators(service)
    usual = list(every.values())
    return every.get(operation) or max(usual, key=usual.count, default=Paging())


@cache
def _paginators(service: str) -> dict[str, Paging]:
    try:
        models = Loader().load_service_model(service, "paginators-1")["pagination"]
    except DataNotFoundError:
        return {}
    return {
        operation: Paging(model["limit_key"], model["input_token"], model["output_token"])
        for operation, model in models.items()
        if "limit_key" in model and isinstance(model["input_token"], str)
    }


def page(
    operation: str,
    params: Mapping[str, Any],
    names: Paging = Paging(),  # noqa: B008
    *,
    most: int = PAGE_MAX,
    usual: int = PAGE_DEFAULT,
) -> Page:
    """Return the page that a request asks for: of ``usual`` items by default, and at most ``most``.

    Raises ``ApiError``; for a token, of the kind ``BAD_TOKEN``.
    """
    size = params.get(names.size)
    if size is None:
        size = min(usual, most)
    elif not 1 <= size <= most:
        raise invalid(f"{names.size} must be between 1 and {most}.")
    filters = {name: value for name, value in params.items() if name not in (names.size, names.token)}
    digest = hashlib.sha256(json.dumps([operation, filters], sort_keys=True).encode()).digest()
    mark = digest[:MARK_BYTES].hex()
    return Page(size, _after(params.get(names.token), mark), mark)


def foreign_token() -> ApiError:
    return invalid("Invalid token: it was not issued by this API.", BAD_TOKEN)


def _token(mark: str, after: str) -> str:
    return base64.urlsafe_b64encode(f"{mark}{after}".encode()).decode()


def _after(token: str | None, mark: str) -> str:
    if token is None:
        return ""
    try:
        told = base64.b64decode(token.encode("ascii"), altchars=b"-_", ignorechars=b"").decode()
    except binascii.Error, ValueError:
        raise foreign_token() from None
    if not told.startswith(mark) or len(told) == len(mark):
        raise invalid("Invalid token: it belongs to a listing with other parameters.", BAD_TOKEN)
    return told[len(mark) :]
