"""AWS Signature Version 4, as a server verifies it. PURE.

``read`` takes from a request what it says of its signature, ``verify`` finds out whether that is true. The
clock and the secret are arguments. A signature covers the method, the path, the query, the signed headers and
the body, and is good for some minutes. What it is for, a region and a service, is its scope.
"""

import hashlib
import hmac
import re
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import NamedTuple
from urllib.parse import quote, unquote_to_bytes

from journal.http.messages import Request
from synod.api.aws import errors
from synod.api.aws.errors import ApiError, shortened

ALGORITHM = "AWS4-HMAC-SHA256"
END = "aws4_request"
SKEW_MAX = timedelta(minutes=5)
"""How far the clock of who signs may be off, either way."""
PRESIGNED_MAX_S = 7 * 24 * 3_600
"""How long a presigned request may be good for."""

_CREDENTIAL = re.compile(
    rf"([A-Za-z0-9_]{{1,128}})/([0-9]{{8}})/([a-z0-9-]{{1,32}})/([a-z0-9-]{{1,32}})/{END}"
)
_SECONDS = re.compile("[0-9]{1,6}")
_FORM = "%Y%m%dT%H%M%SZ"
_AT = re.compile(r"[0-9]{8}T[0-9]{6}Z")
_MISMATCH = (
    "The request signature we calculated does not match the signature you provided. Check your AWS Secret "
    "Access Key and signing method. Consult the service documentation for details."
)


class Signature(NamedTuple):
    """What a request says of its signature."""

    access_key: str
    date: str
    region: str
    service: str
    at: str
    """When it was signed, such as 20150830T123600Z."""
    headers: tuple[str, ...]
    """Those that are signed, in lower case."""
    value: str
    token: str = ""
    """The session token that goes with short-lived keys."""
    lasts_s: int | None = None
    """Of a presigned request: for how long it is good."""

    @property
    def scope(self) -> str:
        return f"{self.date}/{self.region}/{self.service}/{END}"


def read(request: Request) -> Signature | None:
    """Return what a request says of its signature; None: it has none. Raises ``ApiError``."""
    header = request.headers.get("authorization", "")
    if header:
        if not header.startswith(ALGORITHM):
            scheme, has_more, _ = header.partition(
                " "
            )  # one word alone may be a secret, and errors are logged
            raise _incomplete(f"Unsupported AWS 'algorithm': {shortened(scheme) if has_more else 'none'}.")
        given = _pairs(header)
        at, token = request.headers.get("x-amz-date", ""), request.headers.get("x-amz-security-token", "")
        return _signature(given, "Authorization header", at, token, None)
    query = request.query if "X-Amz-Algorithm=" in request.query_string else {}
    algorithm = query.get("X-Amz-Algorithm")
    if algorithm is None:
        return None
    if algorithm != ALGORITHM:
        raise _incomplete(f"Unsupported AWS 'algorithm': {shortened(algorithm)}.")
    lasts = query.get("X-Amz-Expires", "")
    if not _SECONDS.fullmatch(lasts) or not 0 < int(lasts) <= PRESIGNED_MAX_S:
        raise _incomplete(f"X-Amz-Expires must be 1 to {PRESIGNED_MAX_S} seconds.")
    given = {name: query.get(f"X-Amz-{name}", "") for name in ("Credential", "SignedHeaders", "Signature")}
    token = query.get("X-Amz-Security-Token", "")
    return _signature(given, "AWS query-string parameters", query.get("X-Amz-Date", ""), token, int(lasts))


def _pairs(header: str) -> dict[str, str]:
    given = {}
    for pair in header.removeprefix(ALGORITHM).split(","):
        name, equals, value = pair.strip().partition("=")
        if not equals:
            why = "not a valid key=value pair (missing equal-sign) in Authorization header"
            raise _incomplete(f"'{shortened(name)}' {why}: '{shortened(header)}'.")
        given[name] = value
    return given


def _signature(given: Mapping[str, str], where: str, at: str, token: str, lasts_s: int | None) -> Signature:
    missing = [name for name in ("Credential", "SignedHeaders", "Signature") if not given.get(name)]
    if missing:
        raise _incomplete(" ".join(f"{where} requires '{name}' parameter." for name in missing))
    if not at:
        raise _incomplete(f"{where} requires existence of either a 'X-Amz-Date' or a 'Date' header.")
    scope = _CREDENTIAL.fullmatch(given["Credential"])
    if scope is None:
        raise _incomplete(f"Credential must be KEY/YYYYMMDD/REGION/SERVICE/{END}.")
    if not _AT.fullmatch(at) or _moment(at) is None:
        raise _incomplete(f"Date must be in ISO-8601 'basic format'. Got '{shortened(at)}'.")
    signed = tuple(given["SignedHeaders"].lower().split(";"))
    return Signature(scope[1], scope[2], scope[3], scope[4], at, signed, given["Signature"], token, lasts_s)


def verify(said: Signature, request: Request, secret: str, now: float) -> None:
    """Raise ``ApiError`` unless who knows ``secret`` signed this request, as it came, and lately.

    ``now``: seconds since the epoch.
    """
    _check_time(said, datetime.fromtimestamp(now, UTC))
    unsigned = {
        name
        for name in request.headers
        if (name == "host" or name.startswith("x-amz-")) and name not in said.headers
    }
    if unsigned or "host" not in said.headers:
        raise _invalid(
            f"'{min(unsigned, default='host')}' must be a 'SignedHeader' in the AWS Authorization."
        )
    body_hash = hashlib.sha256(request.body).hexdigest()
    if request.headers.get("x-amz-content-sha256", body_hash) != body_hash:
        raise _invalid("The provided 'x-amz-content-sha256' header does not match what was computed.")
    text = string_to_sign(said, canonical_request(said, request, body_hash))
    if not hmac.compare_digest(sign(said, secret, text).encode(), said.value.encode("utf-8", "replace")):
        raise _invalid(_MISMATCH)


def _check_time(said: Signature, now: datetime) -> None:
    at = _moment(said.at)
    assert at is not None, "read has seen to it"
    if said.at[:8] != said.date:
        why = "Date in Credential scope does not match YYYYMMDD from ISO-8601 version of date from HTTP"
        raise _invalid(f"{why}: '{said.date}' != '{said.at[:8]}', from '{said.at}'.")
    lasts = SKEW_MAX if said.lasts_s is None else timedelta(seconds=said.lasts_s)
    minutes = f"{lasts.total_seconds() / 60:g} min."
    if at < now - lasts:
        edge = f"{now - lasts:{_FORM}} ({now:{_FORM}} - {minutes})"
        raise _invalid(f"Signature expired: {said.at} is now earlier than {edge}")
    if at > now + SKEW_MAX:
        edge = f"{now + SKEW_MAX:{_FORM}} ({now:{_FORM}} + 5 min.)"
        raise _invalid(f"Signature not yet current: {said.at} is still later than {edge}")


def canonical_request(said: Signature, request: Request, body_hash: str) -> str:
    """Return the one text that a request is to both sides, however it was written on its way."""
    headers = [f"{name}:{' '.join(request.headers.get(name, '').split())}\n" for name in said.headers]
    return "\n".join(
        (
            request.method,
            quote(_normal(request.path).encode("latin-1"), safe="/~"),
            _query(request.query_string),
            "".join(headers),
            ";".join(said.headers),
            body_hash,
        )
    )


def string_to_sign(said: Signature, canonical: str) -> str:
    digest = hashlib.sha256(canonical.encode("latin-1", "replace")).hexdigest()
    return "\n".join((ALGORITHM, said.at, said.scope, digest))


def sign(said: Signature, secret: str, text: str) -> str:
    """Return the signature of a text by the key that ``secret`` gives for this day, region and service."""
    key = f"AWS4{secret}".encode()
    for part in (said.date, said.region, said.service, END):
        key = hmac.digest(key, part.encode(), "sha256")
    return hmac.digest(key, text.encode(), "sha256").hex()


def _normal(path: str) -> str:
    parts: list[str] = []
    for part in path.split("/"):
        if part == "..":
            del parts[-1:]
        elif part not in ("", "."):
            parts.append(part)
    return f"/{'/'.join(parts)}{'/' if parts and path.endswith('/') else ''}"


def _query(text: str) -> str:
    """Return a query sorted, and encoded in one way: as its parameters are read, a plus is a space."""
    pairs = []
    for pair in filter(None, text.split("&")):
        name, _, value = pair.partition("=")
        name, value = _encoded(name), _encoded(value)
        if name != "X-Amz-Signature":
            pairs.append((name, value))
    return "&".join(f"{name}={value}" for name, value in sorted(pairs))


def _encoded(text: str) -> str:
    return quote(unquote_to_bytes(text.replace("+", " ").encode("latin-1")), safe="~")


def _moment(at: str) -> datetime | None:
    try:
        return datetime.strptime(at, _FORM).replace(tzinfo=UTC)
    except ValueError:
        return None


def _incomplete(why: str) -> ApiError:
    return ApiError(errors.INCOMPLETE, why, status=403)


def _invalid(why: str) -> ApiError:
    return ApiError(errors.SIGNATURE, why, status=403)
