"""The ACME client against Boulder's behaviour."""

from contextlib import ExitStack

import pytest

from api.elbv2.acme_client import Order, RenewalInfo
from api.elbv2.acme_keys import OrderFailed, certificate_id, new_key
from cluster.network.https import DAY_S
from cluster.records.certificates import AcmeSettings
from tests.balancer.boulder import FIRST_ID, Boulder


@pytest.fixture
def ca():
    with ExitStack() as stack:
        yield Boulder(stack)


def attempt(ca):
    order = Order(AcmeSettings(directory=ca.directory), new_key(), "shop.example", new_key())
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
