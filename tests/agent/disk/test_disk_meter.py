"""What counts as a task's, with real files and processes."""

import errno
import os
import subprocess
import time
from contextlib import contextmanager
from dataclasses import replace
from unittest.mock import Mock

from agent.decide.disk import BYTES, INODES, MIB
from agent.disk import created, layers, places, writers
from agent.disk.meter import Meter, Subject, advance_all
from agent.docker import storage
from agent.docker.images import Pulled, removable
from agent.docker.notes import Notes
from cluster.records import DockerVolume, MountPoint, Volume
from tests.support.agent.processes import local_task
from tests.support.waiting import until

LOCAL = local_task("true")
NOISE = os.urandom(MIB)


def put(path, mib=1):
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("ab") as file:
        file.writelines([NOISE] * mib)
    return path


def measured(meter, subject, device):
    advance_all({meter: subject}, {device}, 60)
    use = meter.use(device, BYTES)
    return meter.claimed_bytes // MIB, use.held // MIB, use.kept // MIB


@contextmanager
def holding(*paths, cwd="/"):
    """Yield a process that has files open for writing."""
    files = [os.open(path, os.O_WRONLY) for path in paths]
    with subprocess.Popen(
        ["cat"], stdin=subprocess.PIPE, pass_fds=files, cwd=cwd, stderr=subprocess.DEVNULL
    ) as process:
        for file in files:
            os.close(file)
        yield process.pid


def test_scratch_counts_against_the_claim_and_clearing_it_leaves_the_rest(tmp_path):
    folder, outside = tmp_path / "tasks" / LOCAL.id, put(tmp_path / "outside" / "file", 4)
    own = put(folder / "main" / "work" / "deep" / "file")
    os.link(own, own.with_name("same"))
    (folder / "main" / "work" / "link").symlink_to(outside.parent)
    put(folder / ".volumes" / "v" / "file")
    stay = [outside, *(put(folder / name) for name in (".job/output/a", ".job/inputs/a", "main/log"))]
    meter, subject, device = Meter(), Subject(places.places_of(LOCAL, folder)), tmp_path.stat().st_dev
    assert measured(meter, subject, device) == (3, 5, 0)
    places.clear(LOCAL, folder)
    assert measured(meter, subject, device) == (1, 3, 0) and all(path.exists() for path in stay)


def test_open_files_count_if_they_are_deleted_or_grow_elsewhere(tmp_path):
    folder, device, meter = tmp_path / "tasks" / LOCAL.id, tmp_path.stat().st_dev, Meter()
    own, deleted = put(folder / "main" / "work" / "file"), put(tmp_path / "deleted")
    elsewhere, in_volume = put(tmp_path / "elsewhere", 4), put(tmp_path / "volume" / "file", 4)
    subject = Subject(places.places_of(LOCAL, folder), volumes=(f"{in_volume.parent}/",))
    with holding(own, deleted, elsewhere, in_volume) as pid:
        deleted.unlink()
        assert measured(meter, subject._replace(leaders=[pid]), device) == (2, 2, 0)
        put(elsewhere, 2), put(in_volume, 1)
        assert measured(meter, subject._replace(leaders=[pid]), device) == (4, 2, 3)
        assert meter.grown_most(device, BYTES) == str(elsewhere)
    assert measured(meter, subject, device) == (3, 1, 2)
    elsewhere.unlink()
    assert measured(meter, subject, device) == (1, 1, 0)


def test_open_files_are_looked_at_in_a_chroot_that_is_no_mount_point(monkeypatch):
    roots = {
        line.split()[0] for line in writers._mountinfo(os.getpid()).splitlines() if line.split()[4] == "/"
    }
    monkeypatch.setattr(writers, "_mountinfo", lambda _pid: "0 0 0:5 / /proc rw - proc proc rw\n")
    [mount] = writers._local_mounts(1, ())
    assert mount in roots if roots else mount.isdecimal()  # the tests may run in such a chroot
    monkeypatch.setattr(writers, "_mountinfo", lambda _pid: f"{mount} 0 0:5 / / rw - nfs server:/ rw\n")
    assert not writers._local_mounts(1, ())


def start_time(directory):
    """Return a time between all earlier files and all later ones. The clock that dates them is coarse."""
    now, probe = time.time(), directory / "probe"
    until(lambda: probe.touch() or probe.stat().st_mtime > now)
    return now


def test_young_files_in_a_volume_are_growth_at_the_first_measurement(tmp_path):
    old, device, meter = put(tmp_path / "old", 4), tmp_path.stat().st_dev, Meter()
    subject = Subject({str(tmp_path): places.Kind.KEPT}, started_at=start_time(tmp_path))
    old.touch(), put(tmp_path / "young", 2)
    assert measured(meter, subject, device) == (0, 0, 2)
    put(old)
    assert measured(meter, subject._replace(skips_kept=True), device) == (0, 0, 2)
    assert measured(meter, subject, device) == (0, 0, 3)


def test_an_open_file_in_a_volume_counts_once_and_only_there(tmp_path, monkeypatch):
    monkeypatch.setattr("agent.disk.meter.OPEN_FILES_S", 600)
    files, device, meter = [put(tmp_path / name / "file") for name in "vs"], tmp_path.stat().st_dev, Meter()
    kinds = {str(tmp_path / "v"): places.Kind.KEPT, str(tmp_path / "s"): places.Kind.SCRATCH}
    with holding(*files) as pid:
        subject = Subject(kinds, [pid])
        measured(meter, subject, device)
        for mib in (0, 2):
            put(files[0], mib), put(files[1], mib)
            meter.advance(subject, [pid], {device}, until=0)  # one step of the walk
        use = meter.use(device, BYTES)
        assert (use.kept // MIB, use.appended // MIB) == (2, 2)
        assert measured(meter, subject, device) == (3, 3, 2)
        files[0].rename(tmp_path / "v" / "replaced")
        meter.advance(subject, [pid], {device}, until=0)
        assert not meter.use(device, BYTES).appended
    assert measured(meter, subject, device) == (3, 3, 2) and not meter.use(device, BYTES).appended


def test_only_temporary_files_that_a_task_has_created_and_filled_are_deleted(tmp_path, monkeypatch):
    temporary, device, meter = tmp_path / "tmp", tmp_path.stat().st_dev, Meter()
    monkeypatch.setattr(created, "TEMPORARY", [str(temporary)])
    old = put(temporary / "old")
    started_at = start_time(tmp_path)
    names = ("deep/own", "lock", "shared", "replaced", "moved/file", "volume/file")
    own, lock, shared, replaced, moved, in_volume = (put(temporary / name) for name in names)
    stay = [old, shared, replaced, moved, in_volume, put(tmp_path / "elsewhere")]
    with holding(own, lock, *stay, cwd=temporary) as pid:
        measured(meter, Subject({}, [pid]), device)
        for path in (own, *stay):
            put(path, 2)
        measured(meter, Subject({}, [pid]), device)
    put(temporary / "new").rename(replaced)
    moved.parent.symlink_to(moved.parent.rename(tmp_path / "moved"))
    with holding(shared):
        assert created.delete_temporary(meter.filled(), started_at, [str(in_volume.parent)]) == [str(own)]
    assert not own.exists() and all(path.exists() for path in (lock, *stay))


def test_a_measurement_goes_on_where_its_time_ran_out(tmp_path):
    for number in range(10):
        (tmp_path / str(number)).touch()
    meter, counts = Meter(), []
    while not meter.is_complete:
        meter.advance(Subject({str(tmp_path): places.Kind.SCRATCH}), (), (), until=0)
        counts.append(meter.use(tmp_path.stat().st_dev, INODES).held)
    assert counts == [*range(1, 11), 10]


def test_containerds_image_store_is_not_below_the_engines_directory(tmp_path, monkeypatch):
    monkeypatch.setattr(storage, "CONTAINERD_CONFIG", config := tmp_path / "config.toml")
    monkeypatch.setattr(storage, "CONTAINERD_ROOT", str(tmp_path))
    classic = {"DockerRootDir": "/data", "DriverStatus": [["Backing Filesystem", "extfs"]]}
    store = {**classic, "DriverStatus": [["driver-type", "io.containerd.snapshotter.v1"]]}
    child = {**store, "Containerd": {"Address": "/var/run/docker/containerd/containerd.sock"}}
    assert list(map(storage.layers_directory, (classic, store, child))) == ["/data", str(tmp_path), "/data"]
    config.write_text('root = "/usr"')
    assert storage.layers_directory(store) == "/usr"


def test_a_vanished_container_is_noted_with_no_byte_free(tmp_path, monkeypatch):
    notes = Notes(tmp_path, iter(range(5, 9)).__next__)
    notes.write("t", "main", id="x")
    monkeypatch.setattr("agent.docker.notes.write_json", Mock(side_effect=OSError(errno.ENOSPC, "full")))
    assert [notes.vanished_at("t", "main", notes.read("t", "main")) for _ in range(2)] == [5, 5]


def test_a_digest_among_the_tags_keeps_no_image():
    images = [{"Id": "a", "RepoTags": ["x@sha256:1"]}, {"Id": "b", "RepoTags": ["x@sha256:2", "keep:1"]}]
    assert removable(dict.fromkeys("ab", Pulled((), 0.0)), images, set()) == ["a"]


def test_a_shared_volume_of_another_container_is_no_scratch_space():
    local = local_task("true", mount_points=(MountPoint(source_volume="shared", container_path="/data"),))
    volume = Volume(name="shared", docker_volume_configuration=DockerVolume(scope="shared"))
    local = replace(local, definition=replace(local.definition, volumes=(volume,)))
    mounts = [
        {"Name": name, "Source": f"/v/{name}", "Driver": "local", "RW": True} for name in ("shared", "a1")
    ]
    sidecar = {"HostConfig": {"VolumesFrom": ["main"]}, "Mounts": mounts}
    assert layers._places(local, sidecar) == {"/v/a1": places.Kind.SCRATCH}
