"""Containment never misses an excess, a reduced document fails closed, and trust policies are evaluated."""

from itertools import product
from random import Random

import pytest

from cluster.iam import containment, documents, reduction, trust
from cluster.iam.containment import EVERYTHING, covers, excess, may_overlap
from cluster.iam.documents import Condition, DocumentInvalid, Need, Statement, Verdict, judge
from tests.harness.sets import long


def words(letters, longest):
    return ["".join(word) for length in range(longest + 1) for word in product(letters, repeat=length)]


def test_patterns_are_compared_soundly():
    texts = words("a[", 5)
    fitting = {it: set(filter(documents._matcher(it).fullmatch, texts)) for it in words("a[*?", 3)}
    for one, other in product(fitting, repeat=2):
        assert not covers(one, other) or fitting[one] >= fitting[other], (one, other)
        assert may_overlap(one, other) or fitting[one].isdisjoint(fitting[other]), (one, other)


CLUSTERS = [f"arn:aws:ecs:r:1:{name}" for name in ("a", "b", "*")] + ["arn:aws:ecs:s:1:a"]
ACTIONS = ["*", "sqs:*", "sqs:a", "*:a", "sqs:b", "cloudwatch:?"]
RESOURCES = ["*"] * 10 + [
    "arn:aws:{}:{}:1:{}".format(*parts)
    for parts in product(("sqs", "*"), (*"rs*?", ""), ("*", "a*", "*b", "a", "?"))
]
NEEDS = [
    Need(action, resource, context)
    for action in ("sqs:a", "sqs:b", "cloudwatch:a")
    for resource in (
        "*",
        *(f"arn:aws:sqs:{region}:1:{name}" for region in ("r", "ss", "") for name in ("a", "b", "ab")),
    )
    for context in ({}, *({"ecs:cluster": cluster} for cluster in CLUSTERS[:2]))
]


def random_policy(rng):
    def some(items):
        return tuple(rng.sample(items, rng.randint(1, 2)))

    def statement(allows):
        conditions = (Condition("ecs:cluster", some(CLUSTERS)),) if rng.random() < 0.3 else ()
        return Statement(allows, some(ACTIONS), some(RESOURCES), conditions)

    limit = documents.boundary([statement(True)]) if rng.random() < 0.2 else ()
    return (statement(True), *(statement(rng.random() < 0.3) for _ in range(rng.randint(0, 2))), *limit)


@pytest.mark.slow
def test_what_is_contained_allows_nothing_more():
    rng, contained = Random(1), 0
    for _ in range(3_000):
        role, *holders = (random_policy(rng) for _ in range(rng.randint(2, 3)))
        assert not excess(role, role) and not excess(role, (EVERYTHING,))
        if not excess.__wrapped__(role, *holders):
            contained += 1
            for need in (it for it in NEEDS if judge(role, it) is Verdict.ALLOWED):
                is_held = any(judge(it, need) is Verdict.ALLOWED for it in holders)
                assert is_held, f"{need} is allowed by {role}, but by none of {holders}"
    assert contained > 300


@pytest.mark.parametrize(
    ("name", "bug"),
    [
        ("_Check._evades", lambda *_: False),
        ("_Check._implies", lambda *_: True),
        ("everywhere", lambda pattern: pattern),
        ("SELF_CONTAINED", {"cloudwatch"}),
        ("may_overlap", covers),
    ],
)
def test_planted_bugs_are_caught(monkeypatch, name, bug):
    monkeypatch.setattr(f"cluster.iam.containment.{name}", bug)
    with pytest.raises(AssertionError, match="Need"):
        test_what_is_contained_allows_nothing_more()


@pytest.mark.parametrize("grants", [200, long(500)])
def test_an_allow_reaches_exactly_what_some_signature_would_fit(grants):
    rng, signed, patterns = Random(1), words("ab", 4)[1:], words("aB*?", 3)
    for _ in range(grants):
        region, account, name = rng.choice(patterns), rng.choice("12*"), rng.choice("ab?")
        grant = Statement(True, ("*",), (f"arn:aws:*:{region}:{account}:{name}",))
        for regions in (signed, [""]):
            arns = [f"arn:aws:sqs:{it}:1:a" for it in regions]
            expected = any(documents._arn_fits(*grant.resources, it) for it in arns)
            for policy in ((grant,), (EVERYTHING, *documents.boundary([grant]))):
                assert {judge(policy, Need("sqs:a", it)) is Verdict.ALLOWED for it in arns} == {expected}


def test_a_permission_in_one_region_can_be_given_in_another():
    def policy(region, name="a"):
        in_cluster = Condition("ecs:cluster", (f"arn:aws:ecs:{region}:1:a",))
        return (Statement(True, ("sqs:a",), (f"arn:aws:sqs:{region}:1:{name}",), (in_cluster,)),)

    assert not excess(policy("r"), policy("s"))
    assert excess(policy("r", "b"), policy("s")) == "sqs:a on arn:aws:sqs:r:1:b"


def test_a_check_that_is_too_large_finds_an_excess(monkeypatch):
    monkeypatch.setattr(containment, "COMPARISONS_MAX", 1)
    assert "comparisons" in excess.__wrapped__(*[(Statement(True, (it,), ("*",)),) for it in ("a:b", "a:*")])


def test_long_patterns_count_as_many_comparisons():
    grant = Statement(True, ("sqs:a",), tuple(f"arn:aws:sqs:r:1:{it}{'a' * 2_000}" for it in range(100)))
    slow = Statement(False, ("*",), tuple(f"arn:aws:sqs:r:1:*{'?' * 1_000}{it}" for it in range(3)))
    assert "comparisons" in excess((grant, slow), (Statement(True, ("sqs:*",), ("*",)),))


def test_actions_that_reach_the_same_resources_are_checked_once():
    actions, queues = (tuple(f"{start}{it}" for it in range(100)) for start in ("sqs:", "arn:aws:sqs:r:1:a"))
    holder = Statement(True, ("sqs:*",), tuple(f"arn:aws:sqs:r:1:{it}*" for it in "lkjihgfedcba"))
    assert not excess((Statement(True, actions, queues),), (holder,))


def reduced(effect, **parts):
    given = {"Effect": effect, "Action": "sqs:Send*", "Resource": "arn:aws:sqs:*:*:a", **parts}
    result = reduction.reduce(
        {"Statement": {k: v for k, v in given.items() if v is not None}}, ["sqs", "iam"]
    )
    assert not result.statements or documents.read(reduction.written(result.statements)) == result.statements
    return result


@pytest.mark.parametrize(
    "parts",
    [
        {"Action": None, "NotAction": "ecs:*"},
        {"Resource": None, "NotResource": "arn:aws:sqs:*:*:b"},
        {"Resource": "arn:aws:sqs:*:*:${aws:username}"},
        {"Resource": "arn:aws:sqs:r"},
        {"Resource": "arn:aws:iam::1:role/apps/*"},
        {"Condition": {"Bool": {"aws:MultiFactorAuthPresent": True}}},
        {"Condition": {"ArnLike": {"aws:SourceArn": "*"}}},
        {"Condition": {"ArnLike": {"ecs:cluster": "*"}, "ArnEquals": {"ecs:cluster": CLUSTERS[1]}}},
    ],
)
def test_what_cannot_be_evaluated_fails_closed(parts):
    allow, deny = reduced("Allow", **parts), reduced("Deny", **parts)
    assert not allow.statements and allow.notes[0].endswith("grants nothing")
    need = Need("sqs:SendMessage", "arn:aws:sqs:r:1:a", {"ecs:cluster": CLUSTERS[0]})
    assert judge(deny.statements, need) is Verdict.DENIED and deny.notes[0].startswith("Statement[0].")
    assert judge(deny.statements, Need("ecs:ListClusters")) is Verdict.SILENT


@pytest.mark.parametrize(
    ("pattern", "fits"),
    [("arn:aws:sqs:*", True), ("arn:*", True), ("arn:aws:sqs:r:1*", True), ("arn:aws:sns*", False)],
)
def test_a_final_star_spans_colons(pattern, fits):
    need = Need("sqs:SendMessage", "arn:aws:sqs:r:1:a")
    for effect, verdict in (("Allow", Verdict.ALLOWED), ("Deny", Verdict.DENIED)):
        result = reduced(effect, Resource=["arn:aws:sqs:r:1:b", pattern])
        assert judge(result.statements, need) is (verdict if fits else Verdict.SILENT) and not result.notes


def test_a_deny_of_some_streams_fails_closed():
    deny = reduced("Deny", Resource="arn:aws:logs:*:*:log-group:a:log-stream:b*")
    assert deny.statements[0].resources == ("*",) and deny.notes[0].startswith("Statement[0].")


def test_other_services_are_dropped_from_an_allow():
    assert reduced("Allow", Action=["s3:*", "sqs:A", "s*:B"]).statements[0].actions == ("sqs:a", "s*:b")


def test_a_role_is_passed_by_its_name_and_only_to_tasks():
    to_tasks = {"StringEquals": {"iam:PassedToService": trust.TASKS}}
    passing = reduced("Allow", Action="iam:PassRole", Resource="arn:aws:iam::1:role/a/b", Condition=to_tasks)
    assert passing == ((Statement(True, ("iam:passrole",), ("arn:aws:iam::1:role/b",)),), ())


@pytest.mark.parametrize(
    "parts",
    [
        {"Effect": "deny"},
        {"Action": None},
        {"Action": "x"},
        {"Resource": []},
        {"Principal": "*"},
        {"Condition": 1},
    ],
)
def test_what_iam_refuses_is_refused(parts):
    with pytest.raises(DocumentInvalid, match=r"Statement\[0\]"):
        reduced("Deny", **parts)


def admits(*changes):
    return trust.admits_tasks(
        {"Statement": [{**trust.OF_TASKS["Statement"][0], **it} for it in changes]}, "1"
    )


def test_a_trust_policy_is_evaluated_or_refused():
    usual = {"ArnLike": {"aws:SourceArn": "arn:aws:ecs:r:1:*"}, "StringEquals": {"aws:SourceAccount": "1"}}
    assert admits({"Condition": usual}) and admits({"Principal": "*"})
    assert not admits({}, {"Effect": "Deny"}) and not admits({"Action": "sts:TagSession"})
    assert not admits({"Principal": {"Service": "events.amazonaws.com"}, "Condition": {"Bool": {"a": "b"}}})
    for condition in (
        {"ArnLike": {"aws:SourceArn": "arn:aws:ecs:r:1:task/web/*"}},
        {"StringEquals": {"aws:SourceAccount": "2"}},
        {"StringNotEquals": {"aws:SourceAccount": "1"}},
    ):
        with pytest.raises(DocumentInvalid, match="not supported"):
            admits({"Condition": condition})
