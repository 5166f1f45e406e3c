"""Manifests from anybody, who may ask an agent for what, and what a store keeps."""

import hashlib
import io
import random
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest

from agent.directories.files import is_real
from agent.directories.model import Archive, ArchiveRequest, Content, Source, is_kept_by
from agent.store.blobs import Owner
from agent.store.bundles import Bundles
from agent.store.keeper import CACHED_S, BundleKeeper
from agent.store.manifest import Entry, Manifest, StoreError, Type
from agent.store.request import Name, Operation, agent_may
from agent.store.transfer import Changed
from cluster import keys
from cluster.kinds import Kind
from cluster.records import ContainerInstance, attributes, resources
from cluster.records.bundles import Bundle, JobFiles
from cluster.records.jobs import Attempt, Job, JobState, JobStatus
from cluster.records.shares import Share
from cluster.storage.bundles import KEEPS_FILES, UNUSED_S, all_of, files_key
from journal.errors import Unavailable
from journal.offers import Delete, Offer, Put
from synod.api.bundles.upkeep import BundleUpkeep
from tests.agent.directories.driven import step
from tests.support.schedulers.jobs import World


def file(path, content=b""):
    return Entry(path, Type.FILE, hashlib.sha256(content).digest(), len(content))


def link(path, target):
    return Entry(path, Type.LINK, target)


DIRECTORY = Entry(b"d", Type.DIRECTORY)


@pytest.mark.parametrize(
    "entries",
    [
        [file(b"../a")],
        [file(b"/a")],
        [file(b"d/a")],
        [file(b"a"), file(b"a")],
        [file(b"a\0b")],
        [file(b"a" * 2000)],
        [link(b"a", b"/etc")],
        [link(b"a", b"..")],
        [DIRECTORY, link(b"d/a", b".."), link(b"b", b"d/a/..")],
        [DIRECTORY, link(b"a", b"d"), file(b"a/b")],
        [file(b"a", b"x"), file(b"b", b"x")._replace(size=2)],
        [file(b"a")._replace(content=b"short")],
    ],
)
def test_a_manifest_that_could_lead_outside_or_deceive_is_refused(entries):
    with pytest.raises(StoreError):
        Manifest.of(entries)


def test_a_mutated_manifest_is_valid_or_refused():
    rng, refused = random.Random(1), 0
    packed = Manifest.of([DIRECTORY, file(b"d/a", b"x"), link(b"d/b", b"../c")]).packed
    for _ in range(3000):
        mutated, at = bytearray(packed), rng.randrange(len(packed))
        mutated[at : at + rng.randrange(3)] = rng.randbytes(rng.randrange(3))
        try:
            entries = Manifest.unpack(bytes(mutated)).entries
        except StoreError:
            refused += 1
        else:
            assert not any(b".." in entry.path.split(b"/") or entry.path[:1] == b"/" for entry in entries)
    assert 1000 < refused < 3000


DIGEST = "a" * 64
JOB = Job(name="j", steps=(step("s"),), team="lab", files=JobFiles(digest=DIGEST))
ATTEMPT = Attempt(step="s", index=1, number=2, task="t", instance="asker")
FILES = Bundle(digest=DIGEST, team="lab")
SAVED = replace(FILES, job="j", step="s", index=1)
GET = Name(files_key("c", "lab", DIGEST), "lab", DIGEST).request(Operation.GET, "holder", "j", "t")
PUT = replace(GET, operation=Operation.PUT, key=Kind.CHECKPOINT.key("c", "asker", "t").decode())


@pytest.mark.parametrize(
    ("asked", "bundle", "job", "attempt", "may"),
    [
        (GET, FILES, JOB, ATTEMPT, True),
        (GET, replace(FILES, homes=("asker",)), None, None, True),
        (GET, SAVED, replace(JOB, files=None), ATTEMPT, True),
        (PUT, None, JOB, ATTEMPT, True),
        (GET, FILES, None, None, False),
        (GET, None, JOB, ATTEMPT, False),
        (GET, FILES, JOB, replace(ATTEMPT, instance="other"), False),
        (GET, FILES, replace(JOB, team="web"), ATTEMPT, False),
        (GET, FILES, replace(JOB, files=JobFiles(digest="b" * 64)), ATTEMPT, False),
        (replace(GET, team="web"), replace(FILES, homes=("asker",)), None, None, False),
        (GET, replace(SAVED, index=0), replace(JOB, files=None), ATTEMPT, False),
        (replace(PUT, key=GET.key), FILES, JOB, ATTEMPT, False),
        (PUT, None, None, None, False),
        (replace(GET, operation=Operation.COPY), FILES, JOB, ATTEMPT, False),
    ],
)
def test_an_agent_needs_a_reason(asked, bundle, job, attempt, may):
    assert agent_may("asker", "c", asked, bundle, job and (job, attempt)) == may


async def store(bundles, *contents, sent=None):
    """Return a bundle's name, and how many of its files had to be sent."""
    manifest = Manifest.of([file(b"%d" % number, content) for number, content in enumerate(contents)])
    name = Name(files_key("c", "lab", manifest.digest), "lab", manifest.digest)
    async with bundles.arriving(name, manifest, is_kept=True) as missing:
        whole = b"".join(contents[int(entry.path)] for entry in missing)
        bundles.blobs.add("lab", missing, io.BytesIO(whole if sent is None else sent))
    return name, len(missing)


def opened(root):
    return Bundles(root / "store", AsyncMock(return_value=Owner("lab", 1 << 20)), AsyncMock())


async def test_a_transfer_that_broke_off_goes_on_after_a_restart(tmp_path):
    with pytest.raises(Changed):
        await store(bundles := opened(tmp_path), b"one", b"two", sent=b"onetw")
    assert [bundles.whole(name) for name in bundles.used_at] == [None]
    name, sent = await store(bundles := opened(tmp_path), b"one", b"two")
    assert sent == 1 and bundles.whole(name)


async def test_the_quota_outlasts_a_restart_and_room_comes_back(tmp_path):
    first, _ = await store(opened(tmp_path), b"a" * 600_000)
    with pytest.raises(StoreError, match="do not fit"):
        await store(bundles := opened(tmp_path), b"b" * 600_000)
    bundles._make_room.assert_awaited_once_with("lab")
    await bundles.drop({first: bundles.used_at[first]})
    assert bundles.whole((await store(bundles, b"b" * 600_000))[0])


@pytest.mark.parametrize(("age_s", "is_urgent", "left"), [(0, False, 3), (CACHED_S, False, 2), (0, True, 2)])
async def test_what_no_record_names_is_collected_but_not_the_files_that_it_shares(
    tmp_path, age_s, is_urgent, left
):
    async def get_many(keys):
        record = Mock(value=Bundle(digest=kept.digest, homes=("me",)).pack())
        return Mock(records=[record if key == kept.key else None for key in keys])

    keeper = BundleKeeper(
        tmp_path, Mock(get=AsyncMock(return_value=None), get_many=get_many), "c", "me", None
    )
    kept, _ = await store(keeper.bundles, b"shared", b"kept")
    await store(keeper.bundles, b"shared", b"old")
    for name in keeper.bundles.used_at:
        keeper.bundles.used_at[name] -= age_s
    await keeper.collect(is_urgent=is_urgent)
    assert len([*tmp_path.glob("*/blobs/*")]) == left and keeper.bundles.whole(kept)


async def test_a_bundle_in_use_is_not_dropped(tmp_path):
    name, _ = await store(bundles := opened(tmp_path), b"x")
    with bundles.using(name):
        await bundles.drop(dict(bundles.used_at))
    assert bundles.whole(name)


async def test_a_full_disk_is_a_refusal_also_while_the_journal_is_away(tmp_path):
    bundles = Bundles(tmp_path, AsyncMock(), AsyncMock(side_effect=Unavailable("no leader")))
    manifest = Manifest.of([file(b"a")._replace(size=1 << 60)])
    with pytest.raises(StoreError, match="nearly full"):
        async with bundles.arriving(Name(b"k", "lab", manifest.digest), manifest, is_kept=False):
            pass


async def test_a_list_of_directories_counts_too(tmp_path):
    manifest = Manifest.of([Entry(b"%0200d" % number, Type.DIRECTORY) for number in range(6000)])
    with pytest.raises(StoreError, match="do not fit"):
        async with opened(tmp_path).arriving(Name(b"k", "lab", manifest.digest), manifest, is_kept=True):
            pass


@pytest.mark.parametrize(("there", "is_it"), [("job", True), ("a b", True), ("README", False), ("", False)])
def test_a_directory_of_the_same_name_is_not_yet_the_real_one(tmp_path, there, is_it):
    for name in there.split():
        (tmp_path / name).touch()
    files = JobFiles(digest=DIGEST, directory=str(tmp_path), names=("job", "README", "a", "b"))
    assert is_real(files, None) == is_it


async def test_the_warning_of_lost_files_says_what_needs_them(monkeypatch):
    world = World(1)
    for name, digest in (("other", "b" * 64), ("sum", DIGEST)):
        world.submit(name, world.step("s"), files=JobFiles(digest=digest))
    monkeypatch.setattr("synod.api.bundles.upkeep.add_copies", AsyncMock(return_value=([], "gone")))
    monkeypatch.setattr(
        "synod.api.bundles.upkeep.BUNDLES", Mock(get=AsyncMock(return_value=Bundle(digest=DIGEST)))
    )
    key = world.cluster, files_key(world.cluster, "", DIGEST).decode()
    with pytest.raises(StoreError, match="no machine has the files of job sum: gone"):
        await BundleUpkeep(60)._copy(Mock(feed=Mock(state=world.state)), key)


def test_records_go_once_no_job_can_need_them():
    world = World(2)
    world.submit("j", world.step("s"), files=JobFiles(digest=DIGEST))
    world.run()
    records = {
        files_key(world.cluster, "", DIGEST): Bundle(digest=DIGEST),
        files_key(world.cluster, "", "b" * 64): Bundle(digest="b" * 64, copies=("m0",), used_at=world.now),
        **{
            Kind.CHECKPOINT.key(world.cluster, "m0", task): replace(SAVED, team="", index=0, attempt=it)
            for it, task in ((0, "earlier"), (1, world.running()[0].id), (9, "forged"))
        },
    }
    world.must(Offer(tuple(Put(key, record.pack()) for key, record in records.items())))

    def deleted(later_s=0):
        context = Mock(state=world.state, now=world.now + later_s, held=())
        parts = BundleUpkeep(1).reconcile(context, (world.cluster,)).parts
        return [number for number, key in enumerate(records) if key.decode() in parts]

    assert (deleted(), deleted(UNUSED_S + 1)) == ([2], [1, 2])
    world.finish(*world.running())
    world.run()
    assert deleted() == [0, 2, 3, 4]


def test_results_have_a_record_for_each_pair_of_machines_until_their_job_is_gone():
    world = World(4)
    world.share("lab")
    last = world.step("last", 4, after=["first"], directories=True)
    world.submit("j", world.step("first", directories=True), last, team="lab")

    def finish(*copies):
        world.run()
        for task, copy in zip(world.running(), copies, strict=False):
            world.finish(task, {"exit_code": 0, "output_bytes": 1, "output_copy": copy})
        world.run()
        return dict(
            sorted((at.record.saved_on, (key, at.record)) for key, at in all_of(world.state, world.cluster))
        )

    def forgotten():
        return BundleUpkeep(1).reconcile(Mock(state=world.state, held=()), (world.cluster,)).parts

    assert not finish("b")
    key, before = finish("b")["m0", "b"]
    world.must(Offer((Put(key, replace(before, homes=("b", "c"), copies=("b", "c")).pack()),)))
    records = finish("b", "d", "not/a name")
    assert [*records] == [("m0", "b"), ("m0", "d")] and not world.state.has_invalid(Kind.RESULTS)
    _, after = records["m0", "b"]  # c lacks the new ones, and whoever is copying them must begin again
    assert (after.copies, after.homes, after.team) == (("m0", "b"), ("m0", "b", "c"), "lab")
    assert after.digest != before.digest and not forgotten()
    world.must(Offer((Delete(keys.job(world.cluster, "j")),)))
    assert len(forgotten()) == 2


@pytest.mark.parametrize(
    ("asker", "index", "content", "may"),
    [
        ("home", 2, Content.OUTPUT, True),
        ("other", 2, Content.OUTPUT, False),
        ("home", 0, Content.OUTPUT, False),
        ("home", 1, Content.OUTPUT, False),
        ("home", 3, Content.OUTPUT, False),
        ("home", 2, Content.CHECKPOINT, False),
    ],
)
def test_who_keeps_results_may_read_those_and_no_others(asker, index, content, may):
    def source(index, instance, content=Content.OUTPUT):
        return Source(Archive("j", "s", index, 1, content), instance, 1, "copy")

    request = ArchiveRequest.of("c", [source(index, "", content)])
    results = replace(SAVED, homes=("home",), saved_on=("saver", "copy"))
    assert is_kept_by(asker, request, results, [source(0, "stranger"), source(2, "saver")]) == may


def keeping_world():
    world = World()
    for name in "abc":
        able = {"logs": "host:1", "attributes": attributes({KEEPS_FILES: ""})}
        world.register(name, ContainerInstance(registered_resources=resources(1 << 20, 1 << 20), **able))
    world.submit("j", world.step("s"))
    world.run()
    return world


def sweeper(world):
    """Return a function that sweeps at a time, and says whether anything is to be copied."""
    upkeep = BundleUpkeep(60)

    def sweep(at_s):
        context = Mock(state=world.state, now=world.now, monotonic=at_s, held=())
        upkeep.runner.keys.clear()
        for key in upkeep.keys(context):
            upkeep.reconcile(context, key)
        return bool(upkeep.runner.keys)

    return sweep


def test_results_are_copied_when_a_machine_stays_away_and_confirmed_once_an_hour():
    world = keeping_world()
    results = replace(SAVED, homes=("a", "b"), copies=("a", "b"), saved_on=("a", "b"))
    world.must(Offer((Put(Kind.RESULTS.key(world.cluster, "j", "r"), results.pack()),)))
    sweep = sweeper(world)
    due = [at_s for at_s in range(0, 7201, 60) if sweep(at_s)]
    assert len(due) == 2
    world.disconnect("a")
    sweep = sweeper(world)
    assert [sweep(due[0] + later_s) for later_s in (1, 2)] == [False, True]  # it may be rebooting
    world.disconnect("b")
    assert not any(sweep(due[0] + later_s) for later_s in range(3, 7200, 60))  # nobody has them


@pytest.mark.parametrize(
    ("writer", "claim", "is_copied"),
    [
        ("runner", {}, True),
        ("other", {}, False),
        ("runner", {"team": "web"}, False),
        ("runner", {"attempt": 2}, False),
    ],
)
async def test_a_checkpoint_is_copied_only_for_the_agent_that_ran_its_attempt(
    monkeypatch, writer, claim, is_copied
):
    world = keeping_world()
    [task] = world.running()
    saved = replace(SAVED, **{"team": "", "index": 0, "attempt": 1, **claim})
    key = Kind.CHECKPOINT.key(world.cluster, task.instance if writer == "runner" else writer, task.id)
    monkeypatch.setattr("synod.api.bundles.upkeep.add_copies", copy := AsyncMock(return_value=([], "")))
    monkeypatch.setattr("synod.api.bundles.upkeep.BUNDLES", Mock(get=AsyncMock(return_value=saved)))
    around = Mock(journal=Mock(scan=AsyncMock(return_value=Mock(items=()))), feed=Mock(state=world.state))
    await BundleUpkeep(60)._copy(around, (world.cluster, key.decode()))
    assert copy.called == is_copied


@pytest.mark.parametrize(
    ("state", "is_urgent", "stays"),
    [("RUNNING", True, True), ("FAILED", False, True), ("FAILED", True, False), ("deleted", True, False)],
)
async def test_the_checkpoint_of_an_ended_job_gives_way(tmp_path, state, is_urgent, stays):
    async def get_many(wanted):
        saved = replace(SAVED, digest=name.digest, homes=("me",))
        status = None if state == "deleted" else JobStatus(state=JobState(state))
        records = (saved if key == name.key else status for key in wanted)
        return Mock(records=[record and Mock(value=record.pack()) for record in records])

    journal = Mock(get=AsyncMock(return_value=None), get_many=get_many)
    name, _ = await store((keeper := BundleKeeper(tmp_path, journal, "c", "me", None)).bundles, b"saved")
    await keeper.collect("another team", is_urgent=True)
    await keeper._make_room(None)  # for what anybody sends
    assert keeper.bundles.whole(name)
    await keeper.collect(is_urgent=is_urgent)
    assert bool(keeper.bundles.whole(name)) == stays


async def test_a_running_checkpoint_does_not_count_against_the_last_one(tmp_path):
    journal = Mock(get=AsyncMock(return_value=Mock(value=Share(files_bytes_max=1 << 20).pack())))
    keeper, manifest = BundleKeeper(tmp_path, journal, "c", "me", None), Manifest.of([file(b"a", b"saved")])
    name = Name(Kind.CHECKPOINT.key("c", "me", "task"), "lab", manifest.digest)
    async with keeper.bundles.arriving(name, manifest, is_kept=True) as missing:
        keeper.blobs.add("lab", missing, io.BytesIO(b"saved"))
    assert keeper.blobs.excess(await keeper.owner_at_end("lab", "task"), 1 << 20) == 0
    assert keeper.blobs.excess(await keeper.owner_at_end("lab", "another"), 1 << 20) > 0
