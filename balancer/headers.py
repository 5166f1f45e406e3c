"""The headers that an HTTP listener sets on requests and responses, as HAProxy configuration. PURE."""

from collections.abc import Iterator, Mapping

from balancer.matching import quoted, regsub
from cluster.records import Listener
from cluster.records.balancing import (
    CLIENT_PORT_ATTRIBUTE,
    FORWARDED_FOR_ATTRIBUTE,
    RESPONSE_HEADERS,
    SERVER_ATTRIBUTE,
)

_FOR = "X-Forwarded-For"
_LOOKALIKES = "(?i)^x(_forwarded[-_]|-forwarded_)(for|proto|port)$"
"""CGI and WSGI servers read ``X_Forwarded_Proto`` as ``X-Forwarded-Proto``."""
_ALL_LINES = ",".join(
    (
        "req.hdrs",
        regsub(rf"(?:{_FOR}: ([^\r]*)|[^\r]*)\r\n", r"\1,"),
        regsub("[, ]+", ", "),
        regsub("^, |, $", ""),
    )
)
"""The values of all X-Forwarded-For lines as one list. HAProxy has no fetch that joins lines."""


def host_and_port(address: str, port: str) -> str:
    """Return the format of ``192.0.2.1:80`` or ``[2001:db8::1]:80``, from the names of two fetches."""
    bracketed = regsub("^(.*:.*)$", r"[\1]")
    return f"%[{address},{bracketed}]:%[{port}]"


def forwarded_to(listener: Listener) -> Iterator[str]:
    """Yield the rules that tell targets where a request came in, whatever the client claims."""
    yield f"http-request del-header {quoted(_LOOKALIKES)} -m reg"
    yield f"http-request set-header X-Forwarded-Proto {quoted(listener.protocol.lower())}"
    yield f"http-request set-header X-Forwarded-Port {listener.port}"


def forwarded_for(attributes: Mapping[str, str]) -> Iterator[str]:
    """Yield the rules that leave one X-Forwarded-For line, with the client last. ``attributes``: of the load
    balancer. HAProxy's ``option forwardfor`` would add a second line, and most servers read the first."""
    mode = attributes.get(FORWARDED_FOR_ATTRIBUTE, "append")
    if mode == "remove":
        yield f"http-request del-header {_FOR}"
    elif mode == "append":
        has_port = attributes.get(CLIENT_PORT_ATTRIBUTE) == "true"
        client = host_and_port("src", "src_port") if has_port else "%[src]"
        yield f"http-request set-var(txn.hops) req.fhdr({_FOR})"
        yield f"http-request set-var(txn.hops) {quoted(_ALL_LINES)} if {{ req.fhdr_cnt({_FOR}) gt 1 }}"
        yield "acl has_hops var(txn.hops) -m len gt 0"
        yield f"http-request set-header {_FOR} {quoted(f'%[var(txn.hops)], {client}')} if has_hops"
        yield f"http-request set-header {_FOR} {quoted(client)} if !has_hops"


def response_headers(listener: Listener) -> Iterator[str]:
    """Yield the rules for the listener's response headers. They apply to HAProxy's own responses too."""
    for attribute, header in RESPONSE_HEADERS.items():
        if value := listener.attributes.get(attribute):
            yield f"http-after-response set-header {header} {quoted(value.replace('%', '%%'))}"
    if listener.attributes.get(SERVER_ATTRIBUTE) == "false":
        yield "http-after-response del-header Server"
