"""Which of a task's written files are saved, and which are left out."""

import hashlib
import os
from dataclasses import replace

import pytest

from agent.decide.container_files import choose, requests
from agent.directories.written import SENT, find_written
from agent.store.manifest import Entry, Manifest, Type
from cluster.records import ContainerDefinition, KeyValue
from cluster.records.container_options import OPTIONS_LABEL, ContainerOptions, File
from cluster.records.tasks import JobTask
from tests.support.agent.processes import local_task


def found(home, spare_bytes=0, script="", local=None):
    local, job = local or local_task("true"), JobTask(job="j", step="s", index=0, attempt=1, script=script)
    return find_written(replace(local, task=replace(local.task, job=job)), home, lambda: None, spare_bytes)


def create(top, paths):
    for path in paths.split():
        (top / path).parent.mkdir(parents=True, exist_ok=True)
        (top / path).write_text("ok")


def files(written):
    return sorted(path for tree in written.trees for path in tree.only if (tree.directory / path).is_file())


@pytest.mark.parametrize(
    ("written", "output", "kept"),
    [
        ("a/s", "s", ""),
        ("a/s b/s", "a/s", "b/s"),
        ("a/s b/s", "results/b/s", "a/s"),
        ("a/s b/s", "s", "a/s b/s"),
        ("a/s b/s", "a/s b/s", ""),
        ("a/s b/s", "1/s 2/s", ""),
        ("a/s b/s c/s", "a/s c/s", "b/s"),
    ],
)
def test_one_output_file_stands_for_at_most_one_written_file(tmp_path, written, output, kept):
    work, home = tmp_path / "main/work", tmp_path / ".job"
    create(work, written)
    create(home / "output", output)
    assert files(found(home)) == kept.split()


def test_a_copy_that_the_last_release_made_without_a_manifest_is_kept_whole(tmp_path):
    create(tmp_path / ".job/files", "train.py model.bin")
    assert files(found(tmp_path / ".job", script=None)) == ["model.bin", "train.py"]


def test_a_sent_file_is_new_if_only_its_content_differs(tmp_path):
    create(top := tmp_path / ".job/files", "same other")
    sent = [Entry(name, Type.FILE, hashlib.sha256(b"ok").digest(), 2, 1_000) for name in (b"same", b"other")]
    top.with_name(SENT).write_bytes(Manifest.of(sent).packed)
    (top / "other").write_text("no")
    for path in top.iterdir():
        os.utime(path, (1_000, 1_000))
    assert files(found(top.parent)) == ["other"]


@pytest.mark.parametrize(
    ("blocks", "kept", "named"),
    [
        (9, "target/CACHEDIR.TAG target/release/app target/release/deps/a.rlib", []),
        (4, "target/CACHEDIR.TAG target/release/app", ["a part of target"]),
        (0, "", ["target"]),
    ],
)
def test_a_tagged_directory_is_kept_from_the_top_as_far_as_there_is_room(tmp_path, blocks, kept, named):
    create(top := tmp_path / ".job/files", ".mypy_cache/CACHEDIR.TAG env/pyvenv.cfg env/CACHEDIR.TAG")
    create(top, "target/CACHEDIR.TAG target/release/app target/release/deps/a.rlib")
    written = found(top.parent, blocks * 4096)
    assert (files(written), sorted(written.left_out)) == (
        kept.split(),
        sorted([".mypy_cache", "env", *named]),
    )


@pytest.mark.parametrize(
    ("top", "paths", "kept", "named"),
    [
        ("/", "/a /d /d/b /tmp/c /synod /synod/output /sbin /sbin/docker-init", "/a /d/b", ""),
        ("/", "/usr/bin/jq /root/.netrc /.cache/a /v/pyvenv.cfg /v/bin/pip", "", "/.cache /root /usr /v"),
        (
            "/usr/src",
            "/usr/src/a /usr/src/node_modules/b /usr/lib/__pycache__/c",
            "/usr/src/a",
            "node_modules",
        ),
        ("/app", "/app /results/a", "", "/results"),
        ("/tmp", "/tmp/a /tmp/job.sh", "/tmp/a", ""),
        ("/synod/output/d", "/synod/output", "", ""),
    ],
)
def test_what_counts_of_a_containers_changes(top, paths, kept, named):
    choice = choose(paths.split(), top, ["/synod/output"], "job.sh")
    assert (sorted(choice.files), choice.left_out) == (kept.split(), named.split())


@pytest.mark.parametrize(
    ("top", "paths", "kept", "named"),
    [
        ("/app", "/app/key /app/d/key", "/app/d/key", ""),
        ("/", "/moved/key /moved/a", "/moved/a", "/moved/key"),
        ("/", "/w/.aws/credentials /w/.netrc /w/a /w/d/.b", "/w/a /w/d/.b", "/w/.aws /w/.netrc"),
        ("/home", "/home/u/.ssh/id /home/u/a", "/home/u/a", "u/.ssh"),
        ("/w/.jobs", "/w/.jobs/a", "/w/.jobs/a", ""),
        ("/", "/scratch/a", "", "/scratch"),
    ],
)
def test_a_containers_secrets_and_scratch_files_are_no_results(top, paths, kept, named):
    choice = choose(paths.split(), top, [], given=["/app/key"], homes=["/w"], temporary="/scratch")
    assert (sorted(choice.files), choice.left_out) == (kept.split(), named.split())


def test_secrets_in_a_copy_of_the_files_are_no_results(tmp_path):
    create(tmp_path / ".job/files", "key home/.netrc home/a .b")
    options = ContainerOptions(secret_files=(File(path="/synod/files/key", content="k"),))
    home = KeyValue(name="HOME", value="/synod/files/home")
    local = local_task("true", docker_labels={OPTIONS_LABEL: options.label()}, environment=(home,))
    assert files(found(tmp_path / ".job", local=local)) == [".b", "home/a"]


def test_the_results_are_those_of_the_first_essential_container(tmp_path):
    create(tmp_path, "init/work/a main/work/b")
    local, init = local_task("true"), ContainerDefinition(name="init", essential=False)
    local = replace(
        local, definition=replace(local.definition, container_definitions=(init, *local.containers))
    )
    assert files(found(tmp_path / ".job", local=local)) == ["b"]


@pytest.mark.parametrize(("top", "count"), [("/d", 100), ("/", 1_500)])
def test_many_files_take_one_call(top, count):
    paths = sorted(f"{top.rstrip('/')}/{number}" for number in range(count))
    assert [*requests(paths, ["/synod/output"])] == [(top, paths)]


def test_many_files_are_read_with_their_directory_unless_it_has_a_mount():
    paths = sorted(["/app/a", *(f"/app/many/{number}" for number in range(200))])
    assert [root for root, _ in requests(paths, [])] == ["/app"]
    assert [root for root, _ in requests(paths, ["/app/data"])] == ["/app/a", "/app/many"]
