"""Two agents with both runtimes, on one Docker engine. The first one began with processes alone."""

import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from agent.volumes.engine import CLUSTER
from cluster.containers.runtimes import CONTAINER, RUNTIME_LABEL
from cluster.records.container_hooks import DRAIN_LABEL, IDLE_INTERVAL_LABEL, IDLE_LABEL
from synod.cli.common import find_target, load_state
from synod.local import LocalCluster
from tests.dockerd import IMAGE, Dockerd
from tests.harness.sets import long
from tests.support.aws import client
from tests.support.paced import until
from tests.synod.cli.conftest import Synod, synod
from tests.volumes.world import Site, local_cluster, rows

__all__ = ["synod"]

WHAT = "if [ -e /.dockerenv -a ! -e /usr/bin/python3 ]; then what=container; else what=process; fi"
STAY = "trap exit TERM; sleep 3600 & wait"
WRITE = f'{WHAT}; echo $what >> "${{SYNOD_VOLUME_VOLUME:-/data}}/rows"'


def define(ecs: Any, script: str, *, is_container: bool, volume: str = "", **fields: Any) -> None:
    main = {
        "name": "main",
        "image": IMAGE,
        "command": ["sh", "-c", script.replace("_VOLUME_VOLUME", f"_VOLUME_{volume.upper()}")],
        "memory": 64,
        "dockerLabels": {RUNTIME_LABEL: CONTAINER} if is_container else {},
        "mountPoints": [{"sourceVolume": volume, "containerPath": "/data"}] if volume else [],
        **fields,
    }
    pinned = {"scope": "shared", "autoprovision": True, "labels": {"io.synod.pinned": "true"}}
    volumes = [{"name": volume, "dockerVolumeConfiguration": pinned}] if volume else []
    ecs.register_task_definition(
        family="either", networkMode="host", containerDefinitions=[main], volumes=volumes
    )


def start(ecs: Any, instance: str, script: str, **how: Any) -> str:
    define(ecs, script, **how)
    if instance:
        started = ecs.start_task(taskDefinition="either", containerInstances=[instance])
    else:
        started = ecs.run_task(taskDefinition="either")
    assert not started["failures"]
    return str(started["tasks"][0]["taskArn"].rpartition("/")[2])


def reached(ecs: Any, task: str, status: str) -> dict[str, Any]:
    until(lambda: ecs.describe_tasks(tasks=[task])["tasks"][0]["lastStatus"] in (status, "STOPPED"))
    (described,) = ecs.describe_tasks(tasks=[task])["tasks"]
    assert described["lastStatus"] == status, described
    return dict(described)


def restart(cluster: LocalCluster, agent: int, **how: str) -> None:
    cluster.stop(only={f"agent-{agent}"}, tasks=False)
    cluster.start_agent(agent, **how)  # type: ignore[arg-type]
    cluster.wait_agents(120)


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory, docker: Dockerd) -> Iterator[tuple[LocalCluster, str]]:
    """Return the cluster, and a process that its first agent started while it had no Docker."""
    with local_cluster(tmp_path_factory.mktemp("both"), [None], "off") as cluster:
        ecs = client(cluster)
        early = start(
            ecs, str(cluster.instance_of(1)), f"{WRITE}; {STAY}", is_container=False, volume="early"
        )
        reached(ecs, early, "RUNNING")
        cluster.stop(only={"agent-1"}, tasks=False)
        record = cluster.agent_folder(1) / "tasks" / early / "task.json"
        record.write_text(json.dumps({**json.loads(record.read_text()), "runtime": None}))  # as 45a87bd
        cluster.start_agent(1, docker_socket=str(docker.socket), runtime="docker,process")
        cluster.start_agent(2, docker_socket=str(docker.socket), runtime="process,docker")
        cluster.wait_agents(120)
        yield cluster, early


@pytest.fixture(scope="module")
def shared_site(running: tuple[LocalCluster, str]) -> Site:
    return Site(running[0], None)


@pytest.fixture
def site(shared_site: Site, synod: Synod, monkeypatch: pytest.MonkeyPatch) -> Site:
    monkeypatch.setenv("SYNOD_DIR", str(shared_site.cluster.folder))
    shared_site.synod = synod
    return shared_site


def test_logs_exec_and_usage_go_by_the_task_also_while_its_agent_is_down(site: Site) -> None:
    script = f"{WHAT}; echo $what $ECS_CONTAINER_METADATA_URI_V4; {STAY}"
    tasks = {
        what: start(site.ecs, site.instances[1], script, is_container=what == "container")
        for what in ("process", "container")
    }
    stats = "busybox wget -qO- $ECS_CONTAINER_METADATA_URI_V4/stats"
    for what, task in tasks.items():
        reached(site.ecs, task, "RUNNING")
        until(lambda: site.must("logs", task).out.startswith(f"{what} http://"))  # noqa: B023
        assert site.must("logs", task, "--since", "1h").out.count(f"{what} http://") == 1
        assert site.must("exec", task, "--", "sh", "-c", f"{WHAT}; echo $what").out.strip() == what
        assert json.loads(site.must("exec", task, "--", "sh", "-c", stats).out)["memory_stats"]["usage"] > 0
    until(lambda: {*tasks.values()} <= {it["name"] for it in site.must("top", "--json").json["tasks"]})
    site.cluster.stop(only={"agent-2"}, tasks=False)
    try:
        for what, task in tasks.items():
            assert site.must("logs", task).out.startswith(what)
    finally:
        restart(site.cluster, 2)
    for task in tasks.values():
        reached(site.ecs, task, "RUNNING")
        site.ecs.stop_task(task=task)
        assert "exitCode" in reached(site.ecs, task, "STOPPED")["containers"][0]


def test_whoever_starts_a_definition_whose_image_is_not_used_is_warned(site: Site, tmp_path: Path) -> None:
    def definition(family: str, **fields: Any) -> dict[str, Any]:
        main = {"name": "main", "image": IMAGE, "command": ["true"], "memory": 64, **fields}
        return {"family": family, "containerDefinitions": [main]}

    def applied(family: str, **fields: Any) -> str:
        service = {"serviceName": family, "taskDefinition": family, "desiredCount": 0}
        return site.apply(definition(family, **fields), service).err

    way_out = f"set the docker label {RUNTIME_LABEL}={CONTAINER}"
    assert f"plain:1 has the image {IMAGE}, which agents with --runtime process,docker" in applied("plain")
    assert way_out in applied("plain", cpu=1)  # an update
    assert "image" not in applied("labelled", dockerLabels={RUNTIME_LABEL: CONTAINER})
    assert "image" not in applied("bare", command=[])
    for _ in range(2):
        headers = site.ecs.run_task(taskDefinition="plain")["ResponseMetadata"]["HTTPHeaders"]
        assert way_out in headers["x-synod-warnings"]
    assert site.cluster.log("api").read_text().count("plain:2 has the image") == 1
    assert way_out in site.must("cron", "add", "@yearly", "--definition", "plain").err

    steps = {
        "existing": {"task_definition": "bare", "command": ["true"]},
        "own": {"image": IMAGE, "command": f"{WHAT}; echo $what > $SYNOD_OUTPUT/what"},
        "none": {
            "command": f"{WHAT}; test $what = process && grep -rq container $SYNOD_INPUTS/",
            "after": ["own"],
        },
    }
    (tmp_path / "job.yaml").write_text(json.dumps({"tasks": steps}))
    said = site.must("job", "run", str(tmp_path / "job.yaml"), "--wait").err
    assert "tasks.existing: bare:1 has the image" in said and said.count(way_out) == 1


def test_a_process_from_before_docker_is_kept_and_a_container_mounts_its_data(
    site: Site, running: tuple[LocalCluster, str], docker: Dockerd
) -> None:
    first, second = site.instances
    os.kill(int(reached(site.ecs, running[1], "RUNNING")["containers"][0]["runtimeId"]), 0)
    site.ecs.stop_task(task=running[1])
    assert "exitCode" in reached(site.ecs, running[1], "STOPPED")["containers"][0]

    reached(site.ecs, start(site.ecs, first, WRITE, is_container=False, volume="early"), "STOPPED")
    assert rows(site.cluster.agent_folder(1) / "volumes/early/data") == ["process", "container"]

    # The agents share an engine, but not this volume: it has to be copied.
    site.must("volume", "move", "early", "--to", second)
    reached(site.ecs, start(site.ecs, second, WRITE, is_container=False, volume="early"), "STOPPED")
    assert rows(site.cluster.agent_folder(2) / "volumes/early/data") == ["process", "container", "process"]
    assert docker.call(lambda api: api.volume("early")) is None


def test_a_process_mounts_the_volume_that_a_container_created(site: Site, docker: Dockerd) -> None:
    first, second = site.instances
    for is_container in (True, False):
        reached(site.ecs, start(site.ecs, second, WRITE, is_container=is_container, volume="late"), "STOPPED")
    data = Path(docker.call(lambda api: api.volume("late"))["Mountpoint"])
    assert rows(data) == ["container", "process"]
    assert not (site.cluster.agent_folder(2) / "volumes/late").exists()

    task = start(site.ecs, second, WRITE, is_container=False, volume="late", user="nobody")
    assert "run the task as a container" in str(reached(site.ecs, task, "STOPPED"))

    for target in (first, second):
        site.must("volume", "move", "late", "--to", target)
    assert rows(data) == ["container", "process"]
    site.must("volume", "rm", "late")
    assert not data.exists()


@pytest.mark.parametrize("is_dockers", [False, long(True)])
def test_data_that_an_outside_container_writes_gets_no_process_and_is_not_moved(
    site: Site, docker: Dockerd, is_dockers: bool
) -> None:
    def waiting() -> str:
        task = start(site.ecs, home, WRITE, is_container=False, volume=name)
        until(lambda: "waits for container stranger" in str(site.ecs.describe_tasks(tasks=[task])))
        return task

    (other, home), name = site.instances, f"contested{is_dockers:d}"
    target = find_target(None, site.cluster.folder, None, 30, False)
    until(lambda: {*site.instances} <= load_state(target).inventories("default").keys())
    reached(site.ecs, start(site.ecs, home, WRITE, is_container=is_dockers, volume=name), "STOPPED")
    data = site.cluster.agent_folder(2) / "volumes" / name / "data"
    if is_dockers:
        data = Path(docker.call(lambda api: api.volume(name))["Mountpoint"])
    host = {"NetworkMode": "none", "Binds": [f"{data}:/data"]}
    docker.call(
        lambda api: api.create("stranger", {"Image": IMAGE, "Cmd": ["sleep", "3600"], "HostConfig": host})
    )
    try:
        docker.call(lambda api: api.start("stranger"))
        if is_dockers:  # the agents share the engine, so a move would copy nothing
            refused = site.synod("volume", "rm", name)
        else:
            site.must("stop", waiting(), "--wait")
            refused = site.synod("volume", "move", name, "--to", other)
        assert refused.code and "stranger" in refused.err, refused
        task = waiting()
        assert len(rows(data)) == 1
    finally:
        docker.call(lambda api: api.remove("stranger", force=True))
    reached(site.ecs, task, "STOPPED")
    assert len(rows(data)) == 2


def test_processes_start_while_docker_is_down_unless_it_may_have_their_volume(
    site: Site, docker: Dockerd
) -> None:
    def refusal(**how: Any) -> str:
        define(site.ecs, "true", **how)
        [failure] = site.ecs.start_task(taskDefinition="either", containerInstances=[home])["failures"]
        return str(failure)

    def connectivity(task):
        return reached(site.ecs, task, "RUNNING")["connectivity"]

    def is_down() -> bool:
        alive = load_state(target).instance("default", home).alive
        return bool(alive and alive.record.trouble)

    home, target = site.instances[1], find_target(None, site.cluster.folder, None, 30, False)
    reached(site.ecs, start(site.ecs, home, WRITE, is_container=False, volume="calm"), "STOPPED")
    process, container = (start(site.ecs, home, STAY, is_container=each) for each in (False, True))
    assert connectivity(process) == connectivity(container) == "CONNECTED"
    docker.stop()
    try:
        until(is_down)
        for volume in ("", "calm"):
            task = start(site.ecs, "", WRITE if volume else "true", is_container=False, volume=volume)
            assert reached(site.ecs, task, "STOPPED")["containers"][0]["exitCode"] == 0
        assert rows(site.cluster.agent_folder(2) / "volumes/calm/data") == ["process"] * 2
        assert "cannot start containers: Docker cannot be reached" in refusal(is_container=True)
        assert "cannot look for volume fresh" in refusal(is_container=False, volume="fresh")
        until(lambda: connectivity(container) == "DISCONNECTED")
        assert connectivity(process) == "CONNECTED"
    finally:
        docker.start()
    until(lambda: not is_down())
    until(lambda: connectivity(container) == "CONNECTED")
    for task in (process, container):
        site.ecs.stop_task(task=task)


def test_a_process_leaves_unrelated_docker_volumes_alone(site: Site, docker: Dockerd) -> None:
    def write(instance: str, volume: str) -> None:
        task = start(site.ecs, instance, WRITE, is_container=False, volume=volume)
        assert reached(site.ecs, task, "STOPPED")["containers"][0].get("exitCode") == 0

    def check(name: str, labels: dict[str, str]) -> None:
        docker.call(lambda api: api.create_volume({"Name": name, "Labels": labels}))
        data = Path(docker.call(lambda api: api.volume(name))["Mountpoint"])
        (data / "rows").write_text("unrelated\n")
        for number, instance in enumerate(site.instances):  # has both agents list what the engine has
            write(instance, f"{name}{number}")
        listed = site.volumes("--all")
        assert labels or listed[name]["state"] == "unpinned"
        for _ in range(2):  # not the instance that stands for their engine
            write(max(site.instances), name)
        [own] = [it for n in (1, 2) for it in site.cluster.agent_folder(n).glob(f"volumes/{name}")]
        assert rows(own / "data") == ["process", "process"]
        site.must("volume", "rm", name)
        assert not own.exists() and rows(data) == ["unrelated"]

    restart(site.cluster, 1, docker_socket=str(docker.socket), runtime="process,docker")
    try:
        check("mine", {})
        check("theirs", {CLUSTER: "another"})
    finally:
        restart(site.cluster, 1, docker_socket=str(docker.socket), runtime="docker,process")


def test_idle_is_reported_and_a_drain_step_outlasts_its_agent(site: Site, tmp_path: Path) -> None:
    """The step hangs the first time. The exit code says how often it had begun when SIGTERM came."""
    tasks = []
    for is_container in (False, True):
        runs = "/runs" if is_container else str(tmp_path / "runs")
        labels = {
            DRAIN_LABEL: f"echo >> {runs}; [ $(wc -l < {runs}) = 2 ] || sleep 3600",
            IDLE_LABEL: '["sh", "-c", "true"]',
            IDLE_INTERVAL_LABEL: "1",
        } | ({RUNTIME_LABEL: CONTAINER} if is_container else {})
        script = f"trap 'exit $(wc -l < {runs})' TERM; : > {runs}; tail -f {runs} & wait"
        tasks.append(start(site.ecs, site.instances[1], script, is_container=False, dockerLabels=labels))

    def idle() -> set[str]:
        return {row["task"] for row in json.loads(site.must("ps", "--json").out)["tasks"] if row.get("idle")}

    until(lambda: idle() == set(tasks))
    for task in tasks:
        site.ecs.stop_task(task=task)
    until(lambda: all(site.must("logs", task).out for task in tasks))
    site.cluster.kill_agent(2)
    restart(site.cluster, 2)
    assert [reached(site.ecs, task, "STOPPED")["containers"][0]["exitCode"] for task in tasks] == [2, 2]
