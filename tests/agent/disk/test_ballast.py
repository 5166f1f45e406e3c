"""The room that a server's agent holds for the journal: its rules, and on a real file system."""

import os
import shutil
from contextlib import suppress
from functools import partial
from itertools import count
from unittest.mock import Mock

import pytest
import trio

from agent.decide import ballast
from agent.decide.disk import BYTES, INODES, MIB, Gauge, lines_of
from agent.decide.reserve import ReserveFor
from agent.disk.ballast import room
from agent.features.disk import Disk
from agent.features.disk_ballast import DiskBallast
from agent.features.disk_fillers import Watch
from agent.features.disk_searches import SEARCH_S
from journal.storage.ballast import Ballast
from journal.sync import connect
from synod.local.cluster import LocalCluster
from tests.agent.disk.test_disk_feature import Machine
from tests.agent.disk.test_new_files import mounting
from tests.support.small_disk import is_taken, small_ext4
from tests.support.waiting import DEADLINE_S, eventually, until

GIB = 1024 * MIB
CAPACITY = 40 * GIB
LINES = lines_of(BYTES, CAPACITY)
BOTH = 2 * LINES.needed


def gauge_at(free):
    (gauge := Gauge(BYTES)).observe(0, free, CAPACITY)
    return gauge


@pytest.mark.parametrize(
    ("free", "held", "for_root", "wanted"),
    [
        (30 * GIB, 0, 0, BOTH),
        (30 * GIB, 0, 2 * GIB, BOTH + 2 * GIB),
        (30 * GIB, 0, 3 * GIB, BOTH),
        (7 * GIB, 0, 2 * GIB, BOTH),
        (3 * GIB, BOTH + 2 * GIB, 2 * GIB, BOTH + 2 * GIB),
        (30 * GIB, BOTH + 2 * GIB, 0, BOTH),
        (LINES.low + LINES.needed + 100 * MIB, 0, 0, 100 * MIB),
        (LINES.low + LINES.needed, 0, 0, 0),
        (LINES.short, BOTH, 0, BOTH),
    ],
)
def test_how_much_is_held(free, held, for_root, wanted):
    assert ballast.while_calm(gauge_at(free), held, capacity=CAPACITY, for_root=for_root) == wanted


def test_one_ration_is_given_at_a_time_and_never_makes_a_machine_ready():
    gauge, ration = gauge_at(0), LINES.needed
    assert ballast.after_giving(gauge, BOTH, had=BOTH, free=100) == ration + 100
    assert ballast.after_giving(gauge, ration, had=BOTH, free=0) == ration
    assert ballast.after_giving(gauge, ration, had=ration, free=0) == 0
    assert ballast.after_giving(gauge, ration, had=ration, free=ration * 5 // 6 + 1) == ration
    assert ration < LINES.short


@pytest.mark.parametrize(
    ("held", "is_settled", "wait_s"), [(BOTH, True, 1), (BOTH, False, 3), (LINES.needed, False, SEARCH_S + 5)]
)
def test_a_ration_waits_for_tasks_to_die_but_not_for_ever(held, is_settled, wait_s):
    is_due = partial(ballast.is_due, gauge_at(0), held=held, is_settled=is_settled)
    assert is_due(wait_s) and not is_due(wait_s - 0.1)


def test_what_was_given_is_taken_back_before_there_is_room_for_tasks():
    def taken(free):
        (gauge := Gauge(BYTES, owed=BOTH)).observe(0, free, CAPACITY)
        assert gauge.is_short
        return ballast.to_take_back(gauge)

    assert (taken(LINES.critical), taken(30 * GIB)) == (0, BOTH)
    assert LINES.critical < LINES.recovered - taken(LINES.recovered) < LINES.short


def owed_after_restart(machine):
    return [gauge.owed for *_, gauge in Disk(machine.disk.context, "", "")._watches if gauge.owed]


def take_all(directory, resource):
    with suppress(OSError):
        for number in count():
            with (directory / str(number)).open("wb") as file:
                if resource is BYTES:
                    os.posix_fallocate(file.fileno(), 0, 8 * GIB)


@pytest.fixture
def machine(tmp_path, monkeypatch):
    monkeypatch.setattr(ballast, "PATIENCE_S", 0.2)
    for patience in ("FIRST_PATIENCE_S_MAX", "LAST_PATIENCE_S_MAX"):
        monkeypatch.setattr(ballast, patience, DEADLINE_S)
    statvfs = os.statvfs
    with small_ext4(tmp_path / "disk", 4000, 8000, root_percent=5):
        machine = Machine(tmp_path / "disk/agent", monkeypatch)
        monkeypatch.setattr(os, "statvfs", statvfs)
        (tmp_path / "disk/data").mkdir()
        yield machine


@pytest.fixture
def journal(machine):
    """A node on the same disk."""
    cluster = LocalCluster.create(machine.folder.with_name("cluster"), nodes=1)
    try:
        cluster.start()
        cluster.wait_ready(120)
        with connect(cluster.endpoints, **cluster.terms) as journal:
            yield journal
    finally:
        cluster.stop()


@pytest.mark.system
@pytest.mark.parametrize("resource", [BYTES, INODES], ids=["bytes", "inodes"])
async def test_the_journal_gets_room_after_root_has_taken_all_in_a_volume(
    machine, journal, monkeypatch, resource
):
    def held():
        return Ballast(machine.folder / "ballast").size, len([*machine.folder.glob("ballast/[0-9]*")])

    data = machine.folder.with_name("data")
    async with machine.running(ReserveFor.SERVER), trio.open_nursery() as nursery:
        (gauge,) = (each for *_, each in machine.disk._watches if each.resource is resource)
        machine.start(mounting(data, "hog"))
        nursery.start_soon(machine.disk.run)
        await eventually(lambda: held()[1] == 2 * ballast.ration(machine.disk._watches[1].gauge))
        whole, held_when_ready = held(), []
        assert {path.name for path in machine.folder.glob("ballast/owed-*")} == {"owed-bytes", "owed-inodes"}
        take_all(data, resource)
        assert room(data, gauge)[0] == 0
        if resource is BYTES:  # the agent stands still meanwhile
            (log,) = data.parent.glob("cluster/**/node-1.log")
            until(lambda: "disk.full" in log.read_text())
        await eventually(lambda: not ballast.is_starved(gauge, room(data, gauge)[0]))
        assert "new files were filling it" in machine.evicted["hog"] and gauge.is_short
        await trio.to_thread.run_sync(until, lambda: is_taken(journal, b"probe"))
        await eventually(lambda: gauge.owed and owed_after_restart(machine) == [gauge.owed])
        machine.agent.presence.set_disk_short.side_effect = lambda _is_short: held_when_ready.append(held())
        monkeypatch.setattr("agent.features.disk_ballast.RESIZE_S", 600)
        shutil.rmtree(data)
        assert await eventually(lambda: held_when_ready) == [whole]
        assert not owed_after_restart(machine)
        nursery.cancel_scope.cancel()


@pytest.mark.system
async def test_a_worker_holds_nothing_even_if_it_was_a_server(machine):
    async with machine.running(ReserveFor.WORKER):
        (machine.folder / "ballast").mkdir()
        await Disk.open(machine.disk.context)
        await machine.disk._ballast.tend(is_settled=True, is_killing=False)
    assert not (machine.folder / "ballast").exists()


@pytest.mark.parametrize(
    ("is_stopped_since", "is_killing", "is_given"),
    [(True, False, True), (True, True, False), (False, False, False)],
)
async def test_a_ration_waits_for_the_culprits_death_and_not_for_large_volumes(
    tmp_path, monkeypatch, autojump_clock, is_stopped_since, is_killing, is_given
):
    monkeypatch.setattr("agent.disk.ballast.held", lambda *_: 1)
    monkeypatch.setattr("agent.disk.ballast.give", give := Mock(return_value=0))
    (gauge := Gauge(BYTES)).observe(trio.current_time(), 0, 100 * GIB)
    gauge.note_stopped([("", "earlier", "")], GIB)
    giver = DiskBallast(Mock(), [Watch(str(tmp_path), 1, gauge)], Mock())
    await giver.tend(is_settled=False, is_killing=False)
    await trio.sleep(ballast.PATIENCE_S)
    gauge.observe(trio.current_time(), 0, 100 * GIB)
    if is_stopped_since:
        gauge.note_stopped([("", "hog", "")], GIB)
    await giver.tend(is_settled=False, is_killing=is_killing)
    assert give.called == is_given
