"""Renders the conditions of a listener rule as HAProxy configuration that matches requests. PURE.

A rule must see what the target will see. So paths, hosts and queries are compared in one canonical form,
however the client spelled them, and a request that targets could read in several ways is answered with 400.
Only listeners that have a condition on a part of the request pay for that, or change it.

What users write gets into the configuration only as a quoted word, or as a regular expression that matches
just that text.
"""

import re
from collections.abc import Iterator, Mapping, Set
from urllib.parse import unquote_to_bytes

from cluster.records import Condition

_AMPERSAND, _PERCENT, _NUL = "\x01", "\x02", "\x03"
"""Placeholders for an encoded ``&``, which separates no parameters, and for what HAProxy's decoder would
give up on: a ``%`` that begins no escape and, in newer versions, ``%00``."""
_IN_PATH = {"%": f"[%{_PERCENT}]", "\0": _NUL}
_IN_QUERY = {**_IN_PATH, "&": f"[&{_AMPERSAND}]", "+": "[+ ]"}

_HOST = r"^([a-z0-9_.-]*(?<!\.\.)|\[[0-9a-f:.]+\])(:[0-9]*)?$"
_ABSOLUTE = r"^[^/*]"
_TARGET = r"^(/|\*$|https?://[^/?#]*(/|$))"
_DOT_SEGMENT = r"/(\.|%2e){1,2}(/|$)"
_HIDDEN_DOT_SEGMENT = r"[/\\]\.\.?([/\\;]|$)"
"""In a decoded path, as in ``/a/..%2Fb`` and ``/a/..;/b``: some servers resolve these and others do not."""


def canonical_forms(fields: Set[str]) -> Iterator[str]:
    """Yield the rules that set ``txn.host``, ``txn.path`` and ``txn.query`` for conditions on ``fields``."""
    refuse = "http-request deny deny_status 400"
    host = f"req.fhdr(host),{regsub(':[0-9]*$', '')},{regsub('[.]$', '')}"
    decodable = f"{regsub('%(?![0-9a-f]{2})', _PERCENT)},{regsub('%00', _NUL)}"
    yield f"http-request set-var(txn.host) {quoted(host)}"
    if "host-header" in fields:
        yield f"{refuse} if {{ req.fhdr(host) -m found }} !{{ req.fhdr(host) -i -m reg {quoted(_HOST)} }}"
        # Without the header, a target takes the host from a request for http://host/path.
        yield f"{refuse} if !{{ req.fhdr(host) -m found }} {{ url -m reg {quoted(_ABSOLUTE)} }}"
    if "http-request-method" in fields:  # Django and Flask read "delete" as DELETE
        yield f"{refuse} if {{ method -m reg {quoted('[a-z]')} }}"
    if "path-pattern" in fields:
        yield f"{refuse} if !{{ url -i -m reg {quoted(_TARGET)} }} || {{ url -m sub {quoted('#')} }}"
        # The target gets the path without dot segments too: one that does not resolve them would otherwise
        # serve /admin/../public as a page below /admin.
        yield f"acl has_dots path -i -m reg {quoted(_DOT_SEGMENT)}"
        dots = f"%[path,{regsub('%2e', '.')}]"
        yield f"http-request set-path {quoted(dots)} if has_dots"
        yield "http-request set-path %[path]/ if { path -m end /.. }"
        yield "http-request normalize-uri path-strip-dot if has_dots"
        yield "http-request normalize-uri path-strip-dotdot full if has_dots"
        yield "http-request set-var(txn.path) str(/) if !{ path -m reg . }"
        yield "http-request set-var(txn.path) " + quoted(f"path,{decodable},url_dec,{regsub('//+', '/')}")
        yield f"{refuse} if !{{ var(txn.path) -m found }}"  # what cannot be decoded would match no rule
        yield f"{refuse} if {{ var(txn.path) -m reg {quoted(_HIDDEN_DOT_SEGMENT)} }}"
    if "query-string" in fields:
        query = f"query,{regsub('%26', _AMPERSAND)},{decodable},url_dec(1)"
        yield f"http-request set-var(txn.query) {quoted(query)}"
        yield f"{refuse} if {{ query -m reg . }} !{{ var(txn.query) -m found }}"


def acl_of(condition: Condition) -> str:
    """Return the criterion and the patterns of an ACL that holds if the condition does."""
    values = condition.values
    match condition.field:
        case "host-header":
            return "var(txn.host) -i -m reg " + _whole(glob(value.removesuffix(".")) for value in values)
        case "path-pattern":
            paths = (re.sub("(?i)(/|%2f)+", "/", value) for value in values)
            return "var(txn.path) -m reg " + _whole(glob(path, decoded=_IN_PATH) for path in paths)
        case "http-header":
            name = re.sub(r"[^A-Za-z0-9_.-]", "-", condition.name)
            return f"req.fhdr({name}) -i -m reg " + _whole(glob(value) for value in values)
        case "http-request-method":
            return f"method -- {' '.join(map(quoted, values))}"
        case "source-ip":
            return f"src -- {' '.join(map(quoted, values))}"
        case "query-string":
            pairs = (f"*{value}" if value.startswith("=") else value for value in values)
            patterns = (rf"(^|&){glob(pair, '[^&]', _IN_QUERY)}(&|\z)" for pair in pairs)
            return "var(txn.query) -i -m reg " + " ".join(map(quoted, patterns))
    return "always_false"


def _whole(patterns: Iterator[str]) -> str:
    return " ".join(quoted(rf"(?s)^{pattern}\z") for pattern in patterns)  # a decoded path may have newlines


def glob(text: str, anything: str = ".", decoded: Mapping[str, str] | None = None) -> str:
    """Return ELBv2's ``*`` and ``?`` as a regular expression. Only the last star backtracks, so that no
    request takes long to match.

    ``decoded``: the subject is percent-decoded, and these characters match these expressions.
    """

    def literal(piece: str) -> str:
        if decoded is None:
            return re.escape(piece)
        return "".join(
            decoded.get(chr(byte)) or (chr(byte) if bytes([byte]).isalnum() else rf"\x{byte:02x}")
            for byte in unquote_to_bytes(piece)
        )

    first, *rest = (anything.join(map(literal, part.split("?"))) for part in text.split("*"))
    middle = "".join(f"(?>{anything}*?{part})" for part in rest[:-1])
    return f"{first}{middle}{anything}*{rest[-1]}" if rest else first


def regsub(pattern: str, replacement: str) -> str:
    """Return the converter that replaces every match, in either case. The whole word must be ``quoted``."""
    return f"regsub('{pattern}','{replacement}',gi)"


def quoted(text: str) -> str:
    """Return a text as one word of the configuration, whatever is in it. Only NUL cannot be said."""
    plain = text.replace("\0", " ")
    return "'" + re.sub(r"[\x01-\x1f\x7f']", lambda found: f"'\\x{ord(found[0]):02x}'", plain) + "'"
