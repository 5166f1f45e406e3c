"""Checks of the arguments that several recipes take. PURE."""

from journal.errors import InvalidRequest


def check_bytes(where: str, value: object) -> None:
    if not isinstance(value, bytes | bytearray | memoryview):
        raise InvalidRequest(where, f"expected bytes, got {type(value).__name__}")


def check_positive(where: str, value: object) -> None:
    if not isinstance(value, int) or value < 1:
        raise InvalidRequest(where, f"expected an int of at least 1, got {value!r}")


def check_timeout(timeout_s: float | None) -> None:
    if timeout_s is not None and not (isinstance(timeout_s, int | float) and timeout_s >= 0):
        raise InvalidRequest("timeout_s", f"expected None, or 0 or more, got {timeout_s!r}")
