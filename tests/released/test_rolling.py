"""Nodes of a release and of this version are one cluster, so that one is exchanged after the other."""

from __future__ import annotations

import socket
from pathlib import Path

import boto3
import pytest
from botocore.exceptions import ClientError

from journal import sync
from journal.types import NodeId
from synod.local.api import wait_api
from tests.harness.sets import in_ci
from tests.released.conftest import READY_S, Released, records
from tests.support.api.unenforced import accept_in
from tests.support.mixed_cluster import Mixed
from tests.support.waiting import until

pytestmark = pytest.mark.slow
SETTINGS = [("local", "builtin"), ("require", "grpcio"), ("off", "builtin"), ("off", "grpcio")]


def exchange_nodes(cluster, journal):
    padding, written = bytes(500_000), 0  # such an entry travels in parts
    for node in cluster.nodes:
        cluster.kill_node(node)
        cluster.old.remove(f"node-{node}")
        cluster.start_node(node)
        cluster.wait_ready(READY_S)
        for leader in cluster.nodes:
            journal.transfer_leadership(NodeId(leader))
            written += 1
            journal.put(b"exchanged", b"%d" % written + padding)
    record = journal.get(b"exchanged")
    assert (record.version, record.value.removesuffix(padding)) == (written, b"9")


@pytest.mark.parametrize(
    ("release", "tls", "transport"),
    in_ci(2, [(release, *settings) for release in ("latest", "fourth") for settings in SETTINGS]),
)
def test_a_releases_nodes_are_replaced_one_after_the_other(release, tls, transport, tmp_path, request):
    cluster = Mixed.create(tmp_path / "mixed", nodes=3, tls=tls)
    cluster.set_transport(transport)
    cluster.source = request.getfixturevalue(release).source()
    cluster.old = {f"node-{node}" for node in cluster.nodes}
    try:
        cluster.start_node(1)
        until(lambda: cluster.status()[0].said, "it has compiled the source for the others")
        cluster.start(agents=False)
        cluster.wait_ready(READY_S)
        with sync.connect(cluster.endpoints, **cluster.terms if tls == "require" else {}) as journal:
            exchange_nodes(cluster, journal)
    finally:
        cluster.kill_all()


@pytest.mark.long
def test_nodes_are_exchanged_one_after_the_other(released: Released, tmp_path: Path) -> None:
    """The cluster of the release takes offers all the time; each kind of node leads the other one."""
    cluster = Mixed.load(released.cluster(tmp_path / "mixed"))
    assert isinstance(cluster, Mixed)
    cluster.source, cluster.old = released.source(), {f"node-{node}" for node in cluster.nodes}
    try:
        cluster.start(agents=False)
        cluster.wait_ready(READY_S)
        with sync.connect(cluster.endpoints) as journal:
            exchange_nodes(cluster, journal)
            assert records(journal, released.said["scan"]["revision"]) == released.said["scan"]["records"]
    finally:
        cluster.kill_all()


def test_an_old_leaders_refusal_says_to_finish_the_upgrade(second: Released, tmp_path: Path) -> None:
    cluster = Mixed.create(tmp_path / "mixed", nodes=1, tls="local")
    cluster.source, cluster.old = second.source(), {"node-1"}
    try:
        cluster.start(agents=False)
        cluster.wait_ready(READY_S)
        with socket.create_server(("127.0.0.1", 0)) as probe:
            port = probe.getsockname()[1]
        url = f"http://{cluster.start_api(port)}"
        wait_api(cluster, READY_S)
        accept_in(cluster, "vpc-isolation")
        session = boto3.Session("any", "any", region_name="us-east-1")
        ec2, logs = (session.client(name, endpoint_url=url) for name in ("ec2", "logs"))
        logs.create_log_group(logGroupName="g")
        for write in (
            lambda: ec2.create_vpc(CidrBlock="10.9.0.0/16"),
            lambda: logs.create_log_stream(logGroupName="g", logStreamName="s"),
        ):
            with pytest.raises(ClientError, match="finish upgrading the nodes") as refused:
                write()
            assert refused.value.response["ResponseMetadata"]["HTTPStatusCode"] == 400
        ec2.close()
        logs.close()
    finally:
        cluster.kill_all()
