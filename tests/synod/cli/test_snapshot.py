"""Saving a running cluster, starting a new one from the file, and whether to trust either."""

import re
import shutil
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from journal import sync
from journal.client import ClientConfig
from journal.recipes import lock
from synod.local import LocalCluster
from synod.local.state import free_ports
from tests.support.restored_nodes import started
from tests.synod.cli.conftest import FAST, READY_S, Synod


def revision(text: str) -> int:
    return int(text.split()[1])


@pytest.mark.slow
@pytest.mark.usefixtures("here")
def test_save_and_restore_into_a_new_cluster_at_two_points_in_time(
    synod: Synod, cluster: LocalCluster, tmp_path: Path
) -> None:
    synod("put", "snap/a", "first")
    middle = revision(synod("put", "snap/b", "1").out)
    synod("put", "snap/a", "second")
    last = revision(synod("del", "snap/b").out)

    file = tmp_path / "saved.synod"
    saved = synod("snapshot", "save", str(file), "--json").json
    assert saved["revision"] >= last and saved["cluster"] == cluster.cluster_id
    assert saved["bytes"] == file.stat().st_size
    assert synod("snapshot", "save", str(file)).code == 64, "nothing is overwritten"
    nowhere = synod("snapshot", "save", str(tmp_path / "no" / "saved.synod"))
    assert nowhere.code == 64 and f"there is no directory {tmp_path / 'no'}" in nowhere.err
    whole = synod("verify", str(file))
    assert whole.code == 0 and "no damage found" in whole.out

    ports = free_ports(3)
    members = ",".join(f"{node}=127.0.0.1:{port}" for node, port in enumerate(ports, 1))
    endpoints = ",".join(f"127.0.0.1:{port}" for port in ports)
    folder = tmp_path / "restored"
    restored = synod(
        "snapshot", "restore", str(file), "--dir", str(folder), "--members", members, "--json"
    ).json
    assert restored["cluster"] != cluster.cluster_id and len(restored["commands"]) == 3
    there = ("--endpoints", endpoints, "--cluster", restored["cluster"], "--timeout", "20")
    with started(restored["commands"]):
        deadline = time.monotonic() + READY_S
        while synod("put", "snap/c", "new", *there).code != 0:
            assert time.monotonic() < deadline
        assert synod("get", "snap/a", *there).out == "second"
        assert synod("get", "snap/b", "--at", str(middle), *there).code == 1, "revisions are raised"
        assert synod("get", "snap/a", "--endpoints", endpoints, "--cluster", cluster.cluster_id).code != 0
    checked = synod("verify", str(folder))
    assert checked.code == 0 and checked.out.count("no damage found") == 3

    past = synod(
        "snapshot", "restore", str(file), "--dir", str(tmp_path / "past"), "--revision", str(middle),
        "--members", f"1=127.0.0.1:{ports[0]}", "--raise-revision", "0",
    )  # fmt: skip
    [command] = re.findall(r"^  (synod node .*)$", past.out, re.M)
    name = command.split()[-1]
    one = ("--endpoints", f"127.0.0.1:{ports[0]}", "--cluster", name, "--timeout", "20")
    with started([command]):
        assert synod("get", "snap/a", *one).out == "first"
        assert synod("get", "snap/b", *one).out == "1"
        assert revision(synod("put", "snap/b", "2", *one).out) == middle + 1


@pytest.mark.slow
@pytest.mark.usefixtures("here")
def test_the_same_commands_on_several_machines_raise_the_fencing_token_each_time(
    synod: Synod, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    synod("put", "twice", "kept")
    synod("snapshot", "save", file := str(tmp_path / "saved.synod"))
    endpoints = [f"127.0.0.1:{port}" for port in free_ports(2)]
    options = ("--cluster", "new", "--members", f"1={endpoints[0]},2={endpoints[1]}", "--lock-ttl", "0.5s")
    tokens = []
    for attempt in ("first", "second"):
        commands = []
        for node in ("2", "1"):
            monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / f"machine-{node}"))
            folder = str(tmp_path / attempt / node)
            restored = synod("snapshot", "restore", file, "--dir", folder, "--only", node, *options, "--json")
            assert (restored.json["begins_at"] is None) == (node == "2") and not synod("verify", folder).code
            commands += restored.json["commands"]
        with (
            started(commands),
            sync.connect(endpoints[1:], config=ClientConfig(timeout_s=READY_S)) as journal,
        ):
            with lock(journal, b"job") as held:
                tokens.append(held.revision)
            assert (record := journal.get(b"twice")) and record.value == b"kept"
    assert 10**12 < tokens[0] < tokens[1] < 2**53

    monkeypatch.setattr("synod.cli.restore_options.time", SimpleNamespace(time=lambda: time.time() - 3_600))
    behind = ("snapshot", "restore", file, "--dir", str(tmp_path / "behind"))
    assert "Set the clock" in synod(*behind).err
    ahead = synod(*behind, "--raise-revision", str(9 * 10**13), "--json").json["begins_at"]
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "machine-3"))
    elsewhere = ("snapshot", "restore", file, "--dir", str(tmp_path / "elsewhere"))
    assert synod(*elsewhere, "--raise-revision", "1", "--json").json["begins_at"] > ahead > tokens[1]


@pytest.mark.slow
@pytest.mark.usefixtures("here")
def test_the_command_that_a_restore_names_ends_its_pause(synod: Synod, tmp_path: Path) -> None:
    synod("snapshot", "save", file := str(tmp_path / "saved.synod"))
    at = f"127.0.0.1:{free_ports(1)[0]}"
    told = synod("snapshot", "restore", file, "--dir", str(tmp_path / "new"), "--members", f"1={at}").out
    [advice] = re.findall(r"`synod (del .*?)`", told)
    with started(re.findall(r"synod node .*", told)):
        assert synod(*advice.split(), "--endpoints", at, "--timeout", str(READY_S)).code == 0
        with sync.connect([at]) as journal:
            journal.put(b"short-lived", b"", ttl_s=5)


@pytest.mark.slow
@pytest.mark.usefixtures("here")
def test_a_revision_whose_history_is_gone_is_refused(
    synod: Synod, cluster: LocalCluster, tmp_path: Path
) -> None:
    first = revision(synod("put", "kept/a", "1").out)
    kept = revision(synod("put", "kept/a", "2").out)
    last = revision(synod("put", "kept/a", "3").out)
    assert synod("compact", str(kept)).code == 0
    file = tmp_path / "saved.synod"
    saved = synod("snapshot", "save", str(file), "--json").json
    for wanted, why in ((first, f"revision {first} is compacted"), (saved["revision"] + 1, "in the future")):
        done = synod(
            "snapshot", "restore", str(file), "--dir", str(tmp_path / "no"), "--revision", str(wanted)
        )
        assert done.code == 1 and why in done.err and str(wanted) in done.err, done.err
    assert not list((tmp_path / "no").glob("*")), "nothing is left of what was refused"
    # The oldest revision that is kept can be had, and so can those since.
    [port] = free_ports(1)
    for wanted, value in ((kept, "2"), (last, "3")):
        folder = tmp_path / f"at-{wanted}"
        options = ("--revision", str(wanted), "--members", f"1=127.0.0.1:{port}", "--json")
        restored = synod("snapshot", "restore", str(file), "--dir", str(folder), *options).json
        assert restored["revision"] == wanted and restored["cluster"] != cluster.cluster_id
        there = ("--endpoints", f"127.0.0.1:{port}", "--cluster", restored["cluster"], "--timeout", "20")
        with started(restored["commands"]):
            assert synod("get", "kept/a", *there).out == value
            assert synod("get", "kept/a", "--at", str(first), *there).code == 1
        assert synod("verify", str(folder)).code == 0


@pytest.mark.usefixtures("here")
def test_diff(synod: Synod) -> None:
    first = revision(synod("put", "diff/gone", "x").out)
    synod("put", "diff/changed", "1")
    synod("put", "diff/back", "1")
    start = revision(synod("put", "diff/other", "1").out)
    synod("put", "diff/changed", "2")
    synod("del", "diff/gone")
    synod("put", "elsewhere", "2")
    end = revision(synod("put", "diff/made", "new").out)
    found = synod("diff", str(start), str(end), "--prefix", "diff/", "--json").json
    shown = {
        change["key"]: tuple(side and side["value"] for side in (change["before"], change["after"]))
        for change in found["changes"]
    }
    assert shown == {"diff/changed": ("1", "2"), "diff/gone": ("x", None), "diff/made": (None, "new")}
    backwards = synod("diff", str(end), str(start), "--prefix", "diff/", "--json").json["changes"]
    assert {change["key"] for change in backwards} == set(shown)
    prefixes = "--prefix=else", "--prefix=diff/m", "--prefix=diff/"
    several = synod("diff", str(start), str(end), *prefixes, "--json").json["changes"]
    assert [change["key"] for change in several] == [*shown, "elsewhere"]
    table = synod("diff", str(first), str(end)).out
    assert re.search(r"^\+ +diff/made", table, re.M) and re.search(r"^- +diff/gone", table, re.M)
    assert "nothing differs" in synod("diff", str(end), str(end)).out
    future = synod("diff", "1", "99999999")
    assert future.code == 1 and "future" in future.err


@pytest.mark.usefixtures("here")
def test_verify_says_what_is_damaged(synod: Synod, cluster: LocalCluster, tmp_path: Path) -> None:
    locked = synod("verify", str(cluster.node_folder(1)))
    assert locked.code == 1 and "locked" in locked.err
    file = tmp_path / "saved.synod"
    synod("put", "verify/a", "x")
    synod("snapshot", "save", str(file))
    data = bytearray(file.read_bytes())
    data[len(data) // 2] ^= 4
    file.write_bytes(bytes(data))
    damaged = synod("verify", str(file))
    assert damaged.code == 1 and "DAMAGED: at byte" in damaged.out
    report = synod("verify", str(file), "--json").json
    assert report["ok"] is False and report["reports"][0]["findings"]
    refused = synod("snapshot", "restore", str(file), "--dir", str(tmp_path / "new"))
    assert refused.code == 1 and "damaged" in refused.err
    assert not list((tmp_path / "new").glob("*"))
    assert synod("verify", str(tmp_path / "nothing")).code == 64


@pytest.mark.slow
def test_a_lost_majority_comes_back_as_a_new_cluster(synod: Synod, tmp_path: Path) -> None:
    lost = LocalCluster.create(tmp_path / "lost", nodes=3, node_args=FAST)
    lost.start()
    try:
        lost.wait_ready(READY_S)
        here = ("--dir", str(lost.folder))
        last = revision(synod("put", "worst/day", "survived", *here).out)
        runs = synod("snapshot", "save", str(tmp_path / "file"), "--from-folder", str(lost.node_folder(1)))
        assert runs.code == 1 and "its node is running. Stop it first" in runs.err
        third = ("--endpoints", lost.endpoint(3), "--consistency", "local")
        deadline = time.monotonic() + READY_S
        while synod("get", "worst/day", *third).code != 0:
            assert time.monotonic() < deadline, "node 3 has not learned of it"
    finally:
        lost.kill_all()
    leader_and_other = [str(lost.node_folder(node)) for node in (1, 2)]
    both = synod("snapshot", "save", str(tmp_path / "both"), "--from-folder", leader_and_other[0],
                 "--from-folder", leader_and_other[1], "--json").json  # fmt: skip
    assert both["revision"] == last and not both["survivors"]["may_be_missing"]
    alone = synod("snapshot", "save", str(tmp_path / "alone"), "--dir", str(lost.node_folder(3)))
    assert "nodes 1 and 2 could have committed more without node 3" in alone.out

    none_runs = synod("snapshot", "save", str(tmp_path / "none"), "--dir", str(lost.folder))
    assert none_runs.code == 3 and f"--from-folder {lost.folder}" in none_runs.err

    for node in (1, 2):
        shutil.rmtree(lost.node_folder(node))
    [port] = free_ports(1)
    done = synod("snapshot", "restore", "--from-folder", str(lost.folder), "--dir", str(tmp_path / "new"),
                 "--members", f"1=127.0.0.1:{port}", "--json").json  # fmt: skip
    assert done["survivors"]["may_be_missing"] and done["survivors"]["could_agree_without"] == [1, 2]
    assert done["revision"] == last
    there = ("--endpoints", f"127.0.0.1:{port}", "--cluster", done["cluster"], "--timeout", "20")
    with started(done["commands"]):
        assert synod("get", "worst/day", *there).out == "survived"
    assert [path.name for path in (tmp_path / "new").iterdir()] == ["node-1"]


def test_restore_says_what_it_needs(synod: Synod, tmp_path: Path) -> None:
    file = tmp_path / "x"
    file.write_bytes(b"not a snapshot")
    done = synod("snapshot", "restore", str(file), "--dir", str(tmp_path / "new"))
    assert done.code == 1 and "is not a Synod snapshot" in done.err
    options = ("snapshot", "restore", str(file), "--dir", str(tmp_path / "new"))
    assert synod(*options, "--only", "1").code == 64
    assert synod(*options, "--from-folder", str(tmp_path)).code == 64
    assert synod("snapshot", "restore", "--dir", str(tmp_path / "new")).code == 64
    assert synod(*options, "--only", "9", "--cluster", "c").code == 64
    assert synod("snapshot", "restore", str(tmp_path / "none"), "--dir", str(tmp_path / "new")).code == 1
