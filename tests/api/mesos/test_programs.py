"""What a ``TaskInfo`` becomes, and that no message can break the reader."""

import random

import pytest

from cluster.kinds import Kind
from cluster.records import NetworkMode
from cluster.state import ClusterState
from synod.api.mesos import registration
from synod.api.mesos.programs import Defaults, program_of
from synod.api.mesos.wire import Invalid, Message, dumps, parse
from tests.api.mesos.world import C, World
from tests.harness.sets import in_ci
from tests.support.api.mesos import accept, executor_info, resources, task_info, value

DOCKER = {
    "type": "DOCKER",
    "docker": {
        "image": "nginx",
        "network": "BRIDGE",
        "force_pull_image": True,
        "port_mappings": [{"host_port": 31000, "container_port": 80, "protocol": "udp"}],
        "parameters": [
            {"key": key, "value": text}
            for key, text in [
                *(
                    ("label", "a=b"),
                    ("env", "C=d"),
                    ("workdir", "/w"),
                    ("shm-size", "1g"),
                    ("cap-drop", "ALL"),
                ),
                *(
                    ("ulimit", "nofile=10:20"),
                    ("add-host", "db:10.0.0.2"),
                    ("read-only", ""),
                    ("dns", "10.0.0.3"),
                ),
            ]
        ],
    },
    "volumes": [
        {"container_path": "/data", "host_path": "/srv", "mode": "RO"},
        {"container_path": "db", "source": {"type": "DOCKER_VOLUME", "docker_volume": {"name": "pg"}}},
    ],
}
IMAGE = {"type": "MESOS", "mesos": {"image": {"type": "DOCKER", "docker": {"name": "nginx"}}}}
COMMAND = {
    "value": "run",
    "shell": False,
    "arguments": ["name", "x"],
    "environment": {"variables": [{"name": "A", "value": "1"}]},
    "uris": [{"value": "/a.tgz", "extract": False, "cache": True, "output_file": "b.tgz"}],
}
FULL = task_info(
    "t",
    COMMAND,
    ports=[31000],
    container=DOCKER,
    health_check={"type": "HTTP", "http": {"port": 80, "path": "/up"}, "interval_seconds": 0.5},
    kill_policy={"grace_period": {"nanoseconds": 7_500_000_000}},
    labels={"labels": [{"key": "a", "value": "b"}]},
)


def read(info, **defaults):
    program = program_of(ClusterState(), parse(dumps(info)), Defaults(family="f", **defaults))
    return program, program.definition.containers(program.overrides)[0]


def test_a_docker_task():
    program, main = read(FULL)
    assert (main.image, main.entry_point, main.command) == ("nginx", (), ("run", "name", "x"))
    assert (main.cpu, main.memory, main.stop_timeout, main.working_directory) == (102, 32, 8, "/w")
    assert {each.name: each.value for each in main.environment} == {"A": "1", "C": "d"}
    assert (main.health_check.command, main.health_check.interval) == (("HTTP", "80", "/up"), 1)
    assert main.always_pulls
    assert main.linux_parameters.shared_memory_size == 1024 and main.readonly_root_filesystem
    mounts = [(each.source_volume, each.container_path, each.read_only) for each in main.mount_points]
    assert mounts == [("volume-0", "/data", True), ("pg", "/mnt/mesos/sandbox/db", False)]
    assert program.definition.network_mode is NetworkMode.BRIDGE
    assert program.claim.ports == program.claim.ports_udp == (31000,)
    (download,) = program.definition.mesos_sandbox.downloads
    assert (download.uri, download.extract, download.output_file) == ("/a.tgz", False, "b.tgz")


@pytest.mark.parametrize(
    ("command", "container", "argv"),
    [
        (COMMAND, None, ((), ("run", "x"))),
        (COMMAND, IMAGE, (("run",), ("x",))),
        ({"shell": "false", "arguments": "x"}, IMAGE, ((), ("x",))),
        ({"value": "a | b", "arguments": ["ignored"]}, IMAGE, (("/bin/sh", "-c"), ("a | b",))),
    ],
)
def test_commands(command, container, argv):
    _, main = read(task_info("t", command, container=container))
    assert (main.entry_point, main.command) == argv


def test_port_mappings_of_a_network_without_a_name_leave_a_task_on_the_hosts():
    network = {"port_mappings": [{"host_port": 31000, "container_port": 8888}]}
    program, _ = read(task_info("t", ports=[31000], container={"type": "MESOS", "network_infos": network}))
    assert program == read(task_info("t", ports=[31000]))[0]
    with pytest.raises(Invalid, match=r"network_infos\[0\].name"):
        read(task_info("t", container={"network_infos": [{**network, "name": "overlay"}]}))


def test_users():
    def user(command_user=None, container=None, **defaults):
        return read(task_info("t", {"value": "x", "user": command_user}, container=container), **defaults)[
            1
        ].user

    assert [user(user="ann"), user("bob", user="ann"), user(user="root")] == ["ann", "bob", ""]
    assert [user(None, IMAGE, user="ann"), user(user="ann", confined=True)] == ["", ""]


@pytest.mark.parametrize(
    ("docker", "why"),
    [
        (
            {"parameters": [{"key": "pid", "value": "host"}]},
            "container.docker.parameters[0].key: --pid=host is not",
        ),
        ({"network": "USER"}, "container.docker.network: expected one of HOST, BRIDGE, NONE"),
        ({"network": "HOST"}, "container.docker.port_mappings needs the network BRIDGE"),
        ({"port_mappings": {"host_port": 1, "container_port": 1}}, "1 is not among the task's resources"),
    ],
)
def test_what_would_have_no_effect_is_refused_with_its_path(docker, why):
    with pytest.raises(Invalid) as raised:
        read({**FULL, "container": {"docker": {**DOCKER["docker"], **docker}}})
    assert why in str(raised.value)


def test_what_clients_send_reads_like_the_clean_form():
    sloppy = {
        "command": {"value": "true", "shell": "true", "uris": None, "user": None, "later": 1},
        "container": None,
        "resources": [*resources(cpus="0.1", gpus=0), None, *resources(mem=16), *resources(mem=16.5)],
    }
    assert read(sloppy)[0] == read(task_info("t"))[0]
    assert parse(b'\xef\xbb\xbf{"a":\r\n null}') == Message({})


@pytest.mark.parametrize(
    "body", [b"", b"[]", b"\xff", b"[" * 100_000, b'{"a":' * 40 + b"1" + b"}" * 40, b"1" * 5000]
)
def test_what_is_no_call_is_refused(body):
    with pytest.raises(Invalid):
        parse(body)


STRANGE = [
    None,
    "",
    "x" * 600,
    "\ud800",
    "\0/é",
    "NaN",
    "1e400",
    -1,
    0.5,
    2**70,
    10**400,
    True,
    [],
    [[]],
    {},
    {"value": {}},
]


def mutated(message, rng):
    """Return a message with one part replaced."""
    if not message or not isinstance(message, dict | list) or rng.random() < 0.08:
        return rng.choice(STRANGE)
    key = rng.choice(list(message) if isinstance(message, dict) else range(len(message)))
    changed = message.copy()
    changed[key] = mutated(message[key], rng)
    return changed


@pytest.mark.slow
@pytest.mark.parametrize("seed", in_ci(1, range(4)))
def test_a_damaged_task_is_launched_or_refused_and_nothing_else(seed):
    rng, launched = random.Random(seed), 0
    others = (
        task_info("t", executor=executor_info(resources=resources([31001], mem=1))),
        task_info("t", COMMAND, health_check={"command": COMMAND | {"environment": None, "uris": None}}),
    )
    for _ in range(250):
        world, task = World(), mutated(rng.choice((FULL, FULL, *others)), rng)
        call = accept([world.hold()], [task])
        try:
            refusals = world.answer(mutated(call, rng) if rng.random() < 0.1 else call)
        except Invalid:
            continue
        assert not world.state.invalid and not (refusals and world.state.tasks(C)), task
        launched += bool(world.state.tasks(C))
    assert 25 < launched < 225


@pytest.mark.parametrize("rounds", in_ci(1, [100, 500]))
def test_a_damaged_framework_subscribes_or_is_refused(rounds):
    rng, world, refused = random.Random(0), World(), 0
    info = {
        "name": "n",
        "user": "u",
        "id": value("f1"),
        "roles": ["r"],
        "failover_timeout": 1,
        "capabilities": [{"type": "X"}],
    }
    for _ in range(rounds):
        damaged = mutated(info, rng)
        try:
            world.subscribe(**damaged if isinstance(damaged, dict) else {})
        except Invalid:
            refused += 1
        record = world.state.records(Kind.FRAMEWORK, C)["f1"].record
        assert registration.stored_info(record).id == "f1"
    assert 0.1 < refused / rounds < 0.9
