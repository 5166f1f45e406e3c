"""The replay on small generated traces, and its checks on schedulers with planted bugs."""

import gzip
import random
import re
from dataclasses import replace
from xml.etree import ElementTree

import pytest

from cluster import keys
from cluster.batch import sharing
from journal.offers import Offer, Put
from schedulers.job import holds, relays, turns
from scripts.replay import real, trace
from scripts.replay.__main__ import main
from scripts.replay.naive import Fifo, Twin
from scripts.replay.scenario import scenario_of
from scripts.replay.simulation import Simulation
from tests.harness.sets import in_ci, long

HEADER = "submit_s,job,user,priority,class,cpu,memory,distinct,outcome,duration_s,count\n"


def row(submit_s, job, user, priority, cpu, memory, duration_s, count):
    return f"{submit_s},{job},{user},{priority},0,{cpu},{memory},0,finished,{duration_s},{count}\n"


def generated(seed, jobs, span_s, longest_s):
    rng, sizes = random.Random(seed), (0, 0.03125, 0.0625, 0.0625, 0.125, 0.25)
    rows = []
    for job, submit_s in enumerate(sorted(rng.randrange(span_s) for _ in range(jobs))):
        same = (
            submit_s,
            job,
            rng.randrange(6),
            rng.choice((0, 0, 2, 9)),
            rng.choice(sizes[2:]),
            rng.choice(sizes),
        )
        rows += [row(*same, rng.randrange(longest_s), rng.randint(1, 4)) for _ in range(2)]
    return HEADER + "".join(rows)


@pytest.fixture
def path(tmp_path):
    return tmp_path / "trace.csv"


def replayed(path, capsys, text, *options):
    path.write_bytes(gzip.compress(text.encode()))
    return main([str(path), "--sample", "1", *options]), capsys.readouterr().out


@pytest.mark.slow
@pytest.mark.parametrize("jobs", [18, long(30)])
def test_a_generated_trace_keeps_every_promise(jobs, path, capsys):
    picture = path.with_suffix(".svg")
    code, out = replayed(
        path, capsys, generated(1, jobs, 20 * jobs, 900), "--load", "2", "--plot", str(picture)
    )
    assert code == 0 and out.count("\nok ") == 6, out
    assert "| preemptions" in out and "Holds after preempting: 0," not in out
    assert "CC BY 4.0" in out and "CC BY 4.0" in picture.read_text()
    assert len(ElementTree.parse(picture).findall("{*}polygon")) == 3 * 7


RELAYED = (
    HEADER
    + row(0, 1, 1, 0, 0.25, 0.25, 4, 400)
    + row(2, 2, 2, 9, 0.25, 0.25, 4, 200)
    + row(3, 3, 3, 0, 0.25, 0.25, 4, 150)
)


@pytest.mark.slow
def test_short_tasks_run_in_relays_within_every_limit(path, capsys):
    _, out = replayed(path, capsys, RELAYED, "--short", "0.97", "--load", "20")
    assert all(
        re.search(rf"[1-9]\d* {what}", out) for what in ("started", "handed back", "given the claim")
    ), out
    assert "BROKEN" not in out, out


def test_a_claim_that_is_not_passed_to_a_long_follower_is_caught(path, capsys, monkeypatch):
    def release_early(_holder, follower, _now):
        key = keys.task(follower.cluster, follower.instance, follower.id)
        return Offer((Put(key, follower.task.with_claim_of("").pack()),))

    monkeypatch.setattr(relays, "passing_claim", release_early)
    code, out = replayed(path, capsys, RELAYED, "--short", "0.97", "--load", "20")
    assert code == 1 and re.search("oversubscribed|over its maximum", out), out


def starts(path, seed, policy):
    """One machine, no preemption, and too little time for a hold: only the order decides."""
    path.write_text(generated(seed, 16, 6, 4))
    simulation = Simulation(replace(scenario_of(trace.read(path), 1), machines=1))
    simulation.run(policy(simulation, seed))
    assert simulation.now < holds.HOLD_AFTER_S
    turns = [(it.started_s, it.array.name, it.index) for it in simulation.attempts]
    return sorted(turns)  # within one instant, offers are by job


def in_order(simulation, seed):
    return real.Real(simulation, seed, preemptible=False)


@pytest.mark.slow
@pytest.mark.parametrize("seed", in_ci(2, range(12)))
def test_the_scheduler_and_its_twin_give_the_same_turns(path, seed):
    assert starts(path, seed, in_order) == starts(path, seed, Twin) != starts(path, seed, Fifo)


@pytest.mark.slow
@pytest.mark.parametrize("field", sharing.Rank._fields)
def test_the_twin_shows_a_rule_that_the_order_has_lost(path, monkeypatch, field):
    rank = sharing.Standing.rank
    monkeypatch.setattr(sharing.Standing, "rank", lambda *it: rank(*it)._replace(**{field: 0}))
    assert any(starts(path, seed, in_order) != starts(path, seed, Twin) for seed in range(12))


STREAM = HEADER + "".join(row(10 * job, job, 1, 0, 0.25, 0, 40, 1) for job in range(80))
"""It keeps one machine full, and never frees more than a quarter at once."""
URGENT = HEADER + row(0, 1, 1, 0, 1, 0, 900, 1) + row(1, 2, 1, 9, 1, 0, 10, 1)
CASES = {
    "is overtaken": (STREAM + row(35, 99, 2, 0, 1, 0, 10, 1), holds.Holds, "may_wait"),
    "outranks enough": (URGENT, holds.Holds, "may_preempt"),
}


@pytest.mark.slow
@pytest.mark.parametrize("promise", CASES)
def test_starvation_breaks_a_promise(path, capsys, monkeypatch, promise):
    text, owner, method = CASES[promise]

    def verdict():
        _, out = replayed(path, capsys, text, "--load", "100")
        return next(line for line in out.splitlines() if promise in line).split()[0]

    assert verdict() == "ok"
    monkeypatch.setattr(owner, method, lambda *_: False)
    assert verdict() == "BROKEN"


def test_idle_room_breaks_a_promise(path, capsys):
    code, out = replayed(path, capsys, HEADER + row(0, 1, 1, 0, 0.6, 0, 10, 5), "--load", "100")
    assert code == 1 and "BROKEN  More than 90%" in out and "while work waits (60.0%)" in out


def test_a_maximum_that_the_journal_does_not_know_is_seen_exceeded(path, capsys, monkeypatch):
    share = real.Share
    monkeypatch.setattr(real, "Share", lambda **fields: share(**{**fields, "maximum": {}}))
    code, out = replayed(path, capsys, generated(1, 20, 10, 50), "--load", "0.5")
    assert code == 1 and "over its maximum" in out


def test_work_that_never_starts_is_seen(path, capsys, monkeypatch):
    monkeypatch.setattr(turns.TurnOrder, "__iter__", lambda _: iter(()))
    code, out = replayed(path, capsys, STREAM)
    assert code == 1 and "job 0 waits although the cluster is empty" in out


def test_a_sample_has_whole_jobs_and_follows_its_seed(path):
    path.write_text(HEADER + "".join(row(at, job, 1, 0, 0.5, 0, 1, 1) for at in (0, 1) for job in range(50)))
    arrays = trace.read(path)
    first, again, other = (trace.sample(arrays, 0.2, seed) for seed in (1, 1, 2))
    assert first == again != other and len(first) == 2 * len({it.job for it in first}) == 20


def test_a_file_as_a_spreadsheet_saves_it_reads_the_same(path):
    path.write_bytes(
        ("\ufeff" + HEADER.upper() + row(3, 1, 2, 9, 0.5, 0, 7, 2) + "\n").replace("\n", "\r\n").encode()
    )
    [array] = trace.read(path)
    assert (array.submit_s, array.team, array.size, array.durations_s) == (3, "user2", (50_000, 1), (7, 7))


@pytest.mark.parametrize(
    ("content", "error"),
    [
        (None, ": No such file or directory"),
        ("", ", line 1: expected one column each named submit_s, job"),
        (HEADER.replace("cpu", "cores"), ", line 1: expected one column each named cpu\n"),
        (HEADER, ": it has no tasks"),
        (HEADER + "1,2\n", ", line 2: expected 11 fields, got 2"),
        (HEADER + row(0, 1, 1, 0, "nan", 0, 1, 1), ", line 2: cpu: expected a number from 0 to 1, got 'nan'"),
        (HEADER + row(0, 1, 1, 12, 0, 0, 1, 1), ", line 2: priority: expected a whole number from 0 to 11"),
        (HEADER + row(0, 1, 1, 0, 0, 0, 1, 60_000) * 2, ", line 3: a job submits at most 100,000"),
        (b"\xff\xfe\x00", ": expected CSV in UTF-8"),
        (gzip.compress(STREAM.encode(), mtime=0)[:-20], ": Compressed file ended"),
    ],
    ids=range(10),
)
def test_a_bad_trace_gets_a_clear_error(path, capsys, content, error):
    if content is not None:
        path.write_bytes(content if isinstance(content, bytes) else content.encode())
    assert main([str(path)]) == 2
    assert capsys.readouterr().err.startswith(f"replay: {path}{error}")


def test_a_damaged_trace_is_read_or_refused(path):
    rng, clean, refused = random.Random(1), generated(1, 3, 10, 10).encode(), 0
    for _ in range(400):
        data = bytearray(rng.choice((clean, gzip.compress(clean, mtime=0))))
        data[rng.randrange(len(data))] = rng.choice(b'\0\xff\n\r",-.e9')
        path.write_bytes(data)
        try:
            scenario_of(trace.read(path), 1)
        except trace.TraceInvalid:
            refused += 1
    assert 100 < refused < 400
