"""Compose projects in containers, by the commands."""

import os
from pathlib import Path

import httpx
import pytest

from synod.local.state import free_ports
from tests.dockerd import IMAGE, dockerd
from tests.support.waiting import until
from tests.synod.cli.conftest import synod
from tests.volumes.world import Site, local_cluster, rows

pytestmark = pytest.mark.system


__all__ = ["synod"]

SHOP = """
name: %s
x-all: &all {image: "${IMAGE}", stop_grace_period: 1s, environment: {RELEASE: "${RELEASE}"}}
volumes: {data: {}}
services:
"""
WEB = """
  web:
    <<: *all
    command: sh -c 'cd /tmp; httpd; while sleep 0.2; do wget -qO got db:5432/rows && mv got rows; done'
    ports: ["${PORT}:80"]
"""
DB = """
  %s:
    <<: *all
    volumes: ["data:/data", "/own"]
    command:
      - sh
      - -c
      - |
        mkdir /data/lock || echo second-writer >> /data/rows
        trap 'sleep 0.5; rmdir /data/lock; exit' TERM
        echo $$RELEASE | tee -a /own/rows >> /data/rows
        httpd -p 5432 -h /data; sleep 3600 & wait
    stop_grace_period: 20s
"""


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with dockerd() as engine, local_cluster(tmp_path_factory.mktemp("c"), [engine.socket], "off") as cluster:
        yield cluster, engine


@pytest.fixture
def site(running, synod, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SYNOD_DIR", str(running[0].folder))
    for name, value in {"IMAGE": IMAGE, "RELEASE": "1", "PORT": str(free_ports(1)[0])}.items():
        monkeypatch.setenv(name, value)
    return Site(running[0], synod)


def served(wanted):
    def get():
        try:
            return httpx.get(f"http://127.0.0.1:{os.environ['PORT']}/rows", trust_env=False).text.split()
        except httpx.TransportError:
            return None

    until(lambda: get() == wanted)


def data(running, name):
    [volume] = (running[1].folder / "data" / "volumes").glob(name)
    return rows(volume / "_data")


def test_a_project_from_up_to_down(site, running, monkeypatch):
    """web finds db by name, seed runs once, and db keeps its data through a release, a rename and `down`."""
    seed = (
        "  seed: {<<: *all, command: [sh, -c, 'echo seeded >> /d/rows'], volumes: [/d], depends_on: [db]}\n"
    )
    file = Path("compose.yaml")
    file.write_text(
        SHOP % "shop" + WEB + "    depends_on: {seed: {condition: service_completed_successfully}}"
    )
    file.write_text(file.read_text() + DB % "db" + seed)
    done = site.must("apply", "--wait")
    assert "project shop: up" in done.out and "shop-web: waits for service shop-seed to succeed" in done.err
    served(["1"])
    assert site.must("apply").out.endswith("nothing to change\n")
    shown = site.must("project", "show", "shop", "--json").json["members"]
    assert {it["name"]: it["health"] for it in shown} == {"db": "steady", "seed": "finished", "web": "steady"}
    assert data(running, "shop_seed*") == ["seeded"]

    monkeypatch.setenv("RELEASE", "2")
    file.write_text(SHOP % "shop" + DB % "pg")
    assert "service shop-db: removed" in site.must("apply", "--wait").out
    until(lambda: data(running, "shop_data") == ["1", "2"])
    assert site.must("project", "list").out.splitlines()[-1].split()[:2] == ["shop", "up"]
    site.must("project", "down", "shop")
    assert not site.must("service", "list", "--json").json["services"]

    Path("compose.override.yaml").write_text("services: {bad: {image: '${IMAGE}', command: sh -c 'exit 7'}}")
    Path("more.yaml").write_text(
        "services: {pg: {depends_on: {bad: {condition: service_completed_successfully}}}}"
    )
    done = site.synod("apply", "--wait", "compose.yaml", "compose.override.yaml", "more.yaml")
    assert done.code == 1 and "project shop is not up: bad: 1 task exited with code 7" in done.err
    assert "`synod logs --service shop-bad` shows its output" in done.err
    site.must("apply", "--wait", "compose.yaml")
    until(lambda: data(running, "shop_data") == ["1", "2", "2"])
    assert "project shop: removed" in site.must("project", "down").out


def test_a_cluster_without_keys_refuses_secrets(site):
    text = f"services: {{a: {{image: {IMAGE}, secrets: [a]}}}}\nsecrets: {{a: {{environment: RELEASE}}}}"
    done = site.synod("apply", "-p", "keyless", "-", stdin=text)
    assert done.code and "cannot be encrypted" in done.err and "Nothing was changed" in done.err


@pytest.mark.long
@pytest.mark.parametrize(
    ("keys", "reason"),
    [
        ("post_start: [{command: 'false'}]", "post_start[0] failed: exit code 1"),
        ("post_start: [{command: 'true', user: absent}]", "post_start[0] failed"),
        (
            "volumes: [{type: bind, source: ./absent, target: /a, bind: {create_host_path: false}}]",
            "not exist",
        ),
    ],
)
def test_a_service_that_cannot_start_as_its_file_says_is_not_up(site, keys, reason):
    service = f"image: {IMAGE}, init: true, command: sleep 600, {keys}"
    Path("compose.yaml").write_text(f"name: failing\nservices: {{app: {{{service}}}}}")
    done = site.synod("apply", "--wait")
    site.must("project", "down")
    assert done.code == 1 and reason in done.err and not Path("absent").exists()
    if "exit code" in reason:
        assert "(exit code" not in done.err and "synod logs" not in done.err
