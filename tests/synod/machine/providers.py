"""FARGATE in new clusters on machines made of namespaces, in each of the ways of docs/guides/pools.md.

``make test-providers`` and ``make conformance`` run this file; ``make test-system`` has no time for it.
"""

import json
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests.support.waiting import until
from tests.synod.cli.test_up_fargate import DEFINITION, SERVICE
from tests.synod.machine.namespaces import Host, Switch

ROOT = Path(__file__).parents[3]
EXAMPLE = f"{ROOT}/scripts/examples/provider-namespaces /var/lib/namespaces"
ECS = """
import json, pathlib, sys
from tests.support.aws import client_at
ecs = client_at("https://10.0.0.1:8400", identity=pathlib.Path("/var/lib/synod-machine/identity/operator"))
for operation, params in map(json.loads, sys.stdin):
    print(json.dumps(getattr(ecs, operation)(**params), default=str), flush=True)
"""


class Site(NamedTuple):
    server: Host
    new_host: Callable[..., Host]
    ecs: Callable[..., Any]

    def create(self, cluster: str) -> None:
        self.ecs("create_cluster", clusterName=cluster)
        self.ecs("create_service", cluster=cluster, **SERVICE)

    def service(self, cluster: str) -> Any:
        return self.ecs("describe_services", cluster=cluster, services=["own"])["services"][0]

    def destroy_once_it_runs(self, cluster: str) -> None:
        until(lambda: self.service(cluster)["runningCount"])
        self.ecs("delete_service", cluster=cluster, service="own", force=True)
        until(lambda: self.service(cluster)["status"] == "INACTIVE")
        self.ecs("delete_cluster", cluster=cluster)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    folder = tmp_path_factory.mktemp("providers")
    with ExitStack() as stack:
        switch = stack.enter_context(closing(Switch()))

        def new_host(number: int, *, systemd: bool = False) -> Host:
            host = stack.enter_context(closing(Host(folder, switch, number, systemd=systemd)))
            host.ok(f"ln -s {Path(sys.executable).with_name('synod')} /usr/local/bin/synod")
            return host

        server = new_host(1)
        server.said(server.start("synod machine create --roles server"))
        (folder / "ecs.py").write_text(ECS)
        boto = stack.enter_context(server.converse(f"{sys.executable} {folder}/ecs.py"))

        def ecs(operation: str, **params: Any) -> Any:
            print(json.dumps([operation, params]), file=boto.stdin, flush=True)
            return json.loads(boto.stdout.readline())

        # No host has Docker. A log group's lines would keep the last machine, as no worker is permanent.
        _with_group, plain = DEFINITION["containerDefinitions"]
        containers = [plain | {"dockerLabels": {"io.synod.runtime": "process"}}]
        ecs("register_task_definition", **{**DEFINITION, "containerDefinitions": containers})
        yield Site(server, new_host, ecs)


def test_without_a_provider_the_event_names_the_step(site: Site) -> None:
    site.create("fixed")
    [event, *_] = until(lambda: site.service("fixed")["events"])
    [step] = re.findall(r"`(synod join TOKEN [^`]*)`", event["message"])
    token = site.server.ok("synod machine token --json").json["token"]
    site.new_host(2, systemd=True).ok(step.replace("TOKEN", token))
    site.destroy_once_it_runs("fixed")
    site.create("fixed")
    site.destroy_once_it_runs("fixed")


def test_the_example_starts_a_machine_and_leaves_nothing_behind(site: Site) -> None:
    server = site.server
    assert server.ok(f"synod machine provider 'FARGATE={EXAMPLE}'").out == f"FARGATE={EXAMPLE}\n"
    site.create("own")
    until(lambda: site.service("own")["runningCount"])
    name = (server.folder / "own/var/namespaces/2/name").read_text().split()[-1]
    example = f"SYNOD_JOURNAL=main SYNOD_POOL=FARGATE SYNOD_CLUSTER_NAME=own SYNOD_MACHINE={name} {EXAMPLE}"
    processes = server.ok("ip netns pids synod-2").out.split()
    assert server.ok(f"{example} start && {example} list").out == f"own {name}\n"
    assert set(server.ok("ip netns pids synod-2").out.split()) <= set(processes)
    assert not server.ok(f"{example.replace('=main', '=other')} list").out
    assert "synod-agent-" not in server.ok("cat /proc/[0-9]*/cmdline; true").out
    site.destroy_once_it_runs("own")
    until(lambda: not server.ok(f"{example} list").out)
    assert not server.ok(f"{example} stop && ip netns list && ! pgrep -f 'synod [a]gent'").out


def test_a_new_host_joins_with_the_manuals_command_and_only_once(site: Site, tmp_path: Path) -> None:
    told = tmp_path / "told"
    script = f"""case $1 in
        describe) echo '{{"cpu": 1024, "memory": 1024}}';;
        start) export -p | grep ' SYNOD_' >{told}.new; mv {told}.new {told};;
    esac"""
    (tmp_path / "provider").write_text(f"#!/bin/sh\n{script}\n")
    (tmp_path / "provider").chmod(0o755)
    site.server.ok(f"synod machine provider '*={tmp_path}/provider'")
    site.create("cloud")
    until(told.exists)
    [join] = re.findall(
        r'^echo "\$SYNOD_JOIN_TOKEN".*\n.*', (ROOT / "docs/guides/pools.md").read_text(), re.M
    )
    host = site.new_host(3, systemd=True)
    for _ in range(2):
        assert "is part of cluster main: worker" in host.ok(f". {told}; {join}").out
    assert "was used already" in site.new_host(4).run(f". {told}; {join}").err
    assert host.machine_name in site.server.ok("synod machine list").out
    site.destroy_once_it_runs("cloud")
    agent = json.loads((host.data / "machine.json").read_text())["instance"]
    until(lambda: re.search(f"agent/{agent} .* revoked", site.server.ok("synod ca list").out))
    assert site.server.ok("synod machine provider --none").out == "this server has no provider\n"
    assert site.server.run(f"synod get identity/providers/scheduler/{site.server.machine_name}").code
