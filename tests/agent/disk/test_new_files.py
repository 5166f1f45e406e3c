"""Tasks whose files are never seen open: the rules, and searches of real directories."""

import itertools
import os
from collections import Counter
from dataclasses import replace

import pytest
import trio

from agent.decide.disk import BYTES, INODES, MIB, Gauge, Use
from agent.decide.new_files import Loss, NewFiles, Suspects
from agent.decide.reserve import ReserveFor
from agent.disk import leavings
from agent.process import accounts
from cluster.records import HostVolume, MountPoint, Volume
from tests.agent.disk.test_disk_feature import CAPACITY, LINES, machine, working_in
from tests.agent.disk.test_disk_meter import holding, put, start_time
from tests.support.agent.processes import local_task
from tests.support.waiting import DEADLINE_S, eventually

__all__ = ["machine"]

HOG, OTHER = ("", "hog", ""), ("", "other", "")
LOST = 4 * MIB
OWN, NEARBY, NONE = NewFiles(LOST, LOST), NewFiles(0, LOST), NewFiles(0, 0)
NEWER = NEARBY._replace(started_at=1)


def culprits(free, *searches, loss=Loss(LOST, LOST, 1), has_ballast=False):  # noqa: B008
    (gauge := Gauge(BYTES)).observe(0, free, CAPACITY)
    suspects = Suspects(gauge, has_ballast)
    return [[*suspects.culprits(files, loss)] for files in searches][-1]


@pytest.mark.parametrize(
    ("free", "searches", "stopped"),
    [
        (LINES.kept - 1, [{HOG: OWN}] * 2, [HOG]),
        (LINES.kept, [{HOG: OWN}] * 2, []),
        (LINES.needed, [{HOG: OWN}], []),
        (LINES.needed - 1, [{HOG: OWN}], [HOG]),
        (LINES.needed, [{HOG: OWN}, {HOG: NONE}, {HOG: OWN}], []),
        (0, [{HOG: OWN._replace(is_running=False)}], []),
        (0, [{HOG: NewFiles(LOST // 3, LOST // 3)}] * 2, []),
        (0, [{HOG: NewFiles(3 * LOST, 3 * LOST)}] * 2, []),
        (0, [{HOG: NewFiles(LOST // 3, 0), OTHER: NewFiles(LOST // 3, 0)}], [HOG, OTHER]),
        (0, [{HOG: NEARBY}], []),
        (LINES.critical, [{HOG: NEARBY}] * 2, []),
        (LINES.critical - 1, [{HOG: NEWER, OTHER: NEARBY}] * 2, [HOG]),
        (LINES.needed, [{HOG: NEWER, OTHER: NEARBY}] * 2 + [{OTHER: NEARBY}], []),
        (LINES.needed - 1, [{HOG: NEARBY, OTHER: NEWER}] * 2, [HOG, OTHER]),
        (0, [{HOG: NEARBY._replace(is_running=False), OTHER: NEWER}] * 2, []),
        (0, [{HOG: OWN, OTHER: NEWER}] * 2, [HOG]),
    ],
)
def test_how_much_evidence_a_stop_takes(free, searches, stopped):
    assert culprits(free, *searches) == stopped


@pytest.mark.parametrize(("free", "stopped"), [(LINES.critical, []), (LINES.critical - 1, [HOG])])
def test_a_slow_task_is_stopped_late(free, stopped):
    assert culprits(free, {HOG: OWN}, {HOG: OWN}, loss=Loss(LOST, LOST, 600)) == stopped


def test_no_ration_is_spent_on_finding_out_who_it_is():
    assert culprits(0, {HOG: NEARBY, OTHER: NEWER}, has_ballast=True) == [HOG, OTHER]


def mounting(path, task):
    local = local_task("true", task=task, mount_points=(MountPoint(source_volume="v", container_path="/v"),))
    volumes = (Volume(name="v", host=HostVolume(source_path=str(path))),)
    definition = replace(local.definition, volumes=volumes)
    return replace(local, definition=definition, task=replace(local.task, group=task))


async def lose(machine, mib):
    machine.free -= mib * MIB
    machine.disk._look()
    await eventually(lambda: machine.disk._searches.tend() or not machine.disk._searches.is_under_way)


@pytest.fixture(autouse=True)
def exact_clock(monkeypatch):
    monkeypatch.setattr("agent.features.disk_searches.CLOCK_TICK_S", 0)


async def fill(machine, directory, sizes_mib, name="{}"):
    for number, mib in enumerate(sizes_mib):
        start_time(machine.folder)
        put(directory / name.format(number), mib)
        start_time(machine.folder)
        await lose(machine, mib)


async def test_a_service_that_fills_a_host_volume_is_stopped_while_the_machine_is_ready(machine, tmp_path):
    hog, machine.free = mounting(tmp_path / "data", "hog"), LINES.kept + 2 * MIB
    async with machine.running():
        machine.start(hog), machine.start(mounting(tmp_path / "other", "other"))
        await fill(machine, tmp_path / "data", [2, 2])
    assert list(machine.evicted) == ["hog"] and f"such as {tmp_path}/data/1" in machine.evicted["hog"]
    machine.agent.presence.set_trouble.assert_not_called()
    machine.disk.before_write(retry := replace(hog, id="retry"))
    assert machine.disk.needs_preparing(retry)


async def test_an_old_file_that_grows_counts(machine, tmp_path):
    put(tmp_path / "data/big", 1)
    machine.free = LINES.kept + 2 * MIB
    async with machine.running():
        machine.start(mounting(tmp_path / "data", "hog"))
        await fill(machine, tmp_path / "data", [2, 2], "big")
        assert not machine.evicted
        await fill(machine, tmp_path / "data", [2], "big")
    assert list(machine.evicted) == ["hog"]


@pytest.mark.parametrize("place", [mounting, working_in])
async def test_of_those_that_share_a_place_the_newest_is_stopped_late_and_gets_no_other_machine(
    machine, tmp_path, place
):
    hog, machine.free = place(tmp_path / "data", "hog"), LINES.short
    async with machine.running():
        machine.start(place(tmp_path / "data", "other")), machine.start(hog)
        await fill(machine, tmp_path / "data", [3, 3])
        assert not machine.evicted
        await fill(machine, tmp_path / "data", [3], "last")
        assert list(machine.evicted) == ["hog"]
        assert await machine.end(hog, 137, stopped_reason=machine.evicted["hog"])


@pytest.mark.parametrize("is_its_own", [False, True])
async def test_a_confined_process_answers_for_its_users_files_alone(
    machine, tmp_path, monkeypatch, is_its_own
):
    users = {os.getuid() + (not is_its_own): "hog", os.getuid() + 2: "other"}
    monkeypatch.setattr(accounts, "recorded", lambda _folder: users)
    machine.agent.confinement, machine.free = object(), LINES.needed
    async with machine.running():
        (
            machine.start(working_in(tmp_path / "data", "hog")),
            machine.start(working_in(tmp_path / "data", "other")),
        )
        await fill(machine, tmp_path / "data", [2])
    assert list(machine.evicted) == ["hog"] * is_its_own


async def test_nobody_is_stopped_for_files_that_are_older_elsewhere_or_open(machine, tmp_path):
    machine.free = LINES.needed
    async with machine.running():
        machine.start(mounting(tmp_path / "data", "idle"))
        put(tmp_path / "data/earlier", 2)
        start_time(machine.folder)
        machine.free += 2 * MIB
        await lose(machine, 0)
        await fill(machine, tmp_path / "elsewhere", [2, 2])
        start_time(machine.folder)
        with holding(put(tmp_path / "data/download", 2)):
            await lose(machine, 2)
    assert not machine.evicted


async def test_a_service_that_replaces_its_file_does_not_explain_anothers_loss(machine, tmp_path):
    machine.free = LINES.needed + 2 * MIB
    async with machine.running():
        machine.start(mounting(tmp_path / "data", "redis"))
        for _ in range(3):
            start_time(machine.folder)
            put(tmp_path / "data/next", 2).rename(tmp_path / "data/dump")
            await lose(machine, 2)
    assert not machine.evicted


async def test_a_service_does_not_answer_for_a_directory_that_its_command_names(machine, tmp_path):
    server, machine.free = working_in("", "web", f"serve {tmp_path}/www"), LINES.needed
    async with machine.running():
        machine.start(replace(server, task=replace(server.task, group="service:web")))
        await fill(machine, tmp_path / "www", [2, 2, 2])
    assert not machine.evicted


async def test_a_search_stops_nobody_while_a_round_may_be_measuring(machine, tmp_path):
    machine.free = LINES.needed
    async with machine.running():
        machine.start(mounting(tmp_path / "data", "hog"))
        put(tmp_path / "data/big", 2)
        machine.free -= 2 * MIB
        machine.disk._look()
        machine.disk._searches.tend()
    assert not machine.evicted
    machine.disk._searches.tend()
    assert list(machine.evicted) == ["hog"]


async def test_a_search_that_has_explained_the_loss_leaves_large_volumes_alone(
    machine, tmp_path, monkeypatch
):
    def files_at(top, *rest):
        return itertools.repeat((top, tmp_path.stat())) if top.endswith("endless") else real(top, *rest)

    real, machine.free = leavings._files_at, LINES.needed
    monkeypatch.setattr(leavings, "_files_at", files_at)
    monkeypatch.setattr("agent.features.disk_searches.SEARCH_S", 2 * DEADLINE_S)
    monkeypatch.setattr(leavings, "LOOK_S", 0.05)
    async with machine.running():
        (
            machine.start(mounting(tmp_path / "endless", "database")),
            machine.start(mounting(tmp_path / "data", "hog")),
        )
        await fill(machine, tmp_path / "data", [2])
    assert list(machine.evicted) == ["hog"]


@pytest.mark.parametrize("hog_turns", [2, 15])
@pytest.mark.parametrize("replaced_mib", [3, 6])
async def test_a_search_does_not_end_early_for_a_database_that_replaces_its_files(
    machine, tmp_path, monkeypatch, replaced_mib, hog_turns
):
    def files_at(top, *rest):
        old_files = itertools.repeat((str(old), old.stat()))
        if top.endswith("db"):
            return itertools.chain(real(top, *rest), itertools.islice(old_files, 10 * leavings.FILES_A_TURN))
        return itertools.chain(
            itertools.islice(old_files, hog_turns * leavings.FILES_A_TURN), real(top, *rest)
        )

    real, old, machine.free = leavings._files_at, put(tmp_path / "old", 0), LINES.kept + 2 * MIB
    monkeypatch.setattr(leavings, "_files_at", files_at)
    monkeypatch.setattr(leavings, "LOOK_S", 0)
    put(tmp_path / "db/0", replaced_mib)
    async with machine.running():
        (
            machine.start(mounting(tmp_path / "db", "database")),
            machine.start(mounting(tmp_path / "data", "hog")),
        )
        for number in range(3):
            start_time(machine.folder)
            put(tmp_path / f"db/{number + 1}", replaced_mib)
            (tmp_path / f"db/{number}").unlink()
            put(tmp_path / f"data/{number}", 2)
            start_time(machine.folder)
            await lose(machine, 2)
    assert list(machine.evicted) == ["hog"]


async def test_a_long_search_gives_way_when_the_journal_runs_short(machine, tmp_path, monkeypatch):
    def files_at(top, *rest):
        yield from itertools.repeat((top, tmp_path.stat())) if top.endswith("endless") else real(top, *rest)
        walked.append(top)

    real, walked, machine.free = leavings._files_at, [], LINES.kept
    monkeypatch.setattr(leavings, "_files_at", files_at)
    monkeypatch.setattr("agent.features.disk_searches.SEARCH_S", 2 * DEADLINE_S)
    monkeypatch.setattr(leavings, "LOOK_S", 0.05)
    async with machine.running():
        machine.start(mounting(tmp_path / "endless", "database"))
        machine.start(mounting(tmp_path / "data", "hog"))
        machine.free -= 2 * MIB
        machine.disk._look(), machine.disk._searches.tend()
        await eventually(lambda: walked)
        await fill(machine, tmp_path / "data", [machine.free // MIB])
    assert list(machine.evicted) == ["hog"]


async def test_a_round_says_when_it_has_measured_a_volume(machine, tmp_path):
    machine.free, before = LINES.kept, trio.current_time()
    async with machine.running():
        machine.start(mounting(tmp_path / "data", "hog"))
        await machine.round(pid=os.getpid())
    assert before <= machine.disk._last_uses[0]["hog"].measured_at <= trio.current_time()


@pytest.mark.parametrize("is_measured_first", [False, True])
@pytest.mark.parametrize(("grown", "stopped"), [(0, []), (5_000, ["database"])])
def test_a_database_does_not_answer_for_what_a_stopped_job_has_left_in_its_volume(
    is_measured_first, grown, stopped
):
    def victims(now, free, kept, measured_at):
        gauge.observe(now, free, 500_000)
        return gauge.victims({"database": Use(kept=kept, measured_at=measured_at)}, is_freeing=False)

    gauge = Gauge(INODES)
    victims(0, 490_000, 0, 0)
    gauge.observe(10, 20_000, 500_000)
    gauge.note_stopped([HOG], 0)
    assert not victims(11, 20_000, 0, 0)
    if is_measured_first:
        assert not victims(15, 20_000, 470_000, 11)
    assert not victims(40, 15_000, 470_000, 35)  # another program's
    assert victims(41, 15_000 - 2 * grown, 470_000 + 2 * grown, 40.5) == stopped


def test_a_stop_leaves_nothing_to_be_explained():
    gauge = Gauge(INODES)
    for now, free, kept in ((0, 42_000, 0), (1, 1_000, 41_000)):
        gauge.observe(now, free, 500_000)
        if kept:
            gauge.note_stopped([HOG], 0)
        assert not gauge.victims({"task": Use(kept=kept)}, is_freeing=False)


@pytest.mark.parametrize(("grown", "stopped"), [(100_000, []), (350_000, ["task"])])
def test_a_slowly_measured_volume_answers_for_its_share_of_all_that_was_lost_meanwhile(grown, stopped):
    gauge = Gauge(INODES)
    for now, free, kept in ((0, 490_000, 0), (60, 42_000, 0), (61, 40_000, grown)):
        gauge.observe(now, free, 500_000)
        victims = gauge.victims({"task": Use(kept=kept, measured_at=55 if kept else 0)}, is_freeing=False)
    assert victims == stopped


async def test_the_warning_names_the_largest_file_that_is_still_there(machine, tmp_path):
    machine.free = LINES.critical
    async with machine.running():
        for task, mib in (("large", 30), ("small", 20)):
            machine.start(local := working_in(tmp_path / task, task))
            put(tmp_path / task / "file", mib)
            assert await machine.end(local, 1)
    for task in ("large", "small"):
        machine.disk._look()
        assert machine.agent.presence.set_warning.call_args.args[0].endswith(f"{task}/file")
        (tmp_path / task / "file").unlink()


async def test_a_ration_that_comes_during_the_search_spares_nobody(machine, tmp_path):
    machine.free = 8 * MIB
    async with machine.running():
        machine.start(mounting(tmp_path / "data", "hog"))
        put(tmp_path / "data/big", 8)
        machine.free = 0
        machine.disk._look(), machine.disk._searches.tend()
        machine.free = LINES.needed
        machine.disk._searches.note_given(machine.disk._watches[0], LINES.needed)
        await lose(machine, 0)
    assert list(machine.evicted) == ["hog"]


def test_nor_does_it_spare_those_that_share_a_place():
    loss = Loss(LOST, LOST, 1, given=LINES.needed)
    assert culprits(LINES.needed, {HOG: NEARBY}, loss=loss, has_ballast=True) == [HOG]


async def test_a_file_that_a_search_had_not_reached_when_it_gave_way_counts_for_the_next(
    machine, tmp_path, monkeypatch
):
    def files_at(top, *rest):
        walks.append(top)
        return real(top, *rest) if len(walks) > 1 else itertools.repeat((top, old))

    real, walks, old, machine.free = leavings._files_at, [], machine.folder.stat(), LINES.needed + 4 * MIB
    monkeypatch.setattr(leavings, "_files_at", files_at)
    monkeypatch.setattr("agent.features.disk_searches.SEARCH_S", 2 * DEADLINE_S)
    async with machine.running():
        machine.start(mounting(tmp_path / "data", "hog"))
        put(tmp_path / "data/big", 2)
        start_time(machine.folder)
        machine.free -= 2 * MIB
        machine.disk._look(), machine.disk._searches.tend()
        await eventually(lambda: walks)
        await fill(machine, tmp_path / "data", [4], "big")
    assert list(machine.evicted) == ["hog"]


@pytest.mark.parametrize("first_place", ["db", "elsewhere"])
async def test_the_harmless_loss_of_a_search_that_gave_way_neither_blames_nor_hides(
    machine, tmp_path, monkeypatch, first_place
):
    def files_at(top, *rest):
        if top.endswith("/db") and not walks:
            walks.append(top)
            return itertools.repeat((top, old))
        return real(top, *rest)

    real, walks, old, machine.free = leavings._files_at, [], machine.folder.stat(), LINES.needed + 12 * MIB
    monkeypatch.setattr(leavings, "_files_at", files_at)
    monkeypatch.setattr("agent.features.disk_searches.SEARCH_S", 2 * DEADLINE_S)
    (tmp_path / "db").mkdir()
    async with machine.running():
        machine.start(mounting(tmp_path / "db", "db")), machine.start(mounting(tmp_path / "data", "hog"))
        start_time(machine.folder)
        put(tmp_path / first_place / "once", 9)
        start_time(machine.folder)
        machine.free -= 9 * MIB
        machine.disk._look(), machine.disk._searches.tend()
        await eventually(lambda: walks)
        (tmp_path / first_place / "once").touch()
        await fill(machine, tmp_path / "data", [4], "big")
    assert list(machine.evicted) == ["hog"]


def test_an_open_file_answers_for_all_its_growth_however_old_its_volumes_measurement():
    gauge, victims = Gauge(BYTES), []
    gauge.observe(0, CAPACITY, CAPACITY)
    for now, grown in enumerate(range(0, 8 * MIB, 2 * MIB), 10):
        gauge.observe(now, LINES.kept - grown, CAPACITY)
        victims += gauge.victims({"hog": Use(kept=grown, appended=grown, measured_at=0)}, is_freeing=False)
    assert victims[:1] == ["hog"]


def test_an_open_file_that_has_replaced_another_is_no_growth():
    gauge = Gauge(BYTES)
    for now, lost in enumerate((0, 4 * MIB)):
        gauge.observe(now * 10, LINES.kept - lost, CAPACITY)
        victims = gauge.victims({"db": Use(appended=5 * lost), "hog": Use(kept=lost)}, is_freeing=False)
    assert victims == ["hog"]


async def test_a_task_that_takes_a_ration_before_it_is_seen_is_found(machine, tmp_path):
    machine.free = 0
    async with machine.running():
        machine.start(mounting(tmp_path / "data", "hog"))
        machine.disk._searches.note_given(machine.disk._watches[0], 2 * MIB)
        put(tmp_path / "data/big", 2)
        await lose(machine, 0)
    assert list(machine.evicted) == ["hog"]


@pytest.mark.parametrize("is_mounted", [False, True])
async def test_who_names_or_mounts_a_temporary_directory_answers_for_it(machine, tmp_path, is_mounted):
    temporary, machine.free = tmp_path / "tmp", LINES.needed
    (temporary / "project").mkdir(parents=True)
    naming = working_in(tmp_path / "elsewhere", "hog", f"fallocate -l 2M {temporary}/part$i")
    async with machine.running(ReserveFor.SERVER):
        machine.start(mounting(temporary, "hog") if is_mounted else naming)
        machine.start(working_in(temporary / "project", "idle"))
        await fill(machine, temporary, [2])
    assert list(machine.evicted) == ["hog"]


@pytest.mark.parametrize(("lost_mib", "stopped"), [(LINES.needed // MIB // 2, ["hog"]), (2, [])])
async def test_when_much_goes_at_once_a_large_volume_is_not_walked_to_its_end(
    machine, tmp_path, monkeypatch, lost_mib, stopped
):
    monkeypatch.setattr(leavings, "_files_at", lambda top, *_: itertools.repeat((top, tmp_path.stat())))
    monkeypatch.setattr(leavings, "LOOK_S", 0)
    monkeypatch.setattr(leavings, "SKIM_S", DEADLINE_S)
    monkeypatch.setattr("agent.features.disk_searches.SEARCH_S", 2 * DEADLINE_S if stopped else 0.2)
    put(tmp_path / "data/unchanged/leaf/old", 0)
    put(tmp_path / "db/old", 0)
    machine.free = LINES.needed
    async with machine.running():
        machine.start(mounting(tmp_path / "db", "database"))
        machine.start(mounting(tmp_path / "data", "hog"))
        put(tmp_path / "db/small", 1)
        await fill(machine, tmp_path / "data/unchanged/leaf", [lost_mib])
    assert list(machine.evicted) == stopped


@pytest.mark.parametrize("has_data", [False, True])
def test_a_hurried_search_does_not_take_a_databases_turnover_for_growth(tmp_path, monkeypatch, has_data):
    monkeypatch.setattr(leavings, "LOOK_S", 0)
    monkeypatch.setattr(leavings, "SKIM_S", DEADLINE_S)
    top, device = str(tmp_path), tmp_path.stat().st_dev
    began = start_time(tmp_path)
    with (tmp_path / "new").open("wb") as file:
        file.write(bytes(2 * MIB)) if has_data else os.posix_fallocate(file.fileno(), 0, 2 * MIB)
    earlier = leavings.Earlier(totals={top: Counter({(device, BYTES): 4 * MIB})})
    enough, searches = Counter({(device, BYTES): MIB}), {"db": leavings.Search(began, [top])}
    left = leavings.find(
        searches, [top], (), [device], seconds=DEADLINE_S, earlier=earlier, enough=enough, is_urgent=True
    )
    assert bool(left["db"].amounts[device, BYTES]) is not has_data


@pytest.mark.parametrize(
    ("command", "answers"),
    [
        ("touch {}/part", True),
        ("cd {}/gone || true", False),
        ("touch ~{}/f ${{HOME}}{}/f", False),
        ("", False),
    ],
)
def test_only_a_file_that_a_command_names_makes_it_answer_for_the_temporary_directory(
    tmp_path, monkeypatch, command, answers
):
    monkeypatch.setattr("agent.disk.created.TEMPORARY", (str(tmp_path),))
    local = working_in("/nowhere/else", "t", command.format(tmp_path, tmp_path))
    volumes = {f"{tmp_path}/mounted.sock"}
    writer = leavings.Writer(local, volumes, leavings.places_of(local) | volumes, None, False, 0.0, 0.0)
    assert leavings.names_temporary(writer.paths, [writer]) is answers
