"""Renewal changes the CA of all hosts here, so it has a cluster of its own."""

from __future__ import annotations

import ssl

import pytest

from tests.balancer.https_site import constantly
from tests.balancer.https_site import site as site
from tests.balancer.pebble import Pebble
from tests.balancer.world import until

pytestmark = pytest.mark.system


def test_a_certificate_is_renewed_and_outlasts_a_failing_ca(site, tmp_path):
    def serial():
        with site.connection("shop.example", trust=unchecked) as connection:
            return connection.sock.getpeercert(binary_form=True)

    unchecked = ssl._create_unverified_context()
    site.expose("shop.example", "--wait")
    lasting, brief = serial(), Pebble(site.world.stack, tmp_path, site.http, lifetime_s=4)
    with constantly(lambda: site.ask("shop.example", trust=unchecked)):
        site.world.synod("lb", "acme", "--directory", brief.directory)
        until(lambda: "CERTIFICATE_VERIFY_FAILED" in site.alarm("shop.example"))
        assert serial() == lasting
        site.world.synod("lb", "acme", *brief.options)
        seen = {lasting}
        until(lambda: seen.add(serial()) or len(seen) == 3)
