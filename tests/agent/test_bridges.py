"""Containers' networks at one real engine, which two agents may share."""

from __future__ import annotations

from collections.abc import Iterator
from ipaddress import IPv4Address
from pathlib import Path

import pytest
import trio

from agent.decide.model import LocalTask, Phase
from agent.decide.subnets import SPARE
from agent.docker import DockerRuntime
from agent.docker.bridges import NETWORK, Bridges
from cluster.networks import NETWORKS_LABEL
from cluster.records import PortMapping
from tests.dockerd import Dockerd, dockerd
from tests.support.agent.docker import Host, ended, host, started

SERVES = "echo $SYNOD_TASK >/tmp/index.html; exec httpd -f -p 8080 -h /tmp"
POOL = ("--default-address-pool", "base=10.251.0.0/23,size=24")


@pytest.fixture(scope="module")
def docker() -> Iterator[Dockerd]:
    """An engine with addresses for two networks."""
    with dockerd(options=POOL) as engine:
        yield engine


def agent(on: Host, cluster: str) -> DockerRuntime:
    return on.agent(bridges=Bridges(on.api, cluster, str(on.api.socket)))


def member(on: Host, label: str, script: str = SERVES, **fields: object) -> LocalTask:
    return on.task("sh", "-c", script, docker_labels={NETWORKS_LABEL: label}, **fields)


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
