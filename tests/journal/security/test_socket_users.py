"""The user at the other end of a real connection, by sock_diag and by /proc."""

import os
import socket
import struct
from contextlib import contextmanager

import pytest

from journal.security import socket_users
from journal.security.socket_users import peer_uid, uid_at
from tests.support.other_user import NOBODY, socket_of

OWN = os.geteuid()


@pytest.fixture(autouse=True, params=["sock_diag", "proc"])
def source(request, monkeypatch):
    other = "_from_proc" if request.param == "sock_diag" else "_from_sock_diag"
    monkeypatch.setattr(socket_users, other, lambda *_ends: None)


@contextmanager
def connected(uid=OWN, listen="127.0.0.1", call="127.0.0.1"):
    """Yield the client's socket and the server's."""
    is_dual = listen == "::"
    with (
        socket.create_server((listen, 0), family=family_of(listen), dualstack_ipv6=is_dual) as listener,
        socket_of(uid, family_of(call)) as client,
    ):
        client.connect((call, listener.getsockname()[1]))
        with listener.accept()[0] as accepted:
            yield client, accepted


def family_of(host):
    return socket.AF_INET6 if ":" in host else socket.AF_INET


def test_the_own_user_is_found_also_after_it_has_finished_sending():
    with connected() as (client, accepted):
        assert peer_uid(accepted) == OWN
        client.shutdown(socket.SHUT_WR)
        assert peer_uid(accepted) == OWN


@pytest.mark.system
@pytest.mark.parametrize(
    ("listen", "call"),
    [("127.0.0.2", "127.0.0.2"), ("::1", "::1"), ("::", "127.0.0.1"), ("127.0.0.1", "::ffff:127.0.0.1")],
)
def test_another_user_is_found_over_ipv4_and_ipv6(listen, call):
    with connected(NOBODY, listen, call) as (_client, accepted):
        assert peer_uid(accepted) == NOBODY


@pytest.mark.parametrize("is_reset", [False, True])
def test_a_closed_socket_has_no_user_although_its_request_can_still_be_read(is_reset):
    with connected() as (client, accepted):
        ends = client.getsockname(), accepted.getsockname()
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", is_reset, 0))
        client.sendall(b"request")
        client.close()
        assert peer_uid(accepted) is None
        assert uid_at(*ends) is None


def test_a_listener_at_the_clients_address_is_not_the_client():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        assert uid_at(listener.getsockname(), ("127.0.0.1", 9)) is None
