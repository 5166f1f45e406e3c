"""Endpoint parsing: common spellings are normalized, and all else is rejected before connecting."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from journal.errors import InvalidRequest
from journal.util.endpoints import host_of, host_port, is_endpoint, parse_endpoint, parse_endpoints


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
def test_common_separators_and_schemes_are_accepted(text: str | list[str]) -> None:
    assert parse_endpoints(text) == ("a:1", "b:2")


@pytest.mark.parametrize(
    "endpoint", ["[::1]:7401", "[fe80::1%eth0]:1", "node-1.example:65535", "10.0.0.1:7401"]
)
def test_valid_host_and_port_is_unchanged(endpoint: str) -> None:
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
def test_invalid_endpoint_is_rejected_with_the_expected_format(text: str) -> None:
    with pytest.raises(InvalidRequest) as refused:
        parse_endpoints(["a:1", text])
    assert refused.value.where == "endpoints[1]"
    assert "is not host:port (such as 127.0.0.1:7401 or [::1]:7401)" in refused.value.why
    assert not is_endpoint(text)


@pytest.mark.slow
@given(st.text(alphabet="a1:[]/.%,; \n=@") | st.text())
def test_arbitrary_text_parses_to_valid_endpoints_or_raises_invalid_request(text: str) -> None:
    try:
        endpoints = parse_endpoints(text)
    except InvalidRequest:
        return
    assert all(is_endpoint(endpoint) and parse_endpoint(endpoint) == endpoint for endpoint in endpoints)
    assert all(0 < host_port(e)[1] < 65_536 and host_port(e)[0] == host_of(e) for e in endpoints)


def test_listen_address_requires_a_host_and_allows_port_zero() -> None:
    assert host_port("[::]:0") == ("::", 0)
    with pytest.raises(ValueError, match="'8400' must be host:port"):
        host_port("8400")
