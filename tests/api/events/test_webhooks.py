"""The address guard as a pure function, and requests to this test's own servers on loopback."""

import socket

import pytest
import trio

from cluster.records.events import Endpoint
from synod.api.events import webhooks
from synod.api.events.addresses import origin_of, refusal
from synod.api.events.retries import Undelivered
from tests.api.events.receiver import receiver
from tests.support.private_ca import private_server

ANYWHERE = ("0.0.0.0/0", "::/0")


def test_which_addresses_are_allowed():
    for public in ("93.184.216.34", "2606:2800:220:1::1"):
        assert not refusal(public) and refusal(public, own={public})
    wrapped = ("::ffff:10.0.0.1", "64:ff9b::a00:1", "2002:a00:1::", "::10.0.0.1")
    for private in (
        "127.0.0.2",
        "10.0.0.1",
        "172.17.0.1",
        "192.168.1.1",
        "100.64.0.1",
        "::1",
        "fd00::1",
        *wrapped,
    ):
        assert refusal(private, ["10.9.0.0/24"]) and not refusal(private, ANYWHERE), private
    for never in (
        "169.254.169.254",
        "::ffff:169.254.170.2",
        "fd00:ec2::254",
        "fe80::1%1",
        "0.0.0.0",
        "::",
        "224.0.0.1",
    ):
        assert refusal(never, ANYWHERE), never


def test_which_urls_are():
    assert origin_of("https://chat.example.com:8443/a/b?c=d") == "https://chat.example.com:8443"
    for url in (
        "file:///x",
        "http://",
        "http://a@b/",
        "http://a/\r\nb: c",
        "http://a:99999",
        "http://a\\b",
        "http://a/#b",
    ):
        with pytest.raises(ValueError):
            origin_of(url)


@pytest.fixture(autouse=True)
def resolved(monkeypatch):
    """Every name is 127.0.0.1, and no DNS server is asked."""
    names, real = [], trio.socket.getaddrinfo

    async def resolve(host, *given, **options):
        names.append(host)
        return await real("127.0.0.1", *given, **options)

    monkeypatch.setattr(trio.socket, "getaddrinfo", resolve)
    monkeypatch.setattr("trio._highlevel_open_tcp_stream.getaddrinfo", resolve)
    return names


async def post(url, networks=("127.0.0.1/32",)):
    await webhooks.post(Endpoint(url=url, signing_key=b""), {}, b"{}", networks, ())


async def test_the_address_is_checked_and_the_name_is_not_resolved_again(resolved):
    with receiver() as (port, got):
        await post(f"http://chat.test:{port}/a?b=c")
        assert resolved == [b"chat.test", "127.0.0.1"]
        path, headers, _ = got.get_nowait()
        assert (path, headers["host"]) == ("/a?b=c", f"chat.test:{port}")
        with pytest.raises(Undelivered, match="private"):
            await post(f"http://chat.test:{port}/", networks=())
        assert got.empty()


async def test_what_each_status_means_and_no_redirect_is_followed():
    with receiver() as (port, got):
        for status, is_final in {307: True, 400: True, 410: True, 429: False, 503: False}.items():
            with pytest.raises(Undelivered, match=str(status)) as raised:
                await post(f"http://chat.test:{port}/{status}")
            assert (raised.value.is_final, raised.value.wait_s) == (is_final, 7)
        assert got.qsize() == 5


async def test_a_closed_port_and_silence_are_retried(monkeypatch):
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        for why in ("cannot connect", "timed out"):
            with pytest.raises(Undelivered, match=why) as raised:
                await post(f"http://chat.test:{silent.getsockname()[1]}/token")
            assert not raised.value.is_final and "token" not in str(raised.value)
            silent.listen()
            monkeypatch.setattr(webhooks, "TIMEOUT_S", 0.2)


async def test_the_certificate_must_be_the_names(tmp_path, monkeypatch):
    tls, file = private_server(tmp_path, "chat.test")
    monkeypatch.setenv("SSL_CERT_FILE", str(file))
    monkeypatch.setattr(webhooks, "_trust", webhooks._trust.__wrapped__)
    with receiver(tls) as (port, got):
        await post(f"https://chat.test:{port}/")
        with pytest.raises(Undelivered, match="mismatch"):
            await post(f"https://other.test:{port}/")
        assert got.qsize() == 1
