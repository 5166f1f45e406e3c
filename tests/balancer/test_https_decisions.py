"""When certificates are ordered and forgotten, and when plain requests are redirected."""

import random
from dataclasses import replace
from itertools import accumulate

import pytest

from balancer.https import with_redirects, without_unissued
from balancer.wanted import wanted_of
from cluster import keys
from cluster.controller import Context
from cluster.kinds import Kind
from cluster.network import https
from cluster.records import Action, BalancerProcess, Condition, ForwardTo, Listener, Rule
from cluster.records.certificates import SECRETS, AcmeSettings, Certificate, PlacedOrder, host_refusal
from journal.offers import Delete, Offer, Put
from synod.api.elbv2.acme_budget import WINDOW_S, OverBudget, charge, payer_of, require_share_of_domain
from synod.api.elbv2.acme_client import RETRY_AFTER_S_MAX, retry_after_s
from synod.api.elbv2.certifier import Certifier, directory_of
from synod.commands import expose
from synod.compose.https import Site, sites_in
from tests.cluster.naive import NaiveJournal, Refused

HOST, NOW, DAY_S = "shop.example", 1e9, 86_400
SETTINGS = AcmeSettings()
ISSUED = Certificate(host=HOST, valid_from=NOW, expires_at=NOW + 90 * DAY_S, obtained_at=NOW)
FAILED = Certificate(host=HOST, asked=SETTINGS, failures=1, failed_at=NOW)


def due_in_s(certificate, now=NOW, settings=SETTINGS, *, is_stored=True):
    return max(0, https.order_at(certificate, settings, now, is_stored=is_stored) - now)


@pytest.mark.parametrize("days", [6, 90])
def test_renewal_begins_with_a_third_of_the_lifetime_left(days):
    assert due_in_s(replace(ISSUED, expires_at=NOW + days * DAY_S)) == days * DAY_S * 2 / 3


def test_a_wrong_clock_neither_orders_without_end_nor_lets_a_certificate_expire():
    ahead, behind = NOW + 365 * DAY_S, NOW - 365 * DAY_S
    assert due_in_s(replace(ISSUED, obtained_at=ahead), ahead) == 30 * DAY_S
    assert due_in_s(replace(ISSUED, obtained_at=behind), behind) == 60 * DAY_S
    assert due_in_s(replace(ISSUED, obtained_at=ahead)) == 60 * DAY_S  # it has been corrected
    assert due_in_s(replace(FAILED, failed_at=ahead)) == 0


def test_a_deleted_certificate_and_that_of_another_ca_are_replaced():
    assert due_in_s(ISSUED, is_stored=False) == 0
    assert due_in_s(ISSUED, settings=AcmeSettings(directory="https://ca.example")) == 0


def test_failures_stay_within_the_limits_of_lets_encrypt():
    times = [0, *accumulate(due_in_s(replace(FAILED, failures=count)) for count in range(1, 1_200))]
    assert all(sixth - first > 3_600 for first, sixth in zip(times, times[5:], strict=False))
    assert times[-1] > 1_100 * DAY_S


def test_only_another_ca_ends_the_pause_that_a_ca_has_asked_for():
    limited, mended = replace(FAILED, retry_after_s=DAY_S), AcmeSettings(contact="ops@shop.example")
    assert due_in_s(FAILED, settings=mended) == 0
    assert due_in_s(limited) == due_in_s(limited, settings=mended) == DAY_S
    assert due_in_s(limited, settings=AcmeSettings(directory="https://ca.example")) == 0


@pytest.mark.parametrize(
    ("header", "seconds"),
    [("90", 90), ("Mon, 01 Jan 2001 01:00:00 GMT", 3_600), ("9" * 400, RETRY_AFTER_S_MAX), ("soon", 0)],
    ids=["seconds", "date", "huge", "nonsense"],
)
def test_retry_after_is_read_by_the_cas_own_clock(header, seconds):
    assert retry_after_s(header, "Mon, 01 Jan 2001 00:00:00 GMT") == seconds


def test_tests_have_no_ca_by_default():
    assert directory_of(SETTINGS) == ""


@pytest.mark.parametrize(
    "host", ["*.a.example", "192.0.2.1", "2001:db8::1", "account", "a..b", "a.b\n", "é.fr"]
)
def test_only_a_domain_name_gets_a_certificate(host):
    assert host_refusal(host) and not host_refusal("xn--9ca.a-1.example")


def test_a_label_names_hosts_and_ports():
    assert sites_in("A.example, b.example:8443=80") == [
        Site("a.example", 443, None),
        Site("b.example", 8443, 80),
    ]
    for label in ("true", "a.example:0", "https://a.example", "*.example"):
        with pytest.raises(ValueError, match=r"io\.synod\.https"):
            sites_in(label)


@pytest.fixture
def journal():
    conditions = (Condition(field="host-header", values=(HOST,)),)
    rule = Rule(id="r", priority=1, conditions=conditions, actions=(Action(type="fixed-response"),))
    plain = Listener(id="plain", balancer="synod", rules=(rule,))
    secure = replace(plain, id="secure", protocol="HTTPS", port=443, certificates=(SECRETS + HOST,))
    journal = NaiveJournal()
    for listener in (plain, secure):
        put(journal, keys.listener(listener.id), listener)
    put(journal, Kind.CERTIFICATE.key(HOST), ISSUED)
    return journal


def put(journal, key, record):
    journal.offer(Offer((Put(key, record.pack()),)))


def reconciled(journal, now=NOW):
    for offer in (
        Certifier(None).reconcile(Context(journal.state(), now, random.Random(0)), ("hosts",)).offers
    ):
        journal.offer(offer)
    return journal.state()


@pytest.mark.parametrize(
    ("field", "pattern", "group", "is_served"),
    [
        ("host-header", "*.example", "web", True),
        ("host-header", "*.example", "other", False),
        ("host-header", "other.example", "web", False),
        ("path-pattern", "/public/*", "web", False),
    ],
)
def test_only_a_site_that_was_served_in_plaintext_stays_so(field, pattern, group, is_served):
    conditions, forward = (Condition(field=field, values=(pattern,)),), (ForwardTo(group=group),)
    rule = Rule(id="r", priority=1, conditions=conditions, actions=(Action(forward=forward),))
    listener = Listener(id="plain", balancer="synod", rules=(rule,))
    assert expose._serves_plaintext(listener, expose.Exposure(80, HOST), "web") is is_served


def test_nothing_is_redirected_until_every_balancer_has_the_certificate(journal):
    def plain_action():
        return with_redirects(wanted_of(reconciled(journal))).listeners[0].rules[0].actions[0].type

    put(journal, keys.balancer_process("quick"), BalancerProcess(secures=(HOST,)))
    put(journal, keys.balancer_process("slow"), BalancerProcess(secures=()))
    assert plain_action() == "fixed-response"
    put(journal, keys.balancer_process("slow"), BalancerProcess(secures=(HOST,)))
    assert plain_action() == "redirect"
    journal.offer(Offer((Delete(keys.listener("secure")),)))
    assert not https.certificate_of(reconciled(journal), HOST).record.redirects


def test_an_order_waits_only_for_balancers_that_may_yet_answer(journal):
    taken = BalancerProcess(answers=(), troubles=("port 80 is not served: Address already in use",))
    put(journal, keys.balancer_process("taken"), taken)
    silent = https.silent_balancers(journal.state(), ISSUED)
    assert "already in use" in silent["taken"]
    assert not https.awaits_balancers(journal.state(), ISSUED)
    assert https.is_stuck(journal.state(), replace(ISSUED, cause="port 80 is taken"), NOW)
    put(journal, keys.balancer_process("slow"), BalancerProcess(answers=()))
    assert https.awaits_balancers(journal.state(), ISSUED)
    assert not https.is_stuck(journal.state(), replace(ISSUED, cause="port 80 is taken"), NOW)


def test_a_port_opens_with_its_first_certificate_and_does_not_close_for_a_lost_record(journal):
    journal.offer(Offer((Delete(Kind.CERTIFICATE.key(HOST)),)))
    wanted = wanted_of(journal.state())
    assert [listener.port for listener in without_unissued(wanted, lambda _name: False).listeners] == [80]
    assert without_unissued(wanted, lambda _name: True) == wanted


def test_a_certificate_without_a_route_is_erased_when_it_has_expired(journal):
    assert https.certificate_of(reconciled(journal, ISSUED.expires_at), HOST)
    journal.offer(Offer((Delete(keys.listener("secure")),)))
    assert https.certificate_of(reconciled(journal), HOST)
    assert not https.certificate_of(reconciled(journal, ISSUED.expires_at), HOST)


def test_a_renewal_that_is_not_even_tried_raises_the_alarm():
    certificate = Certificate(host="shop.example", valid_from=0, obtained_at=0, expires_at=90_000)
    assert not https.trouble(certificate, 60_000)
    assert "overdue" in https.trouble(certificate, 60_000 + https.LATE_S)


def test_a_supplied_certificate_stays_for_a_route_without_a_host(journal):
    put(journal, Kind.CERTIFICATE.key(HOST), replace(ISSUED, redirects=True))
    state, forward = journal.state(), (Action(forward=(ForwardTo(group="other"),)),)
    secure, by_path = state.listeners["secure"].record, Rule(id="p", priority=2, actions=forward)
    assert https.superseding_hosts(state, secure) == {HOST}
    assert not https.superseding_hosts(state, replace(secure, default_actions=forward))
    assert not https.superseding_hosts(state, replace(secure, rules=(*secure.rules, by_path)))


def spend(journal, team, orders):
    """Record a team's orders for a host that has no route any more."""
    certificate = Certificate(
        host=f"{team}.example", placed=(PlacedOrder(placed_at=NOW, team=team),) * orders
    )
    put(journal, Kind.CERTIFICATE.key(certificate.host), certificate)


def test_a_team_that_has_used_its_orders_blocks_neither_others_nor_renewals(journal):
    spend(journal, "greedy", 100)
    state = reconciled(journal)
    with pytest.raises(OverBudget, match="Team greedy has used its share"):
        charge(state, FAILED, "greedy", NOW)
    assert charge(state, FAILED, "modest", NOW) and charge(state, FAILED, "greedy", NOW + WINDOW_S)
    spend(journal, "others", 100)
    with pytest.raises(OverBudget, match="at most 200 orders"):
        charge(journal.state(), FAILED, "", NOW)
    assert charge(journal.state(), ISSUED, "modest", NOW)
    assert not https.certificate_of(reconciled(journal, NOW + WINDOW_S), "greedy.example")


def test_two_hosts_cannot_both_take_the_last_order(journal):
    spend(journal, "greedy", 99)
    hosts = ("a.example", "b.example")
    first, second = (charge(journal.state(), Certificate(host=host), "greedy", NOW)[0] for host in hosts)
    journal.offer(first)
    with pytest.raises(Refused):
        journal.offer(second)


def test_an_order_is_charged_to_the_team_of_the_routes_group(journal):
    secure = journal.state().listeners["secure"].record
    rule = replace(secure.rules[0], actions=(Action(forward=(ForwardTo(group="web-shop"),)),))
    put(journal, keys.listener("secure"), replace(secure, rules=(rule,)))
    assert payer_of(journal.state(), HOST, {"web-shop": "web"}.get) == "web"


def test_a_report_from_before_a_change_of_the_routes_does_not_end_a_wait(journal):
    secure = journal.state().listeners["secure"].record

    def is_served_at(revision):
        report = BalancerProcess(ports=(secure.port,), listeners_revision=revision)
        for name in {"slow", *journal.state().balancer_processes}:
            put(journal, keys.balancer_process(name), report)
        return expose.is_served(journal.state(), secure.port, "")

    before = wanted_of(journal.state()).listeners_revision
    assert is_served_at(before)
    put(journal, keys.listener("secure"), secure)
    assert not is_served_at(before)
    assert is_served_at(wanted_of(journal.state()).listeners_revision)


async def test_balancers_that_cannot_confirm_a_route_are_named(journal):
    put(journal, keys.balancer_process("stuck"), BalancerProcess(listeners_revision=0))
    state = journal.state()
    [gone] = expose._unconfirmed(state, ["gone", "stuck"])
    assert "gone has stopped reporting" in gone
    port = state.listeners["secure"].record.port
    assert await expose._explain_lag(port, state) == ["balancer stuck has not applied the route yet"]
    assert await expose._explain_lag(port, NaiveJournal().state()) == [expose.NO_BALANCER]


def test_the_cas_advice_brings_a_renewal_forward_and_never_puts_it_off():
    assert due_in_s(replace(ISSUED, advised_at=NOW + DAY_S)) == DAY_S
    assert due_in_s(replace(ISSUED, advised_at=NOW + 89 * DAY_S)) == 60 * DAY_S


@pytest.mark.parametrize(
    ("fields", "hours"),
    [
        ({}, 6),
        ({"check_after_s": 1}, 1 / 60),
        ({"check_after_s": 7 * DAY_S}, 12),
        ({"checked_at": NOW + 365 * DAY_S}, 0),
        ({"expires_at": NOW}, float("inf")),
        ({"directory": "https://other.example"}, float("inf")),
    ],
)
def test_the_issuer_of_a_valid_certificate_is_asked_at_least_twice_a_day(fields, hours):
    assert https.check_at(replace(ISSUED, **fields), AcmeSettings(), NOW) == NOW + hours * 3_600


def test_a_teams_previews_leave_others_new_hosts_in_a_shared_domain(journal):
    def order(host, team, now=NOW, **fields):
        certificate, state = Certificate(host=host, **fields), journal.state()
        require_share_of_domain(state, certificate, lambda _host: team, now)
        journal.offer(charge(state, certificate, team, now)[0])

    put(journal, Kind.CERTIFICATE.key("old.shop.co.uk"), replace(ISSUED, host="old.shop.co.uk"))
    for number in range(26):
        order(f"pr{number}.preview.shop.co.uk", "web")
    order("shop.co.uk", "data")
    with pytest.raises(OverBudget, match=r"Team web has used its share of the 50 .* in shop\.co\.uk"):
        order("more.shop.co.uk", "web")
    order("renewed.shop.co.uk", "web", expires_at=NOW + DAY_S)
    order("blog.co.uk", "web")
    order("more.shop.co.uk", "web", NOW + 7 * DAY_S)
