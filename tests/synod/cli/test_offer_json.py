"""Offers as JSON: every form is read, and whatever is wrong is named by its place."""

import json
from typing import Any

import pytest

from journal.offers import Adjust, Delete, DeleteRange, LeaseGrant, LeaseRevoke, Offer, Put, SetAdd, SetRemove
from synod.cli.offer_json import parse_offers
from synod.files.json_text import InputInvalid

WHOLE = {
    "label": "deploy 7",
    "at": 41,
    "reads": ["config", {"base64": "/w=="}],
    "ranges": [["jobs/", "jobs0"], ["x", ""]],
    "prefixes": ["locks/"],
    "expect": {"leader": 0},
    "mutations": [
        {"put": "leader", "value": "me", "lease": 99},
        {"delete": "old"},
        {"delete_range": ["tmp/", "tmp0"]},
        {"adjust": "pool", "deltas": {"cpu": -2.5}, "minimum": {"cpu": 0}, "maximum": {"cpu": 9}},
        {"add": "pool", "field": "ports", "members": [8080, "x"]},
        {"remove": "pool", "field": "ports", "members": [8081]},
        {"lease_grant": 99, "ttl_ms": 5000},
        {"lease_revoke": 98},
    ],
}


def test_a_whole_offer() -> None:
    [offer] = parse_offers(json.dumps(WHOLE), "stdin")
    assert offer == Offer(
        label="deploy 7",
        at=41,
        reads=(b"config", b"\xff"),
        ranges=((b"jobs/", b"jobs0"), (b"x", b""), (b"locks/", b"locks0")),
        expect=((b"leader", 0),),
        mutations=(
            Put(b"leader", b"me", 99),
            Delete(b"old"),
            DeleteRange(b"tmp/", b"tmp0"),
            Adjust(b"pool", {"cpu": -2.5}, {"cpu": 0}, {"cpu": 9}),
            SetAdd(b"pool", "ports", (8080, "x")),
            SetRemove(b"pool", "ports", (8081,)),
            LeaseGrant(99, 5000),
            LeaseRevoke(98),
        ),
    )


def test_a_list_of_offers_and_expect_as_pairs() -> None:
    text = json.dumps([{"mutations": []}, {"expect": [[{"base64": "/w=="}, 3]]}])
    assert parse_offers(text, "stdin") == [Offer(()), Offer((), expect=((b"\xff", 3),))]


def test_offers_that_follow_each_other() -> None:
    lines = '{"mutations": [{"delete": "a"}]}\r\n\n {"label": "b",\n"mutations": []}{"mutations": []}\n'
    assert parse_offers(lines, "stdin") == [Offer((Delete(b"a"),)), Offer((), label="b"), Offer(())]


def test_a_commit_is_what_it_changed() -> None:
    commit = {
        "revision": 9,
        "slot": 8,
        "time_ms": 7,
        "client": "00",
        "sequence": 6,
        "label": "deploy",
        "changes": [{"key": "a", "value": {"base64": "/w=="}, "lease": 5}, {"key": "b", "deleted": True}],
    }
    expected = Offer((Put(b"a", b"\xff", 5), Delete(b"b")), label="deploy")
    assert parse_offers(f"{json.dumps(commit)}\n" * 2, "stdin") == [expected, expected]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('{"mutations": []}\n\n{"mutation": []}', "offer.json:3: offer.mutation: unknown field"),
        ('{"mutations": []}\n{"mutations": [}', "offer.json:2:16: Expecting value"),
        ('{"mutations": []},\n{"mutations": []}', "offer.json:1:18: Expecting value"),
        ("{}\n[]", "offer.json:2: offer: must be an object"),
        ('{"changes": [{"value": "1"}]}', "offer.json: offer.changes[0].key: is missing"),
        ('{"changes": [{"key": "a"}]}', "offer.json: offer.changes[0].value: is missing"),
        (
            '{"changes": [{"key": "a", "deleted": 1}]}',
            "offer.json: offer.changes[0].deleted: unknown field",
        ),
        ('{"changes": [], "at": 1}', "offer.json: offer.at: unknown field"),
        ("", "offer.json:1:1: Expecting value"),
        ('{\n  "mutations": [}', "offer.json:2:17: Expecting value"),
        ('{"at": 1, "at": 2}', "offer.json: 'at' appears twice in one object"),
        ('{"at": NaN}', "offer.json: NaN is not JSON"),
        ("[" * 100_000, "offer.json: it is nested too deeply"),
        ("[]", "offer.json: offers: the list is empty"),
        ("3", "offer.json: offer: must be an object, not 3"),
        ('[{}, "x"]', 'offer.json: offers[1]: must be an object, not "x"'),
    ],
)
def test_text_that_is_no_offer_is_refused_with_its_place(text: str, message: str) -> None:
    with pytest.raises(InputInvalid) as error:
        parse_offers(text, "offer.json")
    assert str(error.value).startswith(message)


def _mutation(**fields: Any) -> dict[str, Any]:
    return {"mutations": [{"delete": "fine"}, fields]}


@pytest.mark.parametrize(
    ("offer", "message"),
    [
        ({"mutation": []}, "offer.mutation: unknown field; did you mean 'mutations'?"),
        ({"colour": 1}, "offer.colour: unknown field; expected one of "),
        ({"reads": ["a"]}, "offer.at: is missing"),
        ({"prefixes": ["a"]}, "offer.at: is missing"),
        ({"reads": "a", "at": 1}, 'offer.reads: must be a list, not "a"'),
        ({"reads": [1], "at": 1}, "offer.reads[0]: must be a string"),
        ({"at": -1}, "offer.at: must be a whole number from 0"),
        ({"at": True}, "offer.at: must be a whole number from 0"),
        ({"at": 2**63}, "offer.at: must be a whole number from 0"),
        ({"label": 1}, "offer.label: must be a string"),
        ({"ranges": [["a"]], "at": 1}, "offer.ranges[0]: must be [start, end]"),
        ({"expect": {"k": "x"}}, "offer.expect.k: must be a whole number"),
        ({"expect": [["k"]]}, "offer.expect[0]: must be [key, revision]"),
        (_mutation(), "offer.mutations[1]: a mutation has exactly one of put, delete"),
        (_mutation(putt="k"), "this has putt"),
        (_mutation(put="k", delete="k"), "this has put and delete"),
        (_mutation(put="k"), "offer.mutations[1].value: is missing"),
        (_mutation(put=1, value=""), "offer.mutations[1].put: must be a string"),
        (
            _mutation(put="k", value="", leese=1),
            "offer.mutations[1].leese: unknown field; did you mean 'lease'?",
        ),
        (_mutation(delete_range=["a"]), "offer.mutations[1].delete_range: must be [start, end]"),
        (_mutation(adjust="k"), "offer.mutations[1].deltas: is missing"),
        (
            _mutation(adjust="k", deltas={"cpu": "1"}),
            'offer.mutations[1].deltas.cpu: must be a number, not "1"',
        ),
        (_mutation(adjust="k", deltas=[]), "offer.mutations[1].deltas: must be an object"),
        (_mutation(add="k", field="f"), "offer.mutations[1].members: is missing"),
        (
            _mutation(add="k", field="f", members=[1.5]),
            "offer.mutations[1].members[0]: must be a whole number or",
        ),
        (_mutation(add="k", members=[1]), "offer.mutations[1].field: is missing"),
        (_mutation(lease_grant=1), "offer.mutations[1].ttl_ms: is missing"),
        (_mutation(lease_grant="one", ttl_ms=1), "offer.mutations[1].lease_grant: must be a whole number"),
    ],
)
def test_what_is_wrong_is_named_by_its_place(offer: dict[str, Any], message: str) -> None:
    with pytest.raises(InputInvalid) as error:
        parse_offers(json.dumps(offer), "x")
    assert message in str(error.value)
    assert str(error.value).startswith("x: offer")
