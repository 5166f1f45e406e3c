"""API errors common to all services. PURE.

Clients retry 5xx and throttling, so only what a repetition may cure is one of those. Services and
protocols have names of their own for the errors that all share: ``named`` puts them in.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

DENIED = "AccessDeniedException"
NO_SHARE = "has no share of cluster"
"""With its name, the end of a denial that another cluster or a share would avoid."""
EXPIRED = "ExpiredTokenException"
INCOMPLETE = "IncompleteSignatureException"
INVALID = "ValidationException"
MALFORMED = "SerializationException"
SERVER = "InternalFailure"
SIGNATURE = "InvalidSignatureException"
THROTTLED = "ThrottlingException"
UNKNOWN = "UnknownOperationException"
UNKNOWN_KEY = "UnrecognizedClientException"
UNSIGNED = "MissingAuthenticationTokenException"
UNSUPPORTED = "UnsupportedOperationException"

# Kinds of INVALID for which some services have a code of their own.
BAD_GROUP = "bad security group"
BAD_SUBNET = "bad subnet"
BAD_TAG = "bad tag"
BAD_TOKEN = "bad token"
DUPLICATE_TAG = "duplicate tag"
TOO_MANY_TAGS = "too many tags"
VAULT_CLOSED = "vault closed"
# And a kind of SERVER.
CONTENDED = "contended"

SHOWN_MAX = 120

REFUSALS = {DENIED, EXPIRED, INCOMPLETE, SIGNATURE, UNKNOWN_KEY, UNSIGNED}
"""What is said to those who are not known, or may not do what they ask for."""


class ApiError(Exception):
    """A call failed as AWS would have it fail. ``fields``: further members of the error's shape.

    ``subject``: the name that AWS's own message leaves out. Programs compare such messages, so they stay.
    """

    def __init__(
        self,
        code: str,
        message: str,
        *,
        status: int = 400,
        fields: Mapping[str, Any] | None = None,
        kind: str = "",
        subject: str = "",
    ) -> None:
        super().__init__(f"{code}: {message}")
        self.code = code
        self.message = message
        self.status = status
        self.kind = kind
        self.fields = dict(fields or {})
        self.subject = subject

    @property
    def explained(self) -> str:
        """The message with its subject, for quoting in an error of our own."""
        return f"{self.message.removesuffix('.')}: {self.subject[:300]}." if self.subject else self.message

    def body(self) -> dict[str, Any]:
        """Return it as the JSON protocol has it."""
        return {"__type": self.code, "message": self.message, **self.fields}

    def named(self, names: Mapping[str, str]) -> ApiError:
        """Return the same error under the name that ``names`` has for its kind, or else for its code."""
        code = names.get(self.kind) or names.get(self.code, self.code)
        return ApiError(code, self.message, status=self.status, fields=self.fields)


def invalid(message: str, kind: str = "") -> ApiError:
    """Return the error of a parameter that is not right."""
    return ApiError(INVALID, message, kind=kind)


def malformed(message: str) -> ApiError:
    """Return the error of a request that cannot be read."""
    return ApiError(MALFORMED, message)


def server(message: str) -> ApiError:
    """Return the error of a call that may well work if it is repeated."""
    return ApiError(SERVER, message, status=500)


def contended() -> ApiError:
    return ApiError(SERVER, "Too many conflicting updates; try again.", status=500, kind=CONTENDED)


def throttled() -> ApiError:
    return ApiError(THROTTLED, "Rate exceeded: too many requests are being served; try again.")


def unknown_operation(message: str) -> ApiError:
    return ApiError(UNKNOWN, message)


def unsupported(message: str) -> ApiError:
    """Return the error of what AWS does, and nothing here."""
    return ApiError(UNSUPPORTED, message)


@contextmanager
def translate(caught: type[Exception], error: Callable[[str], ApiError], text: str = "{}") -> Iterator[None]:
    """Raise ``error`` in place of a lower layer's exception, whose message replaces ``{}`` in ``text``."""
    try:
        yield
    except caught as cause:
        raise error(text.replace("{}", str(cause))) from None


def shortened(text: str) -> str:
    """Return a caller's text as an error can repeat it."""
    shown = text.encode("utf-8", "backslashreplace").decode()
    return shown if len(shown) <= SHOWN_MAX else f"{shown[:SHOWN_MAX]}…"
