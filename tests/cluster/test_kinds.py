"""One declaration per kind of record, and what follows from it."""

import pytest

from cluster import keys
from cluster.access.roles import Keys
from cluster.codec import Record
from cluster.kinds import Kind, NameInvalid, reset_prefixes
from cluster.messages import records as sqs
from cluster.records import Slot, environments, events
from cluster.secrets.task_keys import role_secret_key
from journal.offers import Delete, Offer, Put
from journal.security.records import revoked_key
from synod.api.auth.policy.principals import user_key
from tests.cluster.naive import NaiveJournal


def names_of(kind: Kind) -> list[str]:
    return [str(number + 1) for number, _ in enumerate(kind.placeholders)]


@pytest.mark.parametrize("kind", Kind)
def test_a_declaration_is_consistent(kind: Kind) -> None:
    declared, key = kind.declared, kind.key(*names_of(kind))
    parsed = keys.parse(key)
    assert kind.record is None or issubclass(kind.record, Record)
    if declared.replicated:
        assert parsed and parsed.kind is kind and kind.record
        assert len(keys.FIELDS[kind]) == len(kind.placeholders) > 0
    else:
        assert parsed is None and not key.startswith(keys.PREFIXES)
    assert key.startswith(tuple(reset_prefixes())) is declared.reset
    assert {other.declared.api for other in Kind if other.area == kind.area} == {declared.api}
    if declared.agent_reads:
        names = dict(zip(kind.placeholders, names_of(kind), strict=True))
        assert Keys([declared.agent_reads], names.get("instance", "")).has(key)


def test_keys_that_are_built_elsewhere_are_the_declared_ones() -> None:
    delivery = events.Delivery(rule="1", target="2", order="3", event="", queued_at=0.0)
    built = {
        Kind.MESSAGE_QUEUE: sqs.queue_key("1"),
        Kind.STORE_SIZE: sqs.size_key("1"),
        Kind.ENVELOPE: sqs.envelope_key("1", "2"),
        Kind.MESSAGE: sqs.body_key("1", "2"),
        Kind.UPLOAD: sqs.upload_key("1"),
        Kind.MESSAGE_PART: sqs.parts_prefix("1") + b"2",
        Kind.SENT: sqs.sent_key("1", "2"),
        Kind.RULE: events.rule_key("1"),
        Kind.BUS: events.bus_key("1"),
        Kind.BUS_RULE: events.rule_key("1/2"),
        Kind.PUBLISHED_TO: events.PUBLISHED_TO,
        Kind.CONNECTION: events.CONNECTIONS + b"1",
        Kind.DESTINATION: events.DESTINATIONS + b"1",
        Kind.EVENT_SECRET: events.sealed_key(b"events/1/2"),
        Kind.FIRED: events.fired_key("1"),
        Kind.DELIVERY: delivery.key,
        Kind.PUBLISHED: events.PUBLISHED,
        Kind.ROUTED: events.ROUTED,
        Kind.WEBHOOK: events.webhook_key("1"),
        Kind.ENVIRONMENT: environments.environment_key("1"),
        Kind.USER: user_key("1"),
        Kind.ROLE_SECRET: role_secret_key("1"),
        Kind.REVOCATION: revoked_key("1/2"),
        Kind.TASK: keys.task("1", "2", "3"),
        Kind.STATUS: keys.status("1", "2", "3"),
        Kind.SERVICE_TASK: keys.service_task("1", "2", "3"),
        Kind.TASK_DEFINITION: keys.task_definition("1:2"),
        Kind.ACCOUNT: keys.account_setting("1"),
    }
    assert built == {kind: kind.key(*names_of(kind)) for kind in built}
    assert delivery.dead_key == Kind.DEAD_LETTER.key("3", "1", "2")


def test_fewer_names_give_a_prefix_and_a_bad_one_is_refused() -> None:
    assert Kind.SLOT.key("c") == b"cluster/c/slot/"
    with pytest.raises(NameInvalid, match="scheduler 'a/b'"):
        Kind.SLOT.key("c", "a/b")


def test_a_kind_needs_no_table_of_its_own() -> None:
    journal, slot = NaiveJournal(), Slot(instance="i", task="t").pack()
    made = [Kind.SLOT.key("c", "mine", name) for name in ("b", "a", "b")]
    journal.offer(Offer(tuple(Put(key, slot) for key in made)))
    state = journal.followed()
    assert list(state.records(Kind.SLOT, "c", "mine")) == ["a", "b"]
    assert not state.records(Kind.SLOT, "c", "other") and not state.is_empty("c")
    journal.offer(Offer(tuple(map(Delete, made))))
    assert journal.followed().cluster_names() == []
