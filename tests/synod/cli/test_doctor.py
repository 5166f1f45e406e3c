"""`synod doctor`: its judgement of facts, and what it gathers on this machine."""

import json
import os
import socket
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from agent.decide.firewall import Block
from agent.host.cgroups import Cgroups
from synod.doctor.facts import Disk, Facts, Program, Taken
from synod.doctor.judge import Level, judge
from synod.local import LocalCluster
from tests.dockerd import Dockerd
from tests.synod.cli.conftest import Synod

DISK = Disk(directory="/d", sync_ms=(1.0, 2.0, 30.0), free_mib=10_000)
SOUND = Facts(
    is_root=True,
    ports=(7401,),
    taken=(),
    has_cluster=False,
    docker=Program("28"),
    has_live_restore=True,
    haproxy=Program("/usr/sbin/haproxy"),
    restic=Program("/usr/bin/restic"),
    cgroups_problem="",
    blocks=(),
    is_clock_synchronized=True,
    disk=DISK,
    open_files=8_192,
)
OURS = (Taken(7401, "synod (pid 1)", is_synod=True),)
FIREWALLD = (("sytn*", Block("inet", "firewalld", "filter_INPUT", "input")),)


@pytest.mark.parametrize("facts", [SOUND, replace(SOUND, taken=OURS)])
def test_a_sound_machine_has_nothing_to_fix(facts: Facts) -> None:
    assert {(each.level, each.fix) for each in judge(facts)} == {(Level.OK, "")}


@pytest.mark.parametrize(
    ("changes", "check", "level", "fix"),
    [
        ({"taken": (Taken(7401),)}, "ports", "problem", "ss -ltnp sport = :7401"),
        (
            {"taken": (Taken(80, is_privileged=True),), "asked": (80,)},
            "ports",
            "problem",
            "=80; or use another port",
        ),
        ({"taken": OURS, "has_cluster": True}, "ports", "problem", "--base-port"),
        ({"taken": (Taken(7401),), "address": "10.0.0.1", "is_root": False}, "ports", "unknown", "as root"),
        (
            {"docker": Program("", "not found", "get it"), "has_live_restore": False},
            "docker",
            "warning",
            "get it",
        ),
        ({"has_live_restore": False}, "live-restore", "warning", "daemon.json"),
        ({"haproxy": Program("", "not found", "get it")}, "haproxy", "warning", "get it"),
        ({"cgroups_problem": "no", "is_root": False}, "cgroups", "warning", "as root"),
        ({"missing_tools": (("ip", "iproute2"),)}, "network-tools", "warning", "install iproute2"),
        ({"wireguard_problem": "install wireguard-go"}, "network-tools", "warning", "install wireguard-go"),
        ({"broken_iptables": Program("", "no conntrack", "get it")}, "network-tools", "warning", "get it"),
        ({"cgroups_problem": "no"}, "cgroups", "warning", "read-write"),
        ({"blocks": None, "is_root": False}, "firewall", "unknown", "as root"),
        ({"blocks": FIREWALLD}, "firewall", "warning", "--change-interface=sytn+;"),
        ({"is_clock_synchronized": False}, "clock", "warning", "set-ntp"),
        ({"is_clock_synchronized": None}, "clock", "unknown", "synod status"),
        ({"disk": replace(DISK, sync_ms=(1.0, 11.0, 11.0))}, "disk", "warning", "SSD"),
        ({"disk": replace(DISK, sync_ms=(1.0, 1.0, 1000.0))}, "disk", "warning", "SSD"),
        ({"disk": replace(DISK, sync_ms=(2000.0,))}, "disk", "problem", "SSD"),
        ({"disk": replace(DISK, free_mib=511)}, "disk", "problem", "free space"),
        ({"open_files": 8_191}, "open-files", "warning", "nofile"),
    ],
)
def test_each_fault_is_one_finding_with_its_fix(
    changes: dict[str, Any], check: str, level: str, fix: str
) -> None:
    (finding,) = (each for each in judge(replace(SOUND, **changes)) if each.level is not Level.OK)
    assert (finding.check, finding.level) == (check, level) and fix in finding.fix


def test_it_passes_a_running_cluster_and_names_who_has_a_port(
    synod: Synod, here: LocalCluster, docker: Dockerd
) -> None:
    def findings(*more: str) -> tuple[int, dict[str, Any]]:
        done = synod("doctor", "--json", "--docker-socket", str(docker.socket), *more)
        assert done.json["ok"] == (done.code == 0)
        return done.code, {each["check"]: each for each in done.json["findings"]}

    _, found = findings()
    assert {found[name]["level"] for name in ("ports", "docker", "live-restore", "haproxy")} == {"ok"}
    assert found["dns"]["level"] == "warning" and "--dns" in found["dns"]["fix"]
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        code, found = findings("--port", str(port))
    assert code == 1 and found["ports"]["text"].endswith(f"(pid {os.getpid()}) has port {port}")


@pytest.mark.system
def test_what_a_user_may_not_use_is_not_called_taken_or_stopped(tmp_path: Path) -> None:
    tmp_path.chmod(0o700)
    script = (
        "import os, sys, synod.cli.cluster, synod.cli.doctor, synod.doctor.gather;"
        "from synod.cli.app import run; os.setuid(65534); run(sys.argv[1:])"
    )
    words = ["doctor", "--port", "80", "--dir", "/tmp/none", "--docker-socket", str(tmp_path / "docker.sock")]
    done = subprocess.run(
        ["unshare", "--net", sys.executable, "-c", script, *words], capture_output=True, text=True
    )
    assert "only root may listen at port 80" in done.stdout and "no permission for" in done.stdout, done


@pytest.mark.system
def test_a_directory_that_cannot_be_written_is_a_problem(synod: Synod, tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    done = synod("doctor", "--dir", str(tmp_path / "file/c"), "--docker-socket", str(tmp_path / "none"))
    assert done.code == 1 and f"problem  disk          cannot write in {tmp_path}/file: Not a dir" in done.out


@pytest.mark.system
def test_the_fix_that_it_prints_opens_the_firewall(tmp_path: Path) -> None:
    """In a network namespace of its own."""
    doctor = f"{sys.executable} -m synod doctor --dir {tmp_path} --docker-socket {tmp_path}/none"
    script = f"""
        ip link set lo up
        nft add table inet own
        nft add chain inet own way '{{ type filter hook forward priority 0; policy drop; }}'
        {doctor} | sed -n 's/^ *fix: nft/nft/p' | tee {tmp_path}/fix | sh; {doctor} --json
    """
    path = f"{os.environ['PATH']}:/usr/sbin"
    done = subprocess.run(
        ["unshare", "--net", "sh", "-c", script],
        capture_output=True,
        text=True,
        env={**os.environ, "PATH": path},
    )
    assert "inet own way" in (tmp_path / "fix").read_text(), done
    assert [it["level"] for it in json.loads(done.stdout)["findings"] if it["check"] == "firewall"] == ["ok"]


def test_control_groups_are_judged_without_making_one(tmp_path: Path) -> None:
    root, mounts = tmp_path / "cgroup", tmp_path / "mountinfo"
    root.mkdir()
    mounts.write_text(f"30 1 0:26 / {root} rw - cgroup2 cgroup2 rw\n")
    assert "no memory and cpu controllers" in Cgroups.problem(mounts, tmp_path / "none")
    (root / "cgroup.controllers").write_text("cpu memory")
    assert Cgroups.problem(mounts, tmp_path / "none") == ""
    assert [each.name for each in root.iterdir()] == ["cgroup.controllers"]
