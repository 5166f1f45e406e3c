"""The histories of real balancers and a real agent, read as a scheduler reads them."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import aclosing

import psutil
import pytest

from cluster.feed import follow
from cluster.measure.reader import open_reader
from cluster.peers import Peer, Peers
from cluster.records.metrics import Metric
from journal.client import connect, run
from journal.security.access import find_access, terms
from journal.security.identity import Role
from tests.balancer.world import ask, forward, until

pytestmark = pytest.mark.system


HUNGRY = "import time\nheld = b'x' * (32 << 20)\nwhile True: sum(range(100_000)); time.sleep(0.05)"


@pytest.fixture(scope="module")
def sampling():
    return "--sample-every", "1"


def as_scheduler(world, use):
    """Return ``await use(reader, state, access)``."""
    access = find_access(world.cluster.folder / "identity" / "scheduler-1")

    async def main():
        async with (
            connect(world.cluster.endpoints, **terms(access)) as journal,
            follow(journal) as feed,
            open_reader(journal, lambda: feed.state, access, time.time) as reader,
        ):
            return await use(reader, feed.state, access)

    return run(main)


def read(world, namespace, name, **dimensions):
    metric, now = Metric(namespace=namespace, name=name, dimensions=dimensions), time.time()
    return as_scheduler(world, lambda reader, *_: reader.read(metric, now - 300, now, 300))


@pytest.mark.usefixtures("two_balancers")
def test_every_request_is_counted_once_across_reloads_and_a_killed_balancer(world):
    server = world.server("a")
    group = world.group(server)
    _, port = world.listener(forward(group))
    world.wait("target_in_service", TargetGroupArn=group)

    def series(name):
        return read(world, "AWS/ApplicationELB", name, TargetGroup=group.rpartition(":")[2])

    def total(name):
        return sum(point.sum for point in series(name).points)

    sent = 0
    with ThreadPoolExecutor() as pool:
        slow = pool.submit(ask, port, "/slow")  # it ends in a worker that has been replaced
        until(server.waits.is_set)
        reloaded = pool.submit(world.reload)
        while wait([reloaded], 0.002).not_done:
            assert ask(port) == "a"
            sent += 1
        server.gate.set()
        reloaded.result()
        assert slow.result() == ask(port, at="127.0.0.2") == "a"
    until(lambda: total("HTTPCode_Target_2XX_Count") >= sent + 2)
    master = psutil.Process(int((world.cluster.folder / "balancer-1" / "haproxy.pid").read_text()))
    until(lambda: len(master.children()) == 1, "the old worker is let go")
    world.cluster.kill("balancer-1")
    assert not series("RequestCount").complete
    assert ask(port, "/crash") == 502
    server.status = 500
    assert ask(port) == 500
    server.status = 200
    world.cluster.start_extras()
    until(lambda: total("HTTPCode_Target_5XX_Count") and series("RequestCount").complete)

    counts = (
        "RequestCount",
        "HTTPCode_Target_2XX_Count",
        "HTTPCode_Target_5XX_Count",
        "HTTPCode_ELB_5XX_Count",
    )
    assert [total(name) for name in counts] == [sent + 4, sent + 2, 1, 1]
    (latency,) = series("TargetResponseTime").points
    assert latency.samples == pytest.approx(sent + 3)
    assert latency.minimum <= latency.average < latency.maximum
    assert series("HealthyHostCount").points[0].maximum == 1
    assert f'synod_balancer_errors_total{{group="{group.split("/")[1]}"}} 2.0' in world.metrics("balancer-1")


def test_usage_outlives_its_task_and_the_agent(world):
    container = {"name": "main", "image": "none", "command": [sys.executable, "-c", HUNGRY]}
    world.ecs.register_task_definition(
        family="hog", cpu="128", memory="128", containerDefinitions=[container]
    )
    world.ecs.create_service(serviceName="hog", taskDefinition="hog", desiredCount=1)

    def series(name):
        return read(world, "AWS/ECS", name, ClusterName="default", ServiceName="hog")

    until(lambda: any(it.maximum > 25 and it.samples > 1 for it in series("MemoryUtilization").points))
    assert series("MemoryUtilization").points[0].maximum < 50
    assert series("CPUUtilization").points[0].maximum > 0
    assert read(world, "AWS/ECS", "CPUReservation", ClusterName="default").points[0].maximum > 0
    assert 'synod_task_reserved_cpu_cores{family="hog",service="hog"' in world.metrics("agent-1")
    (row,) = world.synod("top")["tasks"]
    assert (row["service"], row["cpu_reserved"]) == ("hog", 128) and 32 < row["memory_max"] < 64
    assert world.synod("top", "machines", "--since", "1h")["machines"][0]["memory_max"] >= row["memory_max"]

    async def other_paths(_reader, state, access):
        (machine,) = state.instances("default")
        agent = Peer(Role.AGENT, machine.id, machine.record.logs)
        async with aclosing(Peers(60, access)) as peers:
            return {(await peers.ask(agent, path, {})).status_code for path in ("/v1/logs", "/usage")}

    assert as_scheduler(world, other_paths) == {403}, "a scheduler reads the history and nothing else"

    def by_task():
        now = time.time()
        return as_scheduler(world, lambda reader, *_: reader.tasks("default", "hog", now - 300, now, 300))

    ((task, before),) = by_task().items()
    world.cluster.kill_agent(1)
    assert not by_task()[task].cpu.complete
    assert not world.synod("top", "services")["complete"]
    world.ecs.update_service(service="hog", desiredCount=0)
    world.cluster.start_agent(1)
    until(lambda: world.ecs.describe_tasks(tasks=[task])["tasks"][0]["lastStatus"] == "STOPPED")
    until(lambda: series("MemoryUtilization").complete)
    assert by_task()[task].memory.points[0].samples >= before.memory.points[0].samples - 1
