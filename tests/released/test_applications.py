"""A node of an earlier release refuses an application's identity, rather than give it all keys."""

from __future__ import annotations

import grpc
import pytest

from journal import sync
from journal.rpc.pb.etcd_pb2 import PutRequest
from journal.security.credentials import OWN, TRUSTED
from tests.support.journal.etcd import Client
from tests.support.secure_machines import Machines
from tests.support.waiting import until
from tests.synod.cli.conftest import synod_alone

pytestmark = [pytest.mark.slow, pytest.mark.long]


def test_an_old_node_refuses_an_application_also_as_the_leader(fourth, tmp_path):
    machines = Machines(tmp_path)
    new, old, _absent = machines.target[1].split(",")
    try:
        machines.start("node 1")
        machines.start("node 2", source=fourth.source())
        with sync.connect([new, old], identity=machines.target[3]) as operator:
            operator.put(b"shop/a", b"fresh", timeout_s=60)
            until(lambda: machines.synod("transfer-leader", "2").code == 0)
            grant = "app", "--prefix=shop/"
            token = machines.synod("token", "create", *grant, "--name=shop", "--json").json["token"]
            folder = f"--dir={tmp_path}/shop"
            assert "role 'app?" in synod_alone("join", token, f"--endpoints={old}", folder).err
            synod_alone("ca", "issue", *grant, "shop", folder, f"--node-dir={tmp_path}/node 1")
            shop = f"--identity={tmp_path}/shop", "--timeout=2"
            assert "join first" in synod_alone("get", "shop/a", f"--endpoints={old}", *shop).err
            assert "fresh" in synod_alone("get", "shop/a", f"--endpoints={new}", *shop).out
            own = (tmp_path / "shop" / OWN).read_bytes()
            tls = grpc.ssl_channel_credentials((tmp_path / "shop" / TRUSTED).read_bytes(), own, own)
            with Client(new, tls) as etcd:
                assert "leader has version 1.0 or earlier" in etcd.outcome(PutRequest(key=b"shop/b"))[1]
            assert operator.get(b"etcd/shop/b") is None
    finally:
        machines.stop()
