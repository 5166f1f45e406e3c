"""Real agents of both runtimes and a master: /files, and a kill during a fetch and between probes."""

import itertools
import json
import random
import time
from collections.abc import Iterator
from dataclasses import replace
from typing import Any
from urllib.parse import quote_plus

import httpx
import pytest
import trio

from cluster import offers
from cluster.records import (
    ContainerDefinition,
    ContainerDependency,
    DependencyCondition,
    HealthCheck,
    HealthStatus,
    NetworkMode,
    PortMapping,
    TaskDefinition,
)
from cluster.records.definitions import Download, MesosSandbox
from cluster.records.frameworks import DISK
from cluster.storage.mesos_paths import Run
from schedulers.run_task import RunRequest, run_tasks
from synod.local import LocalCluster
from synod.local.dialects import plan_dialect, wait_dialects
from synod.local.state import free_ports
from tests.dockerd import Dockerd
from tests.harness.sets import long
from tests.support.agent.cluster import CLUSTER, DEADLINE_S, Console, console, container
from tests.support.agent.downloads import happened, serving
from tests.support.agent.mesos import RUNTIMES

pytestmark = pytest.mark.system


_revisions = itertools.count(1)
Served = tuple[LocalCluster, str]


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory, docker: Dockerd) -> Iterator[Served]:
    options = {"node_args": ("--tls", "off"), "agent_args": ("--pull", "prefer-cached")}
    local = LocalCluster.create(tmp_path_factory.mktemp("sandboxes"), nodes=1, **options)
    try:
        (port,) = free_ports(1)
        plan_dialect(local, "mesos", True, [port], plaintext=False)
        local.start()
        local.wait_ready(DEADLINE_S)
        local.start_agent(1)
        local.start_agent(2, docker_socket=str(docker.socket))
        local.start_extras()
        local.wait_agents(DEADLINE_S)
        wait_dialects(local, DEADLINE_S)
        yield local, f"127.0.0.1:{port}"
    finally:
        local.stop()


async def place(here: Console, runtime: str, *containers: ContainerDefinition, **fields: Any) -> str:
    if runtime == "process":
        containers = tuple(replace(each, image="") for each in containers)
    definition = TaskDefinition(
        family="f", revision=next(_revisions), cpu=100, memory=64, container_definitions=containers, **fields
    )
    await here.feed.reached(await here.journal.offer(offers.register_task_definition(definition)))
    request = RunRequest(definition=definition, attributes={"runtime": runtime})
    result = await run_tasks(here.journal, here.feed, request, rng=random.SystemRandom(), wall=time.time)
    assert result.placed, result
    return result.placed[0].task


async def get(address: str, operation: str, **query: Any) -> httpx.Response:
    async with httpx.AsyncClient(trust_env=False, verify=False, timeout=DEADLINE_S) as http:
        return await http.get(f"http://{address}/files/{operation}", params=query)


@pytest.mark.parametrize("runtime", ["process", long("docker")])
async def test_a_sandbox_is_read_at_its_agent_and_at_the_master(served: Served, runtime: str) -> None:
    script = (
        "cd $MESOS_SANDBOX; echo $HOST; echo né >&2; mkdir d; seq 400000 >d/big; mkfifo pipe;"
        " ln -s ../../task.json link; ln -s ../.. up"
    )
    async with console(served[0]) as here:
        task = await place(here, runtime, container("main", script), mesos_sandbox=MesosSandbox())
        view = await here.until(task, "STOPPED")
        instance = here.feed.state.instance(CLUSTER, view.instance)
    assert instance is not None and int(instance.attributes[DISK]) > 0
    run = Run.of(CLUSTER, view.instance, task, view.task)
    for address in (instance.record.logs, served[1]):

        async def read(name: str, at: str = address, **query: Any) -> httpx.Response:
            return await get(at, "read", path=f"{run.path}/{name}", **query)

        # What toil does when an executor has failed.
        listed = (await get(address, "debug")).json()
        (path,) = (each for each in listed if all(it in each for it in (run.framework, view.instance, task)))
        async with httpx.AsyncClient(trust_env=False, verify=False, timeout=DEADLINE_S) as http:
            url = f"http://{address}/files/download?path={quote_plus(f'{path}/stderr')}"
            assert (await http.get(url)).content == "né\n".encode()

        latest = f"/frameworks/{run.framework}/executors/{task}/runs/latest"
        assert (await get(address, "download", path=f"{latest}/stdout")).text == "127.0.0.1\n"
        big = await get(address, "download", path=f"{path}/d/big")
        assert big.text == "".join(f"{number}\n" for number in range(1, 400_001))
        entries = (await get(address, "browse", path=path)).json()
        kinds = {each["path"].removeprefix(f"{path}/"): each["mode"][0] for each in entries}
        assert kinds == {"d": "d", "link": "l", "pipe": "p", "stderr": "-", "stdout": "-", "up": "l"}

        assert (await read("stderr", offset=-1)).json() == {"data": "", "offset": 4}
        assert (await read("stderr", offset=0, length=2)).json() == {"data": "n", "offset": 0}
        assert (await read("stderr", offset=1)).json() == {"data": "é\n", "offset": 1}
        assert (await read("stderr", offset=99)).json() == {"data": "", "offset": 4}
        assert len((await read("d/big", offset=0, length=10**9)).json()["data"]) == 65_536
        assert (await read("stderr", offset="x")).status_code == 400
        for name, status in (
            *((name, 400) for name in ("link", "up/task.json", "pipe", "d")),
            *((name, 404) for name in ("../../task.json", "none", "stdout/x", "a\0", "a" * 300)),
        ):
            assert (await read(name, offset=0)).status_code == status, name
            assert (await get(address, "download", path=f"{path}/{name}")).status_code == status, name
        assert (await get(address, "browse", path=f"{path}/up")).status_code == 400
        assert (await get(address, "browse", path=replace(run, framework="other").path)).status_code == 404
        assert (await get(address, "browse")).status_code == 400


@pytest.mark.parametrize("runtime", ["process", long("docker")])
async def test_an_agent_is_killed_during_a_fetch_and_between_probes(served: Served, runtime: str) -> None:
    cluster, agent = served[0], RUNTIMES.index(runtime) + 1
    web = container(
        "web",
        "busybox httpd -f -p 8080 -h /etc",
        port_mappings=(PortMapping(container_port=8080),),
        health_check=HealthCheck(
            command=("HTTP", "8080", "/passwd"), interval=1, retries=1, start_period=600
        ),
    )
    healthy = ContainerDependency(container_name="web", condition=DependencyCondition.HEALTHY)
    with serving({}) as server:
        async with console(cluster) as here:
            after = container("after", "sleep 600", depends_on=(healthy,))
            probed = await place(here, runtime, web, after, network_mode=NetworkMode.AWSVPC)
            before = (await here.until(probed, "RUNNING")).status
            assert before is not None and before.health_status is HealthStatus.HEALTHY
            assert before.containers[0].network_interfaces, "it has a network of its own"
            fetched = await place(
                here,
                runtime,
                container("main", "test $(cat $MESOS_SANDBOX/slow) = body"),
                network_mode=NetworkMode.HOST,
                mesos_sandbox=MesosSandbox(downloads=(Download(uri=f"{server.url}/slow"),)),
            )
            await happened(server.stalled)
            cluster.kill_agent(agent)
            await happened(server.left)
            server.stalls = False
            await trio.to_thread.run_sync(cluster.start_agent, agent)
            ended = (await here.until(fetched, "STOPPED")).status
            assert ended is not None and ended.containers[0].exit_code == 0, json.dumps(ended.to_map())
            view = await here.until(probed, "RUNNING")
            assert view.status == before, "nothing was reported, not even the same again"
            await here.stop(view)


async def test_a_process_fetches_in_its_own_network(served: Served) -> None:
    with serving({"/a": b""}) as server:
        async with console(served[0]) as here:
            sandbox = MesosSandbox(downloads=(Download(uri=f"{server.url}/a"),))
            main = container("main", "true")
            task = await place(here, "process", main, network_mode=NetworkMode.AWSVPC, mesos_sandbox=sandbox)
            ended = (await here.until(task, "STOPPED")).status
    assert ended is not None and f"failed to fetch {server.url}/a" in str(ended.stopped_reason)
    assert not server.heard, "its localhost is not the machine's"
