"""The ACME client against Boulder's behaviour."""

import select
import socket
import threading
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from cluster.network.https import DAY_S
from cluster.records.certificates import AcmeSettings
from synod.api.elbv2.acme_client import Order, RenewalInfo
from synod.api.elbv2.acme_keys import OrderFailed, certificate_id, new_key, validity_of
from tests.balancer.boulder import FIRST_ID, Boulder
from tests.support.private_ca import private_server


@pytest.fixture
def ca():
    with ExitStack() as stack:
        yield Boulder(stack)


def attempt(ca, key=None):
    order = Order(AcmeSettings(directory=ca.directory), new_key(), "shop.example", key or new_key())
    order.log_in()
    return order


@pytest.mark.parametrize("attempts", [1, 2])
def test_each_attempt_answers_a_challenge_once(ca, attempts):
    url = attempt(ca).place()
    for _ in range(attempts):
        order = attempt(ca)
        assert order.advance(url) is None
    chain = next(filter(None, (order.advance(url) for _ in range(5))))
    assert ca.answers == attempts and certificate_id(chain) == FIRST_ID


@pytest.mark.parametrize("refusal", [0, 400, 409])
def test_a_renewal_names_what_it_replaces_unless_the_ca_objects(ca, refusal):
    ca.refuses_replacing = refusal
    attempt(ca).place(FIRST_ID)
    assert [order.get("replaces") for order in ca.orders] == [None if refusal else FIRST_ID]


def test_the_renewal_window_is_read_by_the_cas_clock(ca):
    info = RenewalInfo(AcmeSettings(directory=ca.directory), "shop.example")
    assert 59 < info.renewal_in_s(FIRST_ID, now=0) / DAY_S < 61
    ca.window = -2, -1
    assert info.renewal_in_s(FIRST_ID, now=0) == 0
    ca.window = 2, 1
    for name in (FIRST_ID, "unknown"):
        with pytest.raises(OrderFailed):
            info.renewal_in_s(name, now=0)


@pytest.mark.parametrize("body", [b"<html>", {"type": "about:blank"}])
@pytest.mark.parametrize(("status", "ends_order"), [(404, True), (410, True), (502, False)])
def test_an_order_that_is_gone_is_given_up_whatever_the_body(ca, body, status, ends_order):
    url = (order := attempt(ca)).place()
    ca.respond = lambda *_: (status, body)
    with pytest.raises(OrderFailed) as failure:
        order.advance(url)
    assert failure.value.ends_order == ends_order


def test_a_chain_that_is_cut_short_is_refused(ca):
    url = (order := attempt(ca, key := new_key())).place()
    leaf = next(filter(None, (order.advance(url) for _ in range(6))))
    assert validity_of(leaf + leaf, key, "shop.example")
    with pytest.raises(OrderFailed, match="damaged"):
        validity_of(leaf + leaf[:200], key, "shop.example")


def test_a_pending_order_is_asked_no_sooner_than_the_ca_wants(ca):
    ca.retry_after_by_path["/order"] = "7"
    order = attempt(ca)
    assert order.advance(order.place()) is None and order.retry_after_s == 7


class Tunnel(BaseHTTPRequestHandler):
    def do_CONNECT(self):
        self.server.targets.append(self.path)
        with socket.create_connection(self.path.split(":")) as target, suppress(ConnectionError):
            self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
            other = {self.connection: target, target: self.connection}
            while data := (ready := select.select(other, [], [])[0][0]).recv(65_536):
                other[ready].sendall(data)


def use_proxy(stack, monkeypatch):
    """Start a proxy and name it in the environment. Return the list of what it is asked to connect to."""
    proxy = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Tunnel))
    proxy.targets = []
    threading.Thread(target=proxy.serve_forever, args=(0.01,)).start()
    stack.callback(proxy.shutdown)
    monkeypatch.setenv("https_proxy", f"http://127.0.0.1:{proxy.server_port}")
    for name in ("no_proxy", "NO_PROXY"):
        monkeypatch.delenv(name, raising=False)
    return proxy.targets


@pytest.mark.parametrize("has_proxy", [False, True])
def test_a_private_root_is_trusted_only_where_it_is_named(tmp_path, monkeypatch, has_proxy):
    tls, root = private_server(tmp_path)
    with ExitStack() as stack:
        directory = Boulder(stack, tls).directory
        proxied = use_proxy(stack, monkeypatch) if has_proxy else []
        named = AcmeSettings(directory=directory, root=root.read_text())
        assert RenewalInfo(named, "shop.example").renewal_in_s(FIRST_ID, now=0) > 0
        with pytest.raises(OrderFailed, match="CERTIFICATE_VERIFY_FAILED"):
            RenewalInfo(AcmeSettings(directory=directory), "shop.example").renewal_in_s(FIRST_ID, now=0)
    assert bool(proxied) == has_proxy


def test_a_common_name_does_not_name_the_ca(tmp_path):
    tls, root = private_server(tmp_path, has_alternative_names=False)
    with ExitStack() as stack:
        directory = Boulder(stack, tls).directory.replace("127.0.0.1", "localhost")
        settings = AcmeSettings(directory=directory, root=root.read_text())
        with pytest.raises(OrderFailed, match="mismatch"):
            RenewalInfo(settings, "shop.example").renewal_in_s(FIRST_ID, now=0)
