"""Addresses as people write them: taken for what is meant, or refused before anything is tried."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from journal.endpoints import host_of, host_port, is_endpoint, parse_endpoint, parse_endpoints
from journal.errors import InvalidRequest


@pytest.mark.parametrize(
    "text",
    [
        "a:1,b:2",
        "a:1, b:2,",
        "a:1 b:2",
        "a:1;b:2",
        " a:1 ;\n b:2 ",
        "http://a:1,http://b:2/",
        "HTTP://a:1 grpc://b:2",
        ["a:1", "b:2"],
        ["a:1, b:2", "a:1"],
    ],
)
def test_what_is_plainly_meant_is_taken(text: str | list[str]) -> None:
    assert parse_endpoints(text) == ("a:1", "b:2")


@pytest.mark.parametrize(
    "endpoint", ["[::1]:7401", "[fe80::1%eth0]:1", "node-1.example:65535", "10.0.0.1:7401"]
)
def test_what_is_host_and_port_stays_as_it_is(endpoint: str) -> None:
    assert parse_endpoints(f"http://{endpoint}") == (endpoint,)
    assert is_endpoint(endpoint)


@pytest.mark.parametrize(
    "text",
    [
        "nowhere",
        "a:",
        ":1",
        "a:0",
        "a:65536",
        "a:http",
        "a:1/v3",
        "https://a:1",
        "http:a:1",
        "user@a:1",
        "1=a:1",
        "::1:7401",
        "[::1]",
        "[a]:1",
        "[::1:7401",
        "a:\u0661",
        '"a:1"',
        "unix:/run/synod",
    ],
)
def test_everything_else_is_refused_with_the_form(text: str) -> None:
    with pytest.raises(InvalidRequest) as refused:
        parse_endpoints(["a:1", text])
    assert refused.value.where == "endpoints[1]"
    assert "is not host:port (such as 127.0.0.1:7401 or [::1]:7401)" in refused.value.why
    assert not is_endpoint(text)


@pytest.mark.slow
@given(st.text(alphabet="a1:[]/.%,; \n=@") | st.text())
def test_any_text_is_taken_or_refused(text: str) -> None:
    try:
        found = parse_endpoints(text)
    except InvalidRequest:
        return
    assert all(is_endpoint(one) and parse_endpoint(one) == one for one in found)
    assert all(0 < host_port(one)[1] < 65_536 and host_port(one)[0] == host_of(one) for one in found)


def test_what_is_listened_at_may_be_any_port() -> None:
    assert host_port("[::]:0") == ("::", 0)
    with pytest.raises(ValueError, match="'8400' must be host:port"):
        host_port("8400")
