"""What the release ran plain becomes secure, by the steps of docs/guides/security.md."""

import shlex
import signal
from collections.abc import Sequence
from pathlib import Path

import pytest

from journal import sync
from synod.local import LocalCluster
from synod.local.commands import overridden
from tests.journal.security.load import Load
from tests.released.conftest import READY_S, Recording, recordings, records
from tests.support.members import synod
from tests.support.waiting import until
from tests.synod.cli.conftest import synod_alone

pytestmark = pytest.mark.slow


class Restarted(LocalCluster):
    """Its nodes are started as an operator says, once that has said anything."""

    told: dict[str, list[str]]

    def _command(self, name: str, command: Sequence[str]) -> list[str]:
        return super()._command(name, self.told.get(name, command))

    def restart(self, node: int, words: list[str]) -> None:
        self.kill_node(node, signal.SIGTERM)
        self.told[f"node-{node}"] = overridden(words, ["--dir", str(self.node_folder(node))])
        self.start_node(node)


@pytest.mark.parametrize("recording", recordings("nodes", "0.1.0"))
def test_plain_nodes_come_to_require_tls_one_by_one_under_load(recording: Recording, tmp_path: Path) -> None:
    cluster = Restarted.load(recording.unpack(tmp_path) / "cluster")
    cluster.told = {}
    members = ",".join(f"{node}={cluster.endpoint(node)}" for node in cluster.nodes)
    at = ("--endpoints", ",".join(cluster.endpoints))
    try:
        cluster.start(agents=False)
        cluster.wait_ready(READY_S)
        cluster.told["agent-1"] = [
            "agent",
            *at,
            "--dir",
            str(cluster.agent_folder(1)),
            "--introspection",
            "off",
        ]
        cluster.told["agent-1"] += ["--cpu", "4096", "--memory", "8192", "--no-confine"]
        cluster.start_agent(1)
        cluster.wait_agents(READY_S)
        instance = cluster.instance_of(1)
        assert synod_alone("run", *at, "--", "sleep", "600").code == 0
        until(cluster.tasks)
        with Load(b"plain/", cluster.endpoints) as plain:
            first = ("--dir", str(cluster.node_folder(1)))
            told = synod_alone(
                "init", "--cluster", cluster.cluster_id, "--members", members, *first, "--json"
            ).json
            starts = [shlex.split(start["command"])[1:] for start in told["starts"]]
            for node, words in zip(cluster.nodes, starts, strict=True):
                cluster.restart(node, words)
                cluster.wait_ready(READY_S)
                plain.goes_on()
            status = ("status", *at, "--identity", told["operator"], "--wait", "50")
            warned = synod_alone(*status).err
            assert "who reaches nodes 1, 2, 3 may read, change and delete everything" in warned
            assert "plaintext connections" in warned
        operator, tasks = (*at, "--identity", told["operator"]), cluster.tasks()
        token = synod_alone("token", "create", "agent", *operator, "--json").json["token"]
        cluster.kill_agent(1, signal.SIGTERM)
        cluster.told["agent-1"] += ["--join-token", token]
        cluster.start_agent(1)
        with Load(b"named/", cluster.endpoints, identity=told["operator"]) as named:
            for node, words in zip(cluster.nodes, starts, strict=True):
                cluster.restart(node, overridden(words, ["--tls", "require", "--roles", "enforce"]))
                ready = synod_alone(*status, "--json")
                assert ready.code == 0, ready
                assert ready.json["nodes"][node - 1]["tls"] == "require"
                named.goes_on()
        until(
            lambda: (
                f"agent/{instance}"
                in synod_alone("blame", f"cluster/default/alive/{instance}", *operator).out
            )
        )
        assert tasks and cluster.tasks() == tasks
        assert "call it with an identity" in synod_alone("get", "a", *at).err
        with sync.connect(cluster.endpoints, identity=told["operator"]) as journal:
            plain.check(journal)
            named.check(journal)
            assert records(journal, recording.said["scan"]["revision"]) == recording.said["scan"]["records"]
    finally:
        cluster.kill_all()
        cluster.stop()  # its tasks


def test_up_gives_an_old_folder_identities_and_its_programs_go_on(tmp_path: Path) -> None:
    recording = Recording("fb476e4", "nodes")  # later releases store the choice of --tls
    cluster = LocalCluster.load(recording.unpack(tmp_path) / "cluster")
    instances = [cluster.instance_of(agent) for agent in cluster.agents]
    try:
        up = synod("up", "--detach", "--dir", str(cluster.folder), "--timeout", "90", "--json")
        assert up.code == 0, up
        assert {node["tls"] for node in up.json["nodes"]} == {"local"}
        assert instances and instances == [cluster.instance_of(agent) for agent in cluster.agents]
        with sync.connect(cluster.endpoints) as plain:
            assert records(plain, recording.said["scan"]["revision"]) == recording.said["scan"]["records"]
    finally:
        cluster.stop()
