"""Containers' networks at one real engine, which two agents may share."""

from collections.abc import Iterator
from contextlib import asynccontextmanager
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

import pytest
import trio

from agent.decide.blocks import free_blocks
from agent.decide.model import LocalTask, Phase
from agent.decide.network import bridge_of
from agent.decide.resolvers import Resolvers
from agent.decide.subnets import SPARE, Pool
from agent.docker import DockerRuntime
from agent.docker.bridges import NETWORK, Bridges
from agent.docker.routed import RoutedBridges
from agent.task_hooks import STANDALONE
from cluster.records import PortMapping
from cluster.syntax.networks import INTERNAL_LABEL, NETWORKS_LABEL
from tests.dockerd import Dockerd, dockerd
from tests.support.agent.docker import Host, ended, host, started
from tests.support.agent.images import derived_image

SERVES = "echo $SYNOD_TASK >/tmp/index.html; exec httpd -f -p 8080 -h /tmp"
LABELLED = "synod-test:labelled"
POOL = ("--default-address-pool", "base=10.251.0.0/23,size=24")


@pytest.fixture(scope="module")
def docker() -> Iterator[Dockerd]:
    """An engine with addresses for two networks."""
    with dockerd(options=POOL) as engine:
        derived_image(engine, LABELLED, f'LABEL {NETWORKS_LABEL}="shop=db"')
        yield engine


def agent(on: Host, cluster: str, history: str = "") -> DockerRuntime:
    return on.agent(bridges=Bridges(on.api, cluster, "i-docker", str(on.api.socket), lambda: history))


def member(on: Host, label: str, script: str = SERVES, internal: str = "", **fields: object) -> LocalTask:
    labels = {NETWORKS_LABEL: label, INTERNAL_LABEL: internal}
    return on.task("sh", "-c", script, docker_labels=labels, **fields)


async def finds(on: Host, local: LocalTask, name: str, patience_s: int = 20) -> str:
    """Return the task that answers at a name; "" if the name does not resolve in that time."""
    asks = (
        f"at=$(timeout {patience_s} nslookup -type=a {name}. | sed -n '/^Name/,$s/^Address: //p');"
        ' test "$at" && until wget -qO- $at:8080; do :; done'
    )
    inside = ("nsenter", "--net", "--mount", "--target", str((await on.found(local))["State"]["Pid"]))
    command = ("timeout", "20", *inside, "/bin/sh", "-c", f"PATH=/bin; {asks}")
    done = await trio.run_process(command, capture_stdout=True, capture_stderr=True, check=False)
    return done.stdout.decode().strip()


async def networks(on: Host, name: str) -> list[dict]:
    return await on.api.networks([f"{NETWORK}={name}"])


async def test_members_that_two_agents_start_at_once_find_each_other_and_no_others(
    docker: Dockerd, tmp_path: Path
) -> None:
    async with host(docker, tmp_path) as on:
        own = {"dns_servers": ("127.0.0.9",)}  # other names are asked for inside the container
        proxy = member(on, "front=proxy", port_mappings=(PortMapping(container_port=8080),), **own)
        app = member(on, "front=app,www.shop;back=api", **own)
        db, stranger = member(on, "back=db", **own), member(on, "front=app", **own)
        first, second = agent(on, "one"), agent(on, "one")
        async with trio.open_nursery() as nursery:
            for runtime, local in ((first, proxy), (second, app), (first, db), (agent(on, "two"), stranger)):
                nursery.start_soon(runtime.start, local, "main")
        assert len(await networks(on, "front")) == 2  # one for each cluster
        assert [await finds(on, proxy, name) for name in ("app", "www.shop")] == [app.id, app.id]
        assert [await finds(on, app, name) for name in ("proxy", "db")] == [proxy.id, db.id]
        assert await finds(on, db, "api") == app.id
        assert await finds(on, stranger, "app") == stranger.id
        for local, name in ((proxy, "api"), (proxy, "db"), (stranger, "proxy")):
            assert not await finds(on, local, name, patience_s=1)

        state = await first.inspect(proxy.id, "main")
        assert any(IPv4Address(state.addresses[0]) in each.network for each in first.bridges.gateways())
        (binding,) = state.network_bindings
        async with await trio.open_tcp_stream("127.0.0.1", binding.host_port) as stream:
            await stream.send_all(b"GET / HTTP/1.0\r\n\r\n")
            assert b"200 OK" in await stream.receive_some()

        # The engine's pool had room for two of the three.
        subnets = [each["IPAM"]["Config"][0]["Subnet"] for each in await on.api.networks([NETWORK])]
        assert any(each.startswith(str(SPARE.within[0])[:7]) for each in subnets)


async def test_an_unused_network_is_removed_and_comes_back_for_a_restart(
    docker: Dockerd, tmp_path: Path
) -> None:
    async with host(docker, tmp_path) as on:
        runtime = agent(on, "three")
        looks = "nslookup -type=a one. | grep -q ^Name && nslookup -type=a two. | grep -q ^Name"
        local, stays = member(on, "a=one;b=two", looks), member(on, "c=stays")
        await started(runtime, stays)
        await started(runtime, local)
        assert (await ended(runtime, local)).exit_code == 0
        await runtime.bridges.sweep()
        assert await networks(on, "a")  # another agent may be about to use it
        await runtime.bridges.sweep()
        assert [len(await networks(on, name)) for name in "abc"] == [0, 0, 1]

        runtime = agent(on, "three")
        await runtime.start(local, "main", 1)
        state = await ended(runtime, local)
        assert (state.attempt, state.exit_code, state.reason) == (1, 0, None)


async def test_a_container_restarts_although_its_first_network_came_back_under_another_name(
    docker: Dockerd, tmp_path: Path
) -> None:
    async with host(docker, tmp_path) as on:
        runtime = agent(on, "nine", "first")
        local = member(on, "f=one", "nslookup -type=a one. | grep -q ^Name")
        await started(runtime, local)
        await ended(runtime, local)
        first = (await on.found(local))["HostConfig"]["NetworkMode"]

        runtime = agent(on, "nine", "restored")
        for attempt in (1, 2):
            await runtime.bridges.sweep()
            await runtime.bridges.sweep()
            assert not await on.api.network(first)
            await runtime.start(local, "main", attempt)
            state = await ended(runtime, local)
            assert (state.attempt, state.exit_code, state.reason) == (attempt, 0, None)
            assert (await on.api.network(first))["ConfigOnly"]  # which only newer engines need


async def test_an_agent_that_died_after_creating_a_container_connects_it_to_the_rest(
    docker: Dockerd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def dies(*_: object) -> None:
        raise KeyboardInterrupt

    async with host(docker, tmp_path) as on:
        local, dying = member(on, "d=one;e=two"), agent(on, "four")
        monkeypatch.setattr(dying.bridges, "join", dies)
        with pytest.raises(KeyboardInterrupt):
            await dying.start(local, "main")
        assert (await started(agent(on, "four"), local)).phase is Phase.RUNNING
        assert await finds(on, local, "two") == local.id


async def test_two_journals_share_no_network_and_what_runs_stays_in_its_own(
    docker: Dockerd, tmp_path: Path
) -> None:
    async with host(docker, tmp_path) as on:
        db = member(on, "shop=db", port_mappings=(PortMapping(container_port=8080),))
        web, other, outsider = (
            member(on, "shop=web"),
            member(on, "shop=other"),
            on.task("sleep", "99", image=LABELLED),
        )
        first, second = agent(on, "five", "first"), agent(on, "five", "second")
        before = await started(first, db)
        await started(second, other)
        assert [await finds(on, other, "db"), await finds(on, db, "other")] == ["", ""]
        await on.api.remove((await on.found(other))["Id"], force=True)

        # The first journal is restored: its successor's members find those that ran all along.
        await started(first, outsider)
        restored = agent(on, "five", "third")
        await restored.bridges.gather()
        await started(restored, web)
        assert [await finds(on, web, "db"), await finds(on, db, "web")] == [db.id, web.id]
        after = await restored.inspect(db.id, "main")
        assert (after.started_at, after.network_bindings) == (before.started_at, before.network_bindings)
        assert list((await on.found(outsider))["NetworkSettings"]["Networks"]) == ["bridge"]


async def test_members_meet_although_only_one_calls_their_network_internal(
    docker: Dockerd, tmp_path: Path
) -> None:
    async with host(docker, tmp_path) as on:
        runtime = agent(on, "six")
        early, inner, late = member(on, "n=early"), member(on, "n=inner", internal="n"), member(on, "n=late")
        for local in (early, inner, late):
            await started(runtime, local)
        assert await finds(on, late, "inner") == inner.id
        await runtime.bridges.gather()
        assert await finds(on, early, "inner") == inner.id


class Subnet:
    """Stands for a machine's task subnet, which has three blocks."""

    subnet = "10.252.0.0/24"

    def __init__(self) -> None:
        self._free = free_blocks(IPv4Network(self.subnet), ())

    @asynccontextmanager
    async def new_block(self, **_: bool):
        yield [(block, bridge_of("sytn0", block)) for block in self._free]
        self._free.pop(0)


@pytest.mark.parametrize("is_routed", [False, True])
async def test_a_tenant_leaves_addresses_for_others(
    docker: Dockerd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_routed: bool
) -> None:
    async def provide(network: str, team: str = "") -> None:
        await bridges.configured({"Labels": {NETWORKS_LABEL: network}, "HostConfig": {"Dns": []}}, team)

    async with host(docker, tmp_path) as on:
        if is_routed:
            link = replace(STANDALONE, resolvers=lambda: Resolvers(bridge="127.0.0.9"))
            bridges = RoutedBridges(on.api, "seven", "i-docker", Subnet(), "", link)
        else:
            bridges = Bridges(on.api, "eight", "i-docker")
            await provide("uses-up;the-pool")
            monkeypatch.setattr("agent.docker.bridges.SPARE", Pool(IPv4Network("10.253.0.0/22"), 24))
        for network in ("shop_a", "shop_b", "shop_a"):
            await provide(network, "shop")
        local = member(on, "shop_c=a")
        local = replace(local, task=replace(local.task, team="shop", confined=True))
        state = await started(on.agent(bridges=bridges), local)
        assert "network shop_c: team shop has its share" in (state.reason or "")
        await provide("bank_a", "bank")
