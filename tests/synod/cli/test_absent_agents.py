"""`synod status` warns of an ECS cluster whose agents are all unreachable."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from cluster import keys
from cluster.records import ContainerInstance, InstanceStatus
from journal import sync
from journal.offers import Offer, Put
from synod.admin import absent_agents
from synod.local import LocalCluster
from tests.support.waiting import until
from tests.synod.cli.conftest import FAST, Synod


def test_status_warns_while_no_agent_of_a_cluster_is_reachable(synod: Synod, tmp_path: Path) -> None:
    options = ("--lease-ttl", "2")
    cluster = LocalCluster.create(
        tmp_path / "c", nodes=1, agents=1, tls="require", node_args=FAST, agent_args=options
    )
    here = ("--dir", str(cluster.folder), "--timeout", "60")

    def warned() -> list[str]:
        return [each["name"] for each in synod("status", "--json", *here).json.get("warnings", ())]

    try:
        cluster.start()
        cluster.wait_ready(120)
        cluster.wait_agents(120)
        until(lambda: not {"no_agent", "agents_unknown"} & {*warned()})
        cluster.kill_agent(1)
        until(lambda: "no_agent" in warned())
        until(lambda: "warning: No agent of cluster default is reachable" in synod("status", *here).err)
    finally:
        cluster.stop()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    cluster = LocalCluster.create(tmp_path_factory.mktemp("bare"), nodes=1, node_args=FAST)
    try:
        cluster.start()
        cluster.wait_ready(120)
        yield cluster
    finally:
        cluster.stop()


@pytest.mark.parametrize("page_keys", [1, 2, 3, 7, 256])
def test_each_cluster_is_judged_without_reading_its_tasks(
    page_keys: int, cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def instance(name: str, id_: str, status: InstanceStatus = InstanceStatus.ACTIVE) -> Put:
        return Put(keys.instance(name, id_), ContainerInstance(registered_resources=(), status=status).pack())

    names = ("up", "up-not", "up0", "drains", "retired", "empty", "broken")
    puts = [
        *(Put(keys.cluster(name), b"") for name in names),
        *(Put(keys.away(name, f"i{n}"), b"") for name in names for n in range(20)),
        *(Put(keys.cluster(name) + b"/task/i/%d" % n, b"") for name in names for n in range(20)),
        *(instance("up", id_) for id_ in "ab"),
        Put(keys.alive("up", "b"), b""),
        instance("up-not", "a"),
        *(instance("up0", id_, InstanceStatus.INACTIVE) for id_ in "abcd"),
        instance("up0", "e"),
        instance("drains", "a", InstanceStatus.DRAINING),
        instance("retired", "a", InstanceStatus.INACTIVE),
        Put(keys.instance("broken", "a"), b"\xff"),
    ]
    monkeypatch.setattr(absent_agents, "PAGE_KEYS", page_keys)
    with sync.connect(cluster.endpoints) as journal:
        journal.offer(Offer(tuple(puts)), timeout_s=60)
    scan, pages = absent_agents.scan_at(cluster.endpoints[0], cluster.cluster_id, 120, None), []

    def counted(start: bytes, end: bytes, with_values: bool):
        pages.append(start)
        return scan(start, end, with_values)

    assert absent_agents.clusters_without_agents(counted) == ["drains", "up-not", "up0"]
    assert len(pages) <= 6 * len(names)


def test_its_prefixes_are_those_of_the_keys() -> None:
    assert keys.alive("c", "i") == absent_agents.CLUSTERS + b"c/" + absent_agents.ALIVE + b"i"
    assert keys.instance("c", "i") == absent_agents.CLUSTERS + b"c/" + absent_agents.INSTANCE + b"i"
