"""The rules of ``transact``, on histories written by hand. The offers in them have no conditions at all."""

import itertools

import pytest

from synod.history import Rule, check
from synod.history.format import _parse_request
from synod.history.model import Model, effects_of
from synod.testing.sim.recorder import MemoryRecorder


def put(key, value, **more):
    return {"put": key, "value": value, **more}


def get(key, result, writes=(0, 0)):
    return {"get": key, "result": result, "writes": writes}


def scan(keys, writes=(0, 0), **terms):
    """Return a scan of all keys. ``keys`` is its result, such as ``"a1 b1"``."""
    return {"scan": ["", ""], "result": [tuple(item) for item in keys.split()], "writes": writes, **terms}


class Script:
    """A history in which a=1, b=1, d=1 at revision 1, and a=2, b=2 at revision 2. Then one call begins."""

    def __init__(self):
        self.recorder, self.model = MemoryRecorder(itertools.count().__next__), Model()
        self.recorder.invoke("tail", 0, "tail", after=0, final=True)
        self.commit(put("a", "1"), put("b", "1"), put("d", "1"), {"lease_grant": 7, "ttl_ms": 1000})
        self.commit(put("a", "2"), put("b", "2"))
        self.call, self.runs = self.recorder.number(), 0
        self.recorder.invoke("client", self.call, "transact")

    def commit(self, *mutations, **more):
        op, revision = self.recorder.number(), self.model.revision + 1
        offer = {"label": f"client/{op}", "mutations": mutations, **more}
        self.recorder.invoke("client", op, "offer", **offer)
        effects = effects_of(_parse_request("offer", offer), self.model.now)
        self.model.apply(revision, effects.changes, effects)
        commit = [revision, "c", op, offer["label"], effects.changes.values(), revision]
        self.recorder.message("tail", 0, revision, revision, [commit])
        self.recorder.complete("client", op, accepted=revision)
        return self

    def run(self, revision, *reads, writes=(), expect=()):
        self.recorder.run("client", self.call, revision=revision, reads=reads, writes=writes, expect=expect)
        self.runs, self.writes = self.runs + 1, writes
        return self

    def commit_run(self, *mutations):
        return self.commit(*(mutations or self.writes), run=[self.call, self.runs - 1])

    def end(self, **response):
        self.recorder.complete("client", self.call, **response)
        return self

    def returns(self, commit=None):
        return self.end(returned=True, commit=commit)

    def read_range(self, keys, **response):
        op, items = self.recorder.number(), [[key, self.model.now.get(key)] for key in keys]
        self.recorder.invoke("client", op, "scan", start="", end="", consistency="local", reverse=True)
        self.recorder.complete("client", op, revision=self.model.revision, items=items, **response)
        return self


WRITE = [put("x", "1")]
OWN = [put("c", "3"), {"delete_range": ["b", "e"]}, put("d", "4"), {"delete": "a"}]

CORRECT = {
    "a stale run is repeated": lambda s: s.run(1, get("a", "1")).run(2, get("a", "2")).returns(),
    "a stale read still holds at the commit": lambda s: (
        s.run(1, get("d", "1"), writes=WRITE).commit_run().returns(3)
    ),
    "a stale read is still current": lambda s: s.run(1, get("d", "1")).end(raised="Error"),
    "a read was current only earlier in the call": lambda s: (
        s.run(2, get("a", "2")).commit(put("a", "3")).returns()
    ),
    "a value returns during the call": lambda s: (
        s.run(1, get("a", "1")).commit(put("a", "1")).commit(put("a", "3")).returns()
    ),
    "a record ignores own writes": lambda s: s.run(
        2, {"record": "a", "result": [1, 2, 2, 0, "2"]}, writes=OWN
    ),
    "reads see earlier writes": lambda s: s.run(
        2,
        scan("a2 b2 c3 d1", (1, 1)),
        scan("a2", (2, 2)),
        scan("d4 a2", (3, 3), reverse=True),
        get("a", None, (4, 4)),
        writes=OWN,
    ),
    "a read may miss a concurrent write": lambda s: s.run(
        2, get("c", None, (0, 1)), get("c", "3", (0, 1)), writes=OWN
    ),
    "a key appears beyond the limit": lambda s: (
        s.run(2, scan("a2 b2", limit=2), writes=WRITE).commit(put("c", "1")).commit_run().returns(4)
    ),
    "a key changes beyond the limit in reverse": lambda s: (
        s.run(1, scan("d1", limit=1, reverse=True), writes=WRITE).commit_run().returns(3)
    ),
    "an unknown outcome commits later": lambda s: s.run(2, writes=WRITE).end(unknown="timeout").commit_run(),
    "a put with a TTL gets a lease": lambda s: (
        s.run(0, writes=[put("x", "1", ttl_s=1)]).commit_run(put("x", "1", lease=7)).returns(3)
    ),
    "a page is in reverse": lambda s: s.read_range("db", next="b").read_range("dba"),
}
ANOMALIES = {
    "an abandoned run sees two revisions": (
        Rule.RUN_SNAPSHOT,
        lambda s: s.run(2, get("a", "1"), get("b", "2")).run(2).returns(),
    ),
    "a run reads the future": (Rule.RUN_SNAPSHOT, lambda s: s.run(3, get("a", "2"))),
    "a read misses an earlier write": (
        Rule.RUN_SNAPSHOT,
        lambda s: s.run(2, get("c", None, (1, 1)), writes=OWN),
    ),
    "a read sees a later write": (Rule.RUN_SNAPSHOT, lambda s: s.run(2, get("c", "3"), writes=OWN)),
    "a scan ends before its limit": (Rule.RUN_SNAPSHOT, lambda s: s.run(2, scan("a2", limit=2))),
    "a scan ignores a limit of zero": (Rule.RUN_SNAPSHOT, lambda s: s.run(2, scan("a2 b2 d1", limit=0))),
    "a scan ignores its direction": (
        Rule.RUN_SNAPSHOT,
        lambda s: s.run(2, scan("a2", limit=1, reverse=True)),
    ),
    "a record has another version": (
        Rule.RUN_SNAPSHOT,
        lambda s: s.run(2, {"record": "a", "result": [1, 2, 1, 0, "2"]}),
    ),
    "an update is lost": (
        Rule.RUN_CONFLICT,
        lambda s: s.run(1, get("a", "1"), writes=WRITE).commit_run().returns(3),
    ),
    "a key appears within the limit": (
        Rule.RUN_CONFLICT,
        lambda s: (
            s.run(2, scan("d1 b2", limit=2, reverse=True), writes=WRITE).commit(put("c", "1")).commit_run()
        ),
    ),
    "a commit ignores an expectation": (
        Rule.RUN_CONFLICT,
        lambda s: s.run(0, writes=WRITE, expect=[["a", 1]]).commit_run(),
    ),
    "a write is dropped": (
        Rule.RUN_WRITES,
        lambda s: s.run(0, writes=[*WRITE, put("y", "1")]).commit_run(*WRITE),
    ),
    "a write is added": (Rule.RUN_WRITES, lambda s: s.run(0, writes=WRITE).commit_run(*WRITE, put("y", "1"))),
    "a TTL is dropped": (
        Rule.RUN_WRITES,
        lambda s: s.run(0, writes=[put("x", "1", ttl_s=1)]).commit_run(*WRITE),
    ),
    "a stale result is returned": (Rule.RUN_STALE, lambda s: s.run(1, get("a", "1")).returns()),
    "a stale exception is raised": (
        Rule.RUN_STALE,
        lambda s: s.run(1, scan("a1", limit=1)).end(raised="Error"),
    ),
    "a value returns only after the call": (
        Rule.RUN_STALE,
        lambda s: s.run(1, get("a", "1")).returns().commit(put("a", "1")),
    ),
    "a read-only run ignores an expectation": (
        Rule.RUN_STALE,
        lambda s: s.run(2, expect=[["a", 1]]).returns(),
    ),
    "two runs commit": (
        Rule.RUN_OUTCOME,
        lambda s: s.run(0, writes=WRITE).commit_run().run(0, writes=WRITE).commit_run(),
    ),
    "one run commits twice": (Rule.RUN_OUTCOME, lambda s: s.run(0, writes=WRITE).commit_run().commit_run()),
    "an abandoned run commits": (Rule.RUN_OUTCOME, lambda s: s.run(0, writes=WRITE).commit_run().run(0)),
    "writes vanish": (Rule.RUN_OUTCOME, lambda s: s.run(0, writes=WRITE).returns()),
    "another revision is reported": (
        Rule.RUN_OUTCOME,
        lambda s: s.run(0, writes=WRITE).commit_run().returns(2),
    ),
    "a refused call commits": (
        Rule.RUN_OUTCOME,
        lambda s: s.run(0, writes=WRITE).end(refused="down").commit_run(),
    ),
    "a rejected call commits": (
        Rule.RUN_OUTCOME,
        lambda s: s.run(0, writes=WRITE).commit_run().end(rejected={"reason": "read"}),
    ),
    "a run that raised commits": (
        Rule.RUN_OUTCOME,
        lambda s: s.run(0, writes=WRITE).commit_run().end(raised="Error"),
    ),
    "a page in reverse skips a key": (Rule.READ_CONTENT, lambda s: s.read_range("d", next="b")),
}


@pytest.mark.parametrize("name", CORRECT)
def test_a_correct_history_passes(name):
    report = check(CORRECT[name](Script()).recorder.finished())
    assert report.ok, str(report)
    assert report.counts["transactions"] == 1 and "runs not judged" not in report.counts


@pytest.mark.parametrize("name", ANOMALIES)
def test_an_anomaly_violates_its_rule_and_no_other(name):
    rule, write = ANOMALIES[name]
    report = check(write(Script()).recorder.finished())
    assert report.rules() == {rule} and rule.name in str(report)
