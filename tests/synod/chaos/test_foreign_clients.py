"""With unrecorded clients, the checker accepts what they may have caused, and nothing else."""

import random

import pytest

from synod.history import HistoryInvalid, Rule
from tests.synod.chaos.test_checker import MS, judged, messages, pairs, record

GRANT = {"lease_grant": 7, "ttl_ms": 60_000}


def offer(*mutations, changes=()):
    return "offer", {"mutations": mutations}, None, ("aa", "", changes)


def foreign(*changes):
    return None, None, None, ("bb", "", changes)


def expiry(*changes):
    return None, None, None, ("", "lease 7 expired", changes)


def rejected(reason, revision=0, **request):
    return "offer", request, {"rejected": {"reason": reason, "key": "", "revision": revision}}, None


def read(revision, create, version):
    response = {"revision": revision, "records": [[create, revision, version, 0, ""]]}
    return "get", {"keys": ["k"], "consistency": "linearizable"}, response, None


BOUND, UNBOUND, DELETED = ["k", "", 7], ["k", "", 0], ["k", None, 0]
PUT = {"put": "k", "value": "", "lease": 7}
USE, USE_FAILS = offer(PUT, changes=[BOUND]), rejected("lease", mutations=[PUT])
ALIVE, GONE = (
    ("keep_alive", {"lease": 7}, each, None) for each in ({"ttl_ms": 60_000}, {"lease_gone": True})
)
CASES = {
    "their lease is used": ([foreign(), USE, ALIVE], None),
    "their lease is renewed": ([foreign(), ALIVE], None),
    "their lease is revoked": ([foreign(BOUND), offer({"lease_revoke": 7}, changes=[DELETED])], None),
    "their lease is in the way": ([foreign(), rejected("lease", mutations=[GRANT])], None),
    "they revoke ours": ([offer(GRANT), USE, foreign(DELETED), USE_FAILS, GONE, offer(GRANT)], None),
    "they replace ours": ([offer(GRANT), foreign(), foreign(), expiry()], None),
    "they recreate a key": ([foreign(UNBOUND), foreign(UNBOUND), foreign(UNBOUND), read(3, 2, 2)], None),
    "nobody granted it": ([USE, foreign()], Rule.CONDITIONS),
    "nobody granted it again": ([foreign(BOUND), expiry(DELETED), USE], Rule.CONDITIONS),
    "nobody granted the renewed one": ([ALIVE, offer(), foreign()], Rule.LEASE_TERM),
    "nobody revoked it": ([foreign(), offer(GRANT), offer(GRANT)], Rule.CONDITIONS),
    "its key shows that it exists": ([foreign(BOUND), foreign(), USE_FAILS], Rule.RECEIPT),
    "a later use shows that it existed": ([foreign(), GONE, USE], Rule.LEASE_GONE),
    "one commit cannot replace it": ([offer(GRANT), foreign(), expiry()], Rule.LEASE_TERM),
    "its key shows that it is ours": (
        [offer(GRANT, PUT, changes=[BOUND]), foreign(), foreign(), expiry(DELETED)],
        Rule.LEASE_TERM,
    ),
    "theirs expires early": ([foreign(), foreign(BOUND), ALIVE, expiry(DELETED)], Rule.LEASE_TERM),
    "an expiry leaves a key": ([foreign(BOUND), expiry()], Rule.INVENTED),
    "nothing was compacted": (
        [foreign(), foreign(), rejected("compacted", 2, reads=["k"], at=1, mutations=[])],
        Rule.RECEIPT,
    ),
    "a version fits no creation": ([foreign(UNBOUND), foreign(UNBOUND), read(2, 2, 2)], Rule.READ_CONTENT),
    "we did not recreate it": (
        [foreign(UNBOUND), offer({"put": "k", "value": ""}, changes=[UNBOUND]), read(2, 2, 1)],
        Rule.READ_CONTENT,
    ),
}


@pytest.mark.parametrize(("steps", "rule"), CASES.values(), ids=CASES)
def test_only_what_no_unrecorded_offer_explains_is_a_violation(steps, rule, tmp_path):
    events, commits = [], []
    for op, (kind, request, response, commit) in enumerate(steps):
        if commit:
            client, label, changes = commit
            commits.append([len(commits) + 1, client, op, label or f"{client}/{op}", changes, 0])
        if kind:
            events += [
                {"event": "invoke", "client": "c", "op": op, "kind": kind, "label": f"aa/{op}", **request},
                {"event": "complete", "client": "c", "op": op, **(response or {"accepted": len(commits)})},
            ]
        if commit:
            span = {"first": len(commits), "last": len(commits), "commits": commits[-1:]}
            events.append({"event": "message", "client": "t", "op": 0, **span})
    events[:0] = [
        {"event": "begin", "format": "synod-history", "version": 1, "foreign_any": True},
        {"event": "invoke", "client": "t", "op": 0, "kind": "tail", "after": 0, "final": True},
    ]
    report = judged([event | {"t": number * MS} for number, event in enumerate(events)], tmp_path)
    assert report.rules() == ({rule} if rule else set()), str(report)


def without_operations(events, is_dropped):
    dropped = {
        (each["client"], each["op"]) for each in events if each["event"] == "invoke" and is_dropped(each)
    }
    return [each for each in events if (each.get("client"), each.get("op")) not in dropped]


@pytest.mark.parametrize("seed", range(8))
def test_a_correct_history_passes_whichever_offers_are_not_recorded(seed, tmp_path):
    rng = random.Random(seed)
    events = without_operations(record(seed), lambda each: each["kind"] == "offer" and rng.random() < 0.5)
    events[0]["foreign_any"] = True
    report = judged(events, tmp_path)
    assert report.ok, str(report)


def test_the_check_resumes_after_commits_that_were_compacted_unread(tmp_path):
    events = record(1)
    for message in messages(events, "tail1")[1:]:
        events.remove(message)
    for message in messages(events, "tail2")[:2]:
        events.remove(message)
    tails = {each["client"]: each for each in events if each.get("kind") == "tail"}
    tails["tail1"]["final"], tails["tail2"]["after"] = False, 20
    with pytest.raises(HistoryInvalid, match=r"revisions 11\.\.20"):
        judged(events, tmp_path)
    events[0]["foreign_any"] = True
    report = judged(events, tmp_path)
    assert report.ok and report.counts["revisions not judged"] == report.counts["revisions"] - 10, str(report)

    _, scan = next(pair for pair in pairs(events, "items") if pair[1]["revision"] > 20 and pair[1]["items"])
    base = {
        "event": "base",
        "t": 0,
        "revision": scan["revision"],
        "items": scan["items"][1:],
        "resumes": True,
    }
    report = judged([*events, base], tmp_path)
    assert Rule.READ_CONTENT in report.rules()
    assert report.counts["revisions not judged"] == scan["revision"] - 10
