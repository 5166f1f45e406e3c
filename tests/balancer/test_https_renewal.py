"""Renewal changes the CA of all hosts here, so it has a cluster of its own."""

import ssl
from dataclasses import replace

import pytest
from cryptography import x509

from cluster.kinds import Kind
from cluster.network.https import CHECK_S
from cluster.records.certificates import Certificate
from journal.sync import connect
from tests.balancer.boulder import FIRST_ID, Boulder
from tests.balancer.https_site import constantly
from tests.balancer.https_site import site as site
from tests.balancer.pebble import Pebble
from tests.balancer.world import until

pytestmark = pytest.mark.system


def test_a_certificate_outlasts_a_failing_ca_and_is_renewed_when_old_or_revoked(site, tmp_path):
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

    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(brief.root, brief.key)
    boulder, key = Boulder(site.world.stack, tls), Kind.CERTIFICATE.key("shop.example")
    site.world.synod("lb", "acme", "--directory", boulder.directory, "--root", brief.root)
    until(lambda: x509.load_der_x509_certificate(serial()).serial_number == 128)
    boulder.window = -2, -1  # it is revoked
    with connect(site.world.cluster.endpoints, identity=site.world.cluster.identity("operator")) as journal:
        certificate = Certificate.unpack(journal.get(key).value)
        journal.put(key, replace(certificate, checked_at=certificate.obtained_at - CHECK_S).pack())
    until(lambda: x509.load_der_x509_certificate(serial()).serial_number == 129)
    assert [order.get("replaces") for order in boulder.orders] == [None, FIRST_ID]
