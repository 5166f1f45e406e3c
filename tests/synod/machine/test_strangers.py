"""A cluster of `synod up` is closed to other users and machines. See ``test_machines`` for the other kind."""

import json
import sys
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.waiting import until
from tests.synod.machine.namespaces import Host, Switch
from tests.synod.machine.strangers import AS_NOBODY, ROOT, open_files, open_ports, ports_of

pytestmark = pytest.mark.system

HOME = "/var/lib/owner"
SYNOD = f"cd {HOME} && umask 022 && HOME={HOME} PYTHONPATH={ROOT} {sys.executable} -m synod"
WRITES = "echo $ECS_CONTAINER_METADATA_URI_V4; touch $SYNOD_OUTPUT/f $SYNOD_VOLUME_V/f $TMPDIR/f; sleep 600"
STEP = {"command": WRITES, "secrets": {"P": "db"}, "volumes": {"v": {"pinned": True}}}


@pytest.fixture
def hosts(tmp_path: Path):
    with (
        closing(Switch()) as switch,
        closing(Host(tmp_path, switch, 1)) as host,
        closing(Host(tmp_path, switch, 2)) as neighbour,
    ):
        host.ok(f"mkdir -m 755 {HOME}")
        yield host, neighbour


@pytest.mark.parametrize(
    "options",
    [
        "--mesos --marathon --blox",
        pytest.param("--transport grpcio --mesos --marathon --blox", marks=pytest.mark.long),
        pytest.param("--tls require", marks=pytest.mark.long),
    ],
)
def test_every_port_and_file_of_synod_up_is_closed(hosts, options):
    host, neighbour = hosts
    host.ok(f"{SYNOD} up --nodes 1 --agents 1 --timeout 150 --detach {options}")
    host.ok(f"{SYNOD} secret put db --value password")
    host.ok(f"{SYNOD} job run -", json.dumps({"name": "work", "files": False, "tasks": {"work": STEP}}))
    metadata = until(lambda: host.run(f"{SYNOD} job logs work").out.split())[-1]

    assert not (faults := open_ports(host, neighbour)), "\n".join(faults)
    assert not (faults := open_files(host, HOME, "/run")), "\n".join(faults)

    fetch = f"{AS_NOBODY} curl -s -o /dev/null -w '%{{http_code}}'"
    task, name = metadata.rpartition("~")[0], metadata.rpartition("/")[2]
    assert host.ok(f"{fetch} {metadata}").out == "200"
    assert host.ok(f"{fetch} {task}/{name}").out == "403", "the task's id is not enough"


def test_an_open_port_file_and_socket_are_found(hosts):
    host, neighbour = hosts
    host.ok(f"mkdir -m 711 {HOME}/unlisted && echo > {HOME}/unlisted/file && chmod 644 {HOME}/unlisted/file")
    listen = "u = socket.socket(socket.AF_UNIX); u.bind(b'\\0abstract'); u.listen()"
    serve = "http.server.test(http.server.SimpleHTTPRequestHandler, bind='0.0.0.0')"
    host.start(f"$PYTHON -c \"import http.server, os, socket; os.chdir('{HOME}'); {listen}; {serve}\"")
    until(lambda: ports_of(host))
    faults = open_ports(host, neighbour)
    assert ["another user" in faults[0], "another machine" in faults[1]] == [True, True]
    assert open_files(host, HOME) == [f"{HOME}/unlisted/file", "@abstract"]
