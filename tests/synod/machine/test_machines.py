"""The life of a cluster of machines, from `make dist` on, by the commands of docs/guides/deploy.md.

It is one test, whose steps build on each other. Machine 3 has the stand-in for systemd.
The journal's directory is a mount point on machine 2, and a link on machine 3.
"""

import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import zipfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import NamedTuple

import pytest

from synod import __version__
from tests.support.small_disk import small_disk
from tests.support.waiting import until
from tests.synod.machine.forked import forked
from tests.synod.machine.namespaces import PYTHON, Host, Switch
from tests.synod.machine.strangers import open_files, open_ports

pytestmark = [pytest.mark.system, pytest.mark.timeout(1800)]  # it also builds and installs Synod

ROOT = Path(__file__).parents[3]
DATA = "/var/lib/synod-machine"
DISK = "/var/lib/disk"
HAPROXY_USER = f"stat -c %U /proc/$(cat {DATA}/balancer/haproxy.pid)"
SERVE = (
    "import os, http.server as h; h.test(h.SimpleHTTPRequestHandler, port=int(os.environ['SYNOD_PORT_80']))"
)
WEB = {
    "taskDefinition": {
        "family": "web",
        "containerDefinitions": [
            {
                "name": "web",
                "image": "none",
                "dockerLabels": {"io.synod.runtime": "process"},
                "memory": 64,
                "healthCheck": {"command": ["CMD", "/bin/true"], "interval": 5},
                "command": [str(PYTHON), "-c", SERVE],
                "portMappings": [{"containerPort": 80}],
            }
        ],
    },
    "service": {"serviceName": "web", "taskDefinition": "web", "desiredCount": 2},
}


class Site(NamedTuple):
    m1: Host
    m2: Host
    m3: Host
    m4: Host
    installer: Path
    token: str


def manual(start: str, guide: str = "deploy", **words: object) -> str:
    """Return a guide's command that begins so, without sudo, and with ``words`` for its placeholders."""
    page = (ROOT / f"docs/guides/{guide}.md").read_text()
    line = re.search(rf"^\$ (?:sudo )?({re.escape(start)}[^#\n]*)", page, re.M)
    assert line, start
    return re.sub(r"synod-\S*…\S*|FILE", lambda _: str(words["it"]), line[1].strip())


def machines(host: Host) -> dict[str, dict[str, object]]:
    return {it["name"][:2]: it for it in host.ok("synod machine list --json").json["machines"]}


def serves(client: Host, edge: Host) -> bool:
    with (
        client.network(),
        closing(HTTPConnection(edge.address, 8080, timeout=5)) as connection,
        suppress(OSError, HTTPException),
    ):
        connection.request("GET", "/")
        with connection.getresponse() as response:
            return response.status == 200
    return False


def tasks(host: Host) -> set[str]:
    listed = host.ok("synod ps --json").json["tasks"]
    return {task["task"] for task in listed if task["last_status"] == task["desired_status"] == "RUNNING"}


def is_steady(host: Host) -> bool:
    return "steady" in host.ok("synod service list").out and len(tasks(host)) == 2


def build_installer(source: Path, folder: Path) -> Path:
    command, quick = [sys.executable, source / "scripts/dist.py", folder], {**os.environ, "CFLAGS": "-O0"}
    built = subprocess.run(command, env=quick, capture_output=True, text=True)
    assert built.returncode == 0, built.stderr
    return Path(built.stdout.strip())


@contextmanager
def installed(folder: Path, *, shared: bool = False, count: int = 4) -> Iterator[tuple[list[Host], Path]]:
    """Give machines on which Synod is installed, and its installer. ``shared``: only one unpacks it."""
    installer = build_installer(ROOT, folder)
    with ExitStack() as stack:
        if shared:
            stack.enter_context(small_disk(folder / "opt", 1024))
        switch = stack.enter_context(closing(Switch()))
        numbers = range(1, count + 1)
        hosts = [stack.enter_context(closing(Host(folder, switch, n, systemd=n == 3))) for n in numbers]
        for host in hosts:
            if shared:
                host.ok(f"mkdir /opt/synod && mount --bind {folder}/opt /opt/synod && chmod 755 /opt/synod")
            host.ok(manual("sh ", it=installer))
        yield hosts, installer
    installer.unlink()


@pytest.fixture
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """The machines share an installation and a fork server."""
    with installed(tmp_path_factory.mktemp("machines"), shared=True) as (hosts, installer):
        m1, m2, m3, m4 = hosts
        m2.ok(f"mkdir -p {DATA}/node {DISK}/lost+found && mount --bind {DISK} {DATA}/node")
        m3.ok(f"mkdir -p {DATA} {DISK} && ln -s {DISK} {DATA}/node")
        python = [*m4.with_its_files, m4.ok("ls /opt/synod/*/bin/python").out.strip()]
        with forked(hosts, python):
            created = m1.said(m1.start(manual("synod machine create")))
            [token] = re.findall(r"sudo synod join (\S+)", created)
            yield Site(m1, m2, m3, m4, installer, token)


def two_commands_a_machine_make_a_cluster_of_three(site: Site) -> None:
    m1, m2, m3, *_ = site
    join = manual("synod join", it=site.token)
    m2.said(m2.start(join), "the node is ready")
    m2.interrupt()
    assert "does not survive the loss" in m2.said(m2.start(f"/usr/local/bin/{join}"))  # not forked
    assert site.token not in m2.ok("cat /proc/[0-9]*/cmdline; true").out
    assert machines(m1)["m2"]["node"] == "2 (learner)"
    assert "survives the loss of 1" in m3.ok(join).err
    assert [(it["node"], it["roles"], it["health"]) for it in machines(m2).values()] == [
        (f"{node} (voter)", ["server", "worker", "edge"], "ok") for node in (1, 2, 3)
    ]
    status = m1.ok("synod status --wait")  # it has not updated its endpoints since the others joined
    assert "TLS: require" in status.err and status.out.count("voter") == 3
    [alarm] = re.findall("alarm: .*", status.err)
    assert "no backup exists on another machine" in alarm
    assert "is part of cluster main" in m3.ok("synod join -", site.token).out


def what_is_installed_is_the_wheel(site: Site) -> None:
    [wheel] = site.installer.parent.glob("synod-*.whl")
    with zipfile.ZipFile(wheel) as packed:
        names = packed.namelist()
        sums = "".join(f"{hashlib.sha256(packed.read(name)).hexdigest()}  {name}\n" for name in names)
    site.m4.ok("cd /opt/synod/*/lib/*/site-packages && sha256sum --check --quiet", sums)
    assert {"synod/api/console/static/index.html", "journal/space/plain.compiled"} <= set(names)


def the_units_are_valid_and_enabled(site: Site) -> None:
    units = [f"synod-{it}.service" for it in ("node", "scheduler", "api", "agent", "balancer")]
    calls = site.m3.ok("cat /run/systemd/calls").out.splitlines()
    for unit in (*units, "synod-machine.timer"):
        assert calls.index("daemon-reload") < calls.index(f"enable {unit}") < calls.index(f"start {unit}")
    verified = site.m3.ok("systemd-analyze verify /etc/systemd/system/synod-*")
    assert not [line for line in verified.err.splitlines() if "synod" in line and "Subgroup" not in line]
    assert site.m3.ok(f"stat -c %U {DATA}/node/CURRENT {DATA}/identity/operator").out.split() == [
        "synod",
        "root",
    ]


def a_program_reads_only_its_own_keys(site: Site, program: str) -> None:
    user = site.m3.ok(f"stat -c %U /proc/$(cat /run/systemd/synod-{program}.service)").out.strip()
    assert user == f"synod-{program}"
    readable = f"find {DATA}/identity {DISK} -type f -readable -exec grep -l -e PRIVATE -e MANIFEST {{}} +"
    files = site.m3.run(f"cd / && setpriv --reuid {user} --regid {user} --init-groups {readable}").out.split()
    assert {str(Path(file).parent) for file in files} == {f"{DATA}/identity/{program}"}


def a_laptop_needs_only_what_joining_prints(site: Site) -> None:
    invitation = site.m1.ok(manual("synod token create operator"))
    [join] = re.findall(r"synod join .*", invitation.out + invitation.err)
    [export] = re.findall(
        r"export .*", site.m4.ok(f"mkdir '/run/my work' && cd '/run/my work' && {join}").err
    )
    assert "web" in site.m4.ok(f"{export}; synod apply --dry-run -", json.dumps(WEB["taskDefinition"])).out
    for command in ("console --print", "user create me --read-only --no-profile"):
        assert f"https://{site.m1.address}:8400" in site.m4.ok(f"{export}; synod {command}").out
    assert site.m4.ok(f"{export}; synod machine list").out.count(f" {__version__}") == 3
    assert "SYNOD_IDENTITY" in site.m4.run(f"{export}; unset SYNOD_IDENTITY; synod get a").err


def a_token_admits_no_more_than_it_says(site: Site) -> None:
    done = site.m4.run(f"synod join {site.token} --address 127.0.0.1")
    assert done.code == 1 and "cannot reach this machine at 127.0.0.1" in done.err, done
    done = site.m4.run(f"synod join {site.token}")
    assert done.code == 1 and "it has admitted all the servers that it is for (2)" in done.err, done
    token = site.m1.ok("synod machine token --json").json["token"]
    done = site.m4.run(f"synod join {token} --roles server")
    assert done.code == 64 and "this token gives only worker" in done.err, done
    done = site.m3.run("synod machine create --cluster other")
    assert done.code == 1 and "is part of cluster main" in done.err, done


def a_service_outlives_the_first_machine_and_others_still_join(site: Site) -> None:
    m1, m2, m3, m4, *_ = site
    for kind, record in WEB.items():
        m1.ok(f"cat > /run/{kind}.json && synod apply /run/{kind}.json", json.dumps(record))
    m1.ok("synod expose web --port 8080 --drain 0 --wait")
    until(lambda: all(serves(m4, edge) for edge in (m1, m2, m3)))
    until(lambda: is_steady(m1))
    m1.close()
    until(lambda: m2.run("synod put after loss").code == 0)
    with ThreadPoolExecutor() as pool:  # each waits some seconds for the lost machine
        refused = (
            pool.submit(m2.run, "synod machine remove m3 --force"),
            pool.submit(m3.run, "synod machine leave"),
        )
        renewed = pool.submit(m2.ok, f"synod ca renew --identity {DATA}/identity/scheduler")
        worker = m2.ok(manual("synod machine token")).out.removeprefix("sudo ").strip()
        log = m4.start(worker)
    renewed.result()
    for done in (each.result() for each in refused):
        assert "the majority would be lost (down: node 1)" in done.err and "the tasks" not in done.err, done
    assert "is part of cluster main: worker" in m4.said(log)
    assert m4.ok("synod status").out.count("voter") == 3
    assert "Run it on a server" in m4.run("synod machine token").err
    m2.ok("synod machine remove m1 --force")
    assert list(machines(m3)) == ["m2", "m3", "m4"]
    until(lambda: is_steady(m2) and serves(m4, m2) and serves(m4, m3))
    for host in (m2, m3, m4):
        host.ok("synod machine tend")
        assert (host.data / "endpoints").read_text() == "SYNOD_ENDPOINTS=10.0.0.2:7401,10.0.0.3:7401\n"


def every_port_and_file_is_closed_to_strangers(site: Site) -> None:
    for host in site.m2, site.m3:  # without systemd, and with it
        of_tasks = host.run("grep -aohP 'SYNOD_PORT_80=\\K\\d+' /proc/[0-9]*/environ").out.split()
        faults = open_ports(host, site.m4, exposed={8080, *map(int, of_tasks)})
        faults += open_files(host, DATA, DISK, "/run/synod*")
        public = {
            f"{DATA}/{name}" for name in ("machine.json", "endpoints")
        }  # its programs' users read these
        assert {*faults} <= public, "\n".join(faults)


def an_upgrade_restarts_the_programs_and_no_task(site: Site) -> None:
    before, agent = tasks(site.m2), (site.m4.data / "run/agent.process").read_text()
    unit = "synod-balancer.service"  # as an earlier version wrote it
    site.m3.ok(f"systemctl disable {unit} && kill $(cat {DATA}/balancer/haproxy.pid)")
    site.m3.ok(f"flock {DATA}/balancer/haproxy.lock true")
    site.m3.ok(f"sed -i -E 's/synod-balancer(:|$)/synod\\1/' /etc/systemd/system/{unit}")
    site.m3.ok(f"systemctl start {unit}")
    until(lambda: serves(site.m4, site.m3) and site.m3.run(HAPROXY_USER).out == "synod\n")
    upgrade, place = manual("synod machine upgrade"), "synod/upgrade/line/0000000000001"
    site.m2.ok(f"synod put {place} {site.m3.machine_name}")  # as a command leaves it that was killed
    assert f"{site.m3.machine_name} is being upgraded" in site.m2.run(upgrade).err
    with ThreadPoolExecutor() as pool:
        server, worker = (pool.submit(host.ok, upgrade) for host in (site.m3, site.m4))
        until(lambda: "restart synod-scheduler" in site.m3.ok("cat /run/systemd/calls").out or server.done())
        assert "is being upgraded" in site.m2.run(upgrade).err
    assert all("runs version" in each.result().out for each in (server, worker))
    assert "restart synod-node.service" in site.m3.ok("cat /run/systemd/calls").out
    assert (site.m4.data / "run/agent.process").read_text() != agent
    assert tasks(site.m2) == before
    until(lambda: serves(site.m4, site.m3) and site.m3.run(HAPROXY_USER).out == "synod-balancer\n")


def backups_are_taken_and_watched(site: Site) -> str:
    """Return the path of the last one."""
    _, m2, m3, *_ = site
    [_scheduled] = until(lambda: list(m2.data.glob("backups/*.synod")))
    backup = m2.ok("synod machine backup --keep 1").out.split()[-1]
    assert [file.name for file in m2.data.glob("backups/*")] == [Path(backup).name]
    m2.ok("synod put after backup")
    [name] = (it["name"] for it in machines(m2).values() if it["address"] == m2.address)
    late = {**json.loads(m2.ok(f"synod get synod/machine/{name}").out), "backup_due_since": 0}
    m2.ok(f"synod put synod/machine/{name} '{json.dumps(late)}'")
    assert f"alarm: machine {name} has taken no backup" in m3.ok("synod status").err
    assert "has a leader" in m2.run(f"synod machine restore {backup}").err
    return backup


def all_journal_disks_are_lost_and_the_cluster_comes_back_as_it_was(site: Site, backup: str) -> None:
    _, m2, m3, m4, *_ = site
    before = tasks(m2)
    m2.ok("synod run -- sleep 600")
    [late_task] = until(lambda: tasks(m2) - before)
    copy = shutil.copy(m2.data / "backups" / Path(backup).name, m3.folder)
    keys = {file: file.read_bytes() for file in m4.data.glob("identity/*/identity.pem")}
    m3.ok(f"kill -9 $(cat /run/systemd/synod-node.service); rm {DATA}/node/CURRENT")
    assert "node 3" in m2.run("synod machine upgrade").err
    assert "node 2 still runs" in until(
        lambda: (said := m3.run(f"synod machine restore {copy}").err) and "has a leader" not in said and said
    )
    assert m2.interrupt() == 0
    m2.ok(f"rm {DATA}/node/CURRENT")
    assert backup in m2.run("synod machine restore").err
    m2.said(m2.start(f"synod machine restore {backup}"))
    m3.ok("synod machine restore")
    assert m3.ok("synod get after").out.strip() == "loss"
    until(lambda: [it["health"] for it in machines(m3).values()] == ["ok"] * 3)
    assert [it["node"] for it in machines(m3).values()] == ["101 (voter)", "102 (learner)", None]
    assert until(lambda: late_task in (now := tasks(m2)) and now) == {*before, late_task}
    m2.ok(f"synod stop {late_task}")
    until(lambda: serves(m4, m3))
    mark = json.loads((m2.data / "machine.json").read_text())["mark"]
    until(lambda: m4.run("synod machine tend").code == 0)
    assert mark and all(mark in (host.data / "machine.json").read_text() for host in (m3, m4))
    until(lambda: machines(m3)["m4"]["health"] == "ok")
    for host in (m2, m3):
        host.ok(f"ls {DISK}/CURRENT {DISK}/lost-*/MANIFEST-*")
    assert keys and all(file.read_bytes() == key for file, key in keys.items())


def machines_leave_down_to_the_last_server(site: Site, last_node: int) -> None:
    _, m2, m3, m4, *_ = site
    m2.ok("synod service scale web 0")
    assert f"machine remove {m4.machine_name}` on one (10.0.0.2, " in m4.run("synod machine leave").err
    m2.ok("synod instance drain m4")
    assert machines(m2)["m4"]["health"] == "draining"
    m2.ok("synod machine remove m4")
    m4.ok("synod machine leave")
    m2.ok(manual("synod machine leave"))
    assert (m2.ended(), m4.ended()) == (0, 0)
    assert not (m2.data / "identity").exists() and not serves(m4, m2)
    assert [(name, it["node"]) for name, it in machines(m3).items()] == [("m3", f"{last_node} (voter)")]
    listed = m3.ok("synod ca list").out
    assert {line.split()[-1] for line in listed.splitlines() if re.search("/m[124]-", line)} == {"revoked"}
    assert "is the last server" in m3.run("synod machine leave").err
    m3.run(f"synod revoke operator/{machines(m3)['m3']['name']}")
    until(lambda: "revoked" in m3.run("synod get after").err)
    assert f"cannot remove its node {last_node}" in m3.run("synod machine leave").err
    assert "synod machine remove m3" in m3.ok(f"ls {DISK}/CURRENT && synod machine leave --force").out
    assert [host.ok(f"ls -A {DISK}").out for host in (m2, m3)] == ["lost+found\n", ""]
    assert m3.run("ls /etc/systemd/system | grep synod").out == ""


def a_damaged_installer_installs_nothing(site: Site) -> None:
    done = site.m4.run(f"head -c 100000 {site.installer} > /run/cut.run; sh /run/cut.run")
    assert done.code == 1 and "incomplete or damaged" in done.err, done


def the_installer_refuses_a_python_that_only_root_can_run(site: Site) -> None:
    site.m4.ok(f"mkdir -m 700 /run/private && cp {PYTHON} /run/private/python")
    site.m4.ok(f"ln -s {PYTHON.parents[1]}/lib /run/lib")  # where the copy looks for its libraries
    done = site.m4.run(f"PYTHON=/run/private/python sh {site.installer}")
    assert done.code == 1 and "other users cannot run /run/private/python" in done.err


def the_installer_runs_no_code_of_the_current_directory(site: Site) -> None:
    site.m4.ok(f"cd /run && echo 'raise SystemExit(7)' > venv.py && sh {site.installer}")


def test_a_cluster_of_machines_from_its_installer_to_its_last_server(site: Site) -> None:
    two_commands_a_machine_make_a_cluster_of_three(site)
    what_is_installed_is_the_wheel(site)
    the_units_are_valid_and_enabled(site)
    for program in ("scheduler", "api", "balancer"):
        a_program_reads_only_its_own_keys(site, program)
    a_laptop_needs_only_what_joining_prints(site)
    a_token_admits_no_more_than_it_says(site)
    a_service_outlives_the_first_machine_and_others_still_join(site)
    every_port_and_file_is_closed_to_strangers(site)
    an_upgrade_restarts_the_programs_and_no_task(site)
    backup = backups_are_taken_and_watched(site)
    all_journal_disks_are_lost_and_the_cluster_comes_back_as_it_was(site, backup)
    machines_leave_down_to_the_last_server(site, 102)
    a_damaged_installer_installs_nothing(site)
    the_installer_refuses_a_python_that_only_root_can_run(site)
    the_installer_runs_no_code_of_the_current_directory(site)
