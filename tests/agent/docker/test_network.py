"""A task with a network of its own: its machine reaches its address, its containers share localhost."""

from dataclasses import replace
from pathlib import Path

import trio

from agent.decide.model import Phase
from agent.docker import spec
from cluster.records import HostEntry, NetworkMode, PortMapping, SystemControl
from tests.dockerd import Dockerd
from tests.support.agent.docker import Host, host, of_task, text_of
from tests.support.agent.processes import local_task
from tests.support.urls import read_url

SERVES = "mkdir /tmp/w; echo hello > /tmp/w/index.html; exec httpd -f -p 8080 -h /tmp/w"
ASKS = (
    "until wget -qO- http://127.0.0.1:8080/; do sleep 0.05; done; cat /etc/hosts /proc/sys/net/core/somaxconn"
)


async def test_containers_of_a_task_share_an_address(docker: Dockerd, tmp_path: Path) -> None:
    async with host(docker, tmp_path) as here:
        runtime = here.agent()
        tasks = []
        for _ in range(2):  # both have the same port, each in its own network
            main = here.task(
                *("sh", "-c", SERVES),
                port_mappings=(PortMapping(container_port=8080),),
                hostname="no-trouble",
                extra_hosts=(HostEntry(hostname="db", ip_address="10.9.8.7"),),
                system_controls=(SystemControl(namespace="net.core.somaxconn", value="77"),),
            )
            other = replace(main.container("main"), name="other", command=("sh", "-c", ASKS))
            both = (main.container("main"), other)
            here.tasks[-1] = of_task(main, network_mode=NetworkMode.AWSVPC, container_definitions=both)
            tasks.append(here.tasks[-1])
            for name in ("main", "other"):
                await runtime.start(tasks[-1], name)
        addresses = set()
        for local in tasks:
            state = await runtime.inspect(local.id, "main")
            assert (state.phase, state.network_bindings) == (Phase.RUNNING, ()), state
            [interface] = state.network_interfaces
            assert interface.mac_address
            addresses.add(interface.private_ipv4_address)
            said = await _output(here, spec.container_name(local.id, "other"))
            assert said.startswith("hello\n") and "10.9.8.7\tdb" in said and said.endswith("77\n")
            url = f"http://{interface.private_ipv4_address}:8080/"  # the other container has seen it listen
            assert await trio.to_thread.run_sync(read_url, url) == b"hello\n"
        assert len(addresses) == 2
        for local in tasks:
            for name in ("main", "other"):
                await runtime.signal(local.id, name, kill=True)
            await here.api.remove(spec.pause_name(local.id), force=True)


async def _output(here: Host, container: str) -> str:
    """Return what a container has written, once it has ended."""
    while (await here.api.inspect(container) or {})["State"]["Running"]:  # noqa: ASYNC110
        await trio.sleep(0.02)
    return await text_of(here.api, container)


def test_a_container_without_a_network_joins_none() -> None:
    local = of_task(local_task("x", image="i", disable_networking=True), network_mode=NetworkMode.AWSVPC)
    config = spec.create_config(local, local.container("main"), instance="i")
    assert config["HostConfig"]["NetworkMode"] == "none"
