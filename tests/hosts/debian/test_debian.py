"""What happens to any rented machine, on Debian with systemd: its workloads must get through it."""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from agent.host.folder import read_identity
from agent.net import tunnel
from cluster.records.disk import DISK_PRESSURE
from tests.hosts.debian.guest import ADDRESS, ROUTER, Guest, running, until
from tests.hosts.debian.workloads import IMAGE, RECOVERY_S, WEB_COUNT, Site, get

# Each test has a new network namespace, and a forked command would be in that of the first.
pytestmark = [pytest.mark.system, pytest.mark.unforked, pytest.mark.timeout(7200)]

ALLOCATE = "dd if=/dev/urandom of=/dev/null bs=100M count=1 iflag=fullblock"
ONCE_READY = ("run", "--wait", "--wait-for-capacity")


def complaints(guest: Guest) -> dict[str, str]:
    """Return what `synod doctor` objects to. An emulated disk is slow, and the link has no NTP."""
    findings = json.loads(guest.run("synod doctor --json").out)["findings"]
    return {
        finding["check"]: finding["text"]
        for finding in findings
        if finding["level"] != "ok" and finding["check"] not in ("disk", "clock")
    }


def starts_tasks(site: Site) -> None:
    site.synod("service", "scale", "web", WEB_COUNT + 1, "--wait")
    site.synod("run", "--wait", "--", "true")


def was_rebooted_in_order(site: Site) -> None:
    site.is_well(lost=1)
    assert "closed" in site.guest.ok(f"ls {site.volume()}"), "the database did not get its stop timeout"
    shutdown = site.guest.ok("journalctl --boot -1 _PID=1") + site.guest.console.read_text(errors="replace")
    assert not re.findall(r".*(?:timed out\. Killing|Stopping timed out|Waiting for process).*", shutdown)
    assert "network.blocked" not in site.guest.ok("journalctl --boot --unit synod-agent")


def test_a_new_machine_is_well(site: Site) -> None:
    assert complaints(site.guest) == {}
    assert not site.guest.ok("systemctl --failed --no-legend")


@pytest.mark.parametrize("is_agent_up", [True, False], ids=["usual", "agent-stopped"])
def test_a_reboot_is_orderly_and_uses_no_attempt(site: Site, is_agent_up: bool) -> None:
    if not is_agent_up:
        site.guest.ok("systemctl stop synod-agent")
    site.guest.reboot()
    was_rebooted_in_order(site)


def test_a_power_cut_uses_no_attempt(site: Site) -> None:
    site.guest.cut_power()
    site.guest.power_on()
    site.is_well(lost=1)


def test_a_late_address_is_taken_up(site: Site) -> None:
    guest = site.guest
    guest.stop_dhcp()
    guest.cut_power()
    guest.power_on()
    until(lambda: guest.ok("journalctl --boot --unit synod-agent | grep event="), "the agent runs")
    assert ADDRESS not in guest.ok("ip address")
    guest.start_dhcp()
    site.is_well(lost=1)
    site.synod("logs", "--service", "web")
    site.synod("top")
    assert {f"{ADDRESS}:7702", f"{ADDRESS}:8002"} <= set(guest.ok("ss -Hltn").split())
    site.synod("service", "restart", "shop-app", "--wait")  # a later container finds an earlier one
    site.serves()


@pytest.mark.parametrize("verb", ["restart", "kill --signal KILL --kill-whom main"], ids=["restart", "crash"])
def test_tasks_serve_and_resolve_while_the_agent_is_away(site: Site, verb: str) -> None:
    def agent() -> str:
        return site.guest.ok("systemctl show --value --property MainPID synod-agent").strip()

    before = agent()
    with site.undisturbed():
        site.guest.ok(f"systemctl {verb} synod-agent")
        until(lambda: agent() not in (before, "0"), "another agent runs", RECOVERY_S)
        site.synod(*ONCE_READY, "--", "true")


def test_tasks_serve_and_resolve_while_the_agent_is_stopped(site: Site) -> None:
    with site.undisturbed():
        site.guest.ok("systemctl stop synod-agent")
        assert {place: get(place) for place in site.pages} == site.pages
        site.guest.ok("systemctl start synod-agent")
        site.synod(*ONCE_READY, "--", "true")


def test_tasks_serve_while_docker_restarts(site: Site) -> None:
    with site.undisturbed():
        site.guest.ok("systemctl restart docker")
        site.synod(*ONCE_READY, "--image", IMAGE, "--", "true")


def test_the_network_comes_back_after_a_restart_of_the_firewall(site: Site) -> None:
    before = site.tasks()
    site.guest.ok("systemctl restart nftables")
    site.serves()
    starts_tasks(site)
    site.is_well()
    assert before <= site.tasks()
    assert complaints(site.guest) == {}


def test_ufw_blocks_strangers_and_not_tasks(site: Site) -> None:
    def open_ports() -> set[str]:
        published = re.findall(r":(\d+)->", site.guest.ok("docker ps --format '{{.Ports}}'"))
        return {port for port in set(published) if get(f"{port}/", timeout_s=10) == "hello"}

    assert not open_ports(), "tasks answer past the balancer"
    site.guest.ok("ufw allow 22,7401,7702,8080,8081,8400/tcp; ufw --force enable")
    site.serves()
    starts_tasks(site)
    site.is_well()
    assert not open_ports(), "tasks answer past ufw and the balancer"


@pytest.mark.parametrize("image", [(), ("--image", IMAGE)], ids=["process", "container"])
def test_with_swap_the_memory_limit_still_kills(site: Site, image: tuple[str, ...]) -> None:
    site.guest.ok("fallocate -l 512M /swap; chmod 600 /swap; mkswap /swap; swapon /swap")
    done = site.run("run", "--wait", "--json", "--memory", 32, *image, "--", *ALLOCATE.split())
    assert done.returncode != 0 and "OutOfMemory" in done.stdout, done
    site.is_well()


def test_a_kill_for_memory_is_named_even_before_docker_watches_the_container(site: Site) -> None:
    slow = (
        '#!/bin/sh\\ncase " $* " in *" start "*) runc.real "$@" && exec sleep 10;; esac\\nexec runc.real "$@"'
    )
    site.guest.ok(f"r=$(command -v runc); mv $r $r.real; printf '{slow}' > $r; chmod +x $r")
    done = site.run("run", "--wait", "--json", "--memory", 32, "--image", IMAGE, "--", *ALLOCATE.split())
    assert done.returncode != 0 and "OutOfMemory" in done.stdout, done


def test_a_child_that_is_killed_for_memory_means_the_same_in_both_runtimes(site: Site) -> None:
    step = {"command": f"{ALLOCATE}; true", "memory": 32}
    job = {"name": "greedy", "tasks": {"process": step, "container": step | {"image": IMAGE}}}
    site.run("job", "run", site.job_file(job), "--wait")
    process, container = site.json("job", "attempts", "greedy")["attempts"]
    assert process["state"] in ("SUCCEEDED", "FAILED")
    assert (process["state"], process["exit_code"]) == (container["state"], container["exit_code"])


@pytest.mark.parametrize("image", [{}, {"image": IMAGE}], ids=["process", "container"])
def test_a_task_that_fills_the_disk_is_stopped_and_no_other(site: Site, image: dict[str, str]) -> None:
    before = site.tasks()
    place = "/tmp" if image else "/var/tmp"  # Debian keeps its own /tmp in memory
    fill = f"cd {place}; i=0; while :; do i=$((i + 1)); fallocate -l 256M fill.$i; sleep 0.1; done"
    job = {"name": "filler", "tasks": {"fill": {"command": fill, **image}}}
    site.run("job", "run", site.job_file(job), "--wait")
    assert DISK_PRESSURE in site.json("job", "attempts", "filler")["attempts"][0]["reason"]
    site.synod("put", "still", "writable")
    site.guest.ok("rm -f /var/tmp/fill.*")  # a process's closed files stay, and the agent warns until they go
    site.is_well()
    assert site.tasks() == before


def test_busy_processes_cause_no_election_and_end_no_lease(site: Site) -> None:
    def events() -> str:
        return site.guest.ok("journalctl --unit 'synod-*' | grep -E 'leader.elected|agent.connected|is away'")

    before = events()
    busy = "for i in $(seq 200); do while :; do :; done & done; sleep 15"
    with site.undisturbed():
        site.synod("run", "--wait", "--memory", 128, "--", "sh", "-c", busy)
    assert events() == before


@contextmanager
def neighbour(site: Site, folder: Path) -> Iterator[None]:
    """Run a second agent, on the guest's router. It allows no traffic outside its tunnel."""
    synod, endpoints = (sys.executable, "-m", "synod"), ("--endpoints", f"{ADDRESS}:7401")
    token = site.json("token", "create", "agent")["token"]
    subprocess.run([*synod, "join", token, *endpoints, "--dir", folder / "identity"], check=True)
    options = f"--runtime process --task-subnet auto --wireguard always --logs {ROUTER}:7701".split()
    own = ("--dir", folder / "agent", "--identity", folder / "identity", "--attributes", "place=router")
    options.append("--no-confine")  # its task writes to the test's directory
    try:
        with running(*synod, "agent", *endpoints, *own, *options):
            yield
    finally:
        if identity := read_identity(folder / "agent"):
            tunnel.remove(identity.instance, folder / "agent")


def test_the_kernels_wireguard_carries_containers_to_another_machine(site: Site, tmp_path: Path) -> None:
    guest, size, own_address = site.guest, 1 << 20, {"definition": {"networkMode": "awsvpc"}}
    (tmp_path / "large").write_bytes(bytes(size))
    serve = f"cd {tmp_path}; busybox httpd; hostname -I > address; sleep 900"
    far = {"command": serve, "constraints": "attribute:place == router", **own_address}
    with neighbour(site, tmp_path):
        site.synod("job", "run", site.job_file({"name": "far", "tasks": {"serve": far}}))
        address, *_ = until(lambda: (tmp_path / "address").read_text().split(), "it serves", 300)
        until(lambda: guest.ok("ip route | grep 'dev sytn.*w '"), "the tunnel is routed", 300)
        assert guest.ok("ip link show type wireguard")
        step = {"image": IMAGE, "command": f"wget -O /dev/null http://{address}/large"}
        steps = {"bridge": step, "own-address": step | own_address}
        site.synod("job", "run", site.job_file({"name": "across", "tasks": steps}), "--wait")
        _device, _peer, received, _sent = guest.ok("wg show all transfer").split()
        assert int(received) > len(steps) * size
        site.synod("job", "cancel", "far")
        until(lambda: site.attempts("far") == {"serve": ["CANCELLED"]}, "it has stopped", 300)


def test_an_upgrade_keeps_the_tasks_and_the_next_reboot_is_orderly(released_site: Site) -> None:
    site, guest = released_site, released_site.guest
    before = site.tasks()
    site.install("current.run")
    guest.ok("synod machine upgrade")
    site.is_well()
    assert site.tasks() == before
    home = guest.ok("readlink /usr/local/bin/synod").strip()
    for program in ("node", "scheduler", "api", "agent", "balancer"):
        assert home in guest.ok(f"cat /proc/$(systemctl show --value -p MainPID synod-{program})/cmdline")
    starts_tasks(site)
    guest.reboot()
    was_rebooted_in_order(site)
