"""Turns a machine's facts into findings, each with its fix. PURE."""

import statistics
from collections.abc import Iterator, Sequence
from enum import StrEnum

from journal.util.lazy import dataclass
from synod.doctor.facts import Disk, Facts, Program

SYNC_MS_SLOW = 10.0
"""Every commit waits for a sync, so a median above this limits a client to under 100 writes a second."""
SYNC_MS_STALLED = 1_000.0
FREE_MIB_MIN = 512
"""These two are the limits of a node's alarms ``disk_slow`` and ``disk_nearly_full``."""
OPEN_FILES_MIN = 8_192
OTHER_PORTS = "other ports: synod up --base-port PORT, in a new --dir"


class Level(StrEnum):
    OK = "ok"
    UNKNOWN = "unknown"
    WARNING = "warning"
    """Synod runs, without something."""
    PROBLEM = "problem"
    """A cluster would not start, or not stay up."""


@dataclass(frozen=True, slots=True)
class Finding:
    check: str
    level: Level
    text: str
    fix: str = ""


def judge(facts: Facts) -> list[Finding]:
    """Return at least one finding for each check that applies."""
    return [
        *_ports(facts),
        _program("docker", facts.docker, "images are not run"),
        *([_live_restore(facts)] if facts.docker.found else []),
        _program("haproxy", facts.haproxy, "services cannot be exposed"),
        _program("restic", facts.restic, "volumes cannot be backed up or restored here"),
        *([] if facts.serves_dns is None else [_dns(facts.serves_dns)]),
        _network_tools(facts.missing_tools, facts.broken_iptables, facts.wireguard_problem),
        _cgroups(facts),
        *_firewall(facts),
        _clock(facts.is_clock_synchronized),
        _disk(facts.disk),
        _open_files(facts.open_files),
    ]


def _ports(facts: Facts) -> Iterator[Finding]:
    if not facts.has_address:
        text = f"this machine joined with the address {facts.address}, and no longer has it"
        yield Finding(
            "ports", Level.PROBLEM, text, "give it back, or run `synod machine leave` and join again"
        )
        return
    # On a server there is no local cluster, and Synod's own processes have these ports by right.
    wrong = [each for each in facts.taken if facts.has_cluster or not each.is_synod]
    if facts.address and not facts.is_root and any(not (it.holder or it.is_privileged) for it in wrong):
        yield Finding("ports", Level.UNKNOWN, "only root can see whether Synod has them", "run this as root")
        return
    for each in wrong:
        text = f"{each.holder or 'another program'} has port {each.port}"
        fix = "stop it" if each.holder else f"find it with `sudo ss -ltnp sport = :{each.port}`, and stop it"
        if each.is_privileged:
            text = f"only root may listen at port {each.port}"
            fix = f"sudo sysctl net.ipv4.ip_unprivileged_port_start={each.port}"
        other = "another port" if each.port in facts.asked else "" if facts.address else OTHER_PORTS
        yield Finding("ports", Level.PROBLEM, text, f"{fix}; or use {other}" if other else fix)
    if not wrong:
        where = f" of {facts.address}" if facts.address else ""
        how = "free, or Synod's" if facts.taken or facts.has_cluster else "free"
        yield Finding("ports", Level.OK, f"{len(facts.ports)} ports{where} are {how}")


def _program(check: str, program: Program, effect: str) -> Finding:
    if program.found:
        return Finding(check, Level.OK, program.found)
    return Finding(check, Level.WARNING, f"{program.problem}, so {effect}", program.fix)


def _live_restore(facts: Facts) -> Finding:
    if facts.has_live_restore:
        return Finding("live-restore", Level.OK, "containers survive a restart of Docker")
    fix = 'set "live-restore": true in /etc/docker/daemon.json, then: sudo systemctl reload docker'
    return Finding("live-restore", Level.WARNING, "off, so a restart of Docker stops every container", fix)


def _dns(is_served: bool) -> Finding:
    if is_served:
        return Finding("dns", Level.OK, "the local cluster's agents have --dns")
    text = "off, so Service Connect and Cloud Map names do not resolve in tasks"
    return Finding("dns", Level.WARNING, text, "if you use them, run as root: synod up --dns 8600")


def _network_tools(
    missing: Sequence[tuple[str, str]], broken_iptables: Program | None, wireguard_problem: str
) -> Finding:
    if broken_iptables:
        text = f"iptables does not work, so this machine cannot be a worker: {broken_iptables.problem}"
        return Finding("network-tools", Level.WARNING, text, broken_iptables.fix)
    if wireguard_problem and not missing:
        text = "no WireGuard, so this machine cannot be a worker of a cluster that encrypts tasks' traffic"
        return Finding("network-tools", Level.WARNING, text, wireguard_problem)
    if not missing:
        return Finding("network-tools", Level.OK, "iptables and ip are installed")
    names, packages = zip(*missing, strict=True)
    text = f"{' and '.join(names)} not found, so this machine cannot be a worker, and tasks share its network"
    return Finding("network-tools", Level.WARNING, text, f"sudo apt-get install {' '.join(packages)}")


def _cgroups(facts: Facts) -> Finding:
    if not facts.cgroups_problem:
        return Finding("cgroups", Level.OK, "memory and cpu of processes can be limited")
    fix = "run the agent as root"
    if facts.is_root:
        fix = "mount /sys/fs/cgroup read-write; if a controller is missing, boot with cgroup_enable=memory"
    return Finding("cgroups", Level.WARNING, f"{facts.cgroups_problem}, so processes have no limits", fix)


def _firewall(facts: Facts) -> Iterator[Finding]:
    if facts.blocks is None:
        fix = "install nft: apt-get install nftables" if facts.is_root else "run this as root"
        yield Finding("firewall", Level.UNKNOWN, "its rules cannot be read", fix)
    elif not facts.blocks:
        yield Finding("firewall", Level.OK, "no nftables chain drops tasks' packets")
    for bridge, block in facts.blocks or ():
        yield Finding("firewall", Level.WARNING, block.describe(bridge), block.remedy(bridge))


def _clock(is_synchronized: bool | None) -> Finding:
    if is_synchronized is None:
        return Finding("clock", Level.UNKNOWN, "the kernel does not say", "compare clocks: synod status")
    if is_synchronized:
        return Finding("clock", Level.OK, "synchronized")
    text = "not synchronized, so it may drift from other machines"
    return Finding("clock", Level.WARNING, text, "sudo timedatectl set-ntp true")


def _disk(disk: Disk) -> Finding:
    if disk.error:
        text = f"cannot write in {disk.directory}: {disk.error}"
        return Finding("disk", Level.PROBLEM, text, "fix that, or choose another --dir")
    if disk.free_mib < FREE_MIB_MIN:
        text = f"{disk.directory} has {disk.free_mib} MiB free, expected at least {FREE_MIB_MIN}"
        return Finding("disk", Level.PROBLEM, text, "free space; for a new cluster, choose another --dir")
    median, slowest = statistics.median(disk.sync_ms), max(disk.sync_ms)
    text = f"a sync in {disk.directory} takes {median:.1f} ms (slowest of {len(disk.sync_ms)}: {slowest:.1f})"
    if median <= SYNC_MS_SLOW and slowest < SYNC_MS_STALLED:
        return Finding("disk", Level.OK, text)
    level = Level.PROBLEM if median >= SYNC_MS_STALLED else Level.WARNING
    fix = "put the nodes' --dir on a local SSD that nothing else keeps busy"
    return Finding("disk", level, f"{text}, and every commit waits for one", fix)


def _open_files(limit: int) -> Finding:
    if limit >= OPEN_FILES_MIN:
        return Finding("open-files", Level.OK, f"the limit is {limit}")
    fix = "add `* hard nofile 65536` to /etc/security/limits.conf and log in again"
    return Finding("open-files", Level.WARNING, f"the limit is {limit}, so few clients can connect", fix)
