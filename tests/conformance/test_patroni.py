"""Patroni keeps PostgreSQL's leader in the journal: Debian's version, and the current one."""

import json
import os
import subprocess
from contextlib import ExitStack, closing

import pytest

from journal import sync
from journal.security.credentials import OWN, TRUSTED
from journal.security.grants import Grant
from journal.security.identity import identity
from synod.local.identities import provide
from synod.machine.plan import NODE_PORT
from tests.conformance.clients import program
from tests.conformance.postgres import Server
from tests.conformance.stage import FAILED
from tests.hosts.sites import create, restore
from tests.support.waiting import DEADLINE_S, until
from tests.synod.machine.test_machines import installed

TLS = {"protocol": "https", "cacert": TRUSTED, "cert": OWN, "key": OWN}


@pytest.mark.client("patroni")
def test_patroni_fails_postgresql_over(stage):
    certificate = stage.cluster.identity("shop")  # it runs as another user than the nodes
    provide(certificate, identity(stage.cluster.cluster_id, "app", "shop", Grant((b"/service/shop/",))))
    files = {name: (certificate / name).read_text() for name in (TRUSTED, OWN)}

    def start(name):
        server = Server("/usr/bin/patroni", "shop", name, {"hosts": stage.cluster.endpoints, **TLS}, files)
        return stack.enter_context(closing(server))

    with ExitStack() as stack:
        one = start("one")
        until(lambda: one.has_role("primary"))
        two = start("two")
        until(lambda: two.has_role("replica"))
        one.sql("create table orders as select 1 as n")

        with sync.connect(stage.cluster.endpoints) as journal:
            lock = journal.get(b"etcd//service/shop/leader")
            stage.kill_leader()
            one.sql("insert into orders values (2)")
            # Patroni reports its position in the log only while it holds the lock.
            killed_at = journal.revision()
            until(lambda: journal.get(b"etcd//service/shop/status").mod > killed_at)
            assert journal.get(b"etcd//service/shop/leader") == lock
        two.eventually("select n from orders", ["1", "2"])

        one.kill()
        until(lambda: two.has_role("primary"))
        two.eventually("insert into orders values (3) returning n", ["3"])
        assert two.sql("select n from orders") == ["1", "2", "3"]


class Application:
    """A Patroni cluster of two servers on ``host``, whose certificate is for its own keys only."""

    def __init__(self, stack, machines, host, scope):
        self.scope, self.identity = scope, host.folder / scope
        grant = f"--name {scope} --prefix /service/{scope}/"
        token = machines[0].ok(f"synod token create app {grant} --json").json["token"]
        endpoints = [f"{machine.address}:{NODE_PORT}" for machine in machines]
        host.ok(f"synod join {token} --endpoints {','.join(endpoints)} --dir {self.identity}")
        self.etcd3 = {"hosts": endpoints, **TLS}
        files = {name: (self.identity / name).read_text() for name in (TRUSTED, OWN)}
        self.servers = []
        for name in (f"{scope}-1", f"{scope}-2"):
            server = Server(program("patroni", "patroni4"), scope, name, self.etcd3, files)
            self.servers.append(stack.enter_context(closing(server)))
        self.orders = []

    def run(self, *command):
        options = {"cwd": self.identity, "env": {"PATH": os.environ["PATH"]}, "timeout": DEADLINE_S}
        return subprocess.run(command, capture_output=True, text=True, **options)

    def etcdctl(self, *words):
        endpoints = ",".join(f"https://{endpoint}" for endpoint in self.etcd3["hosts"])
        tls = ("--cacert", TRUSTED, "--cert", OWN, "--key", OWN)
        return self.run("etcdctl", "--endpoints", endpoints, *tls, *words)

    def header(self):
        return json.loads(self.etcdctl("get", f"/service/{self.scope}/leader", "-w", "json").stdout)["header"]

    def patronictl(self, *words):
        (self.identity / "ctl.yaml").write_text(json.dumps({"etcd3": self.etcd3}))
        return self.run(program("patronictl", "patroni4"), "-c", "ctl.yaml", *words)

    def primary(self):
        [server] = until(lambda: [each for each in self.servers if each.has_role("primary")], "a primary")
        return server

    def order(self):
        """Write a row, and see all rows at every server."""
        self.orders.append(number := str(len(self.orders)))
        insert = f"create table if not exists orders (n int); insert into orders values ({number})"
        until(lambda: self.primary().sql(f"{insert} returning n"), "a write", ignoring=FAILED)
        for server in self.servers:
            server.eventually("select n from orders", self.orders)

    def lose_primary(self):
        (lost := self.primary()).kill()
        self.servers.remove(lost)


@pytest.mark.client("patroni4")
@pytest.mark.timeout(1800)  # it also builds and installs Synod
def test_two_patroni_clusters_stay_apart_and_fail_over_before_and_after_a_restore(tmp_path):
    with installed(tmp_path, shared=True) as ((*machines, host), _), host.network(), ExitStack() as stack:
        create(*machines)
        shop, bank = (Application(stack, machines, host, scope) for scope in ("shop", "bank"))
        shop.order()
        bank.order()
        for own, other in ((shop, bank), (bank, shop)):
            members = json.loads(own.patronictl("list", own.scope, "--format=json").stdout)
            assert [member["Member"] for member in members] == [server.name for server in own.servers]
            listed = own.patronictl("list", other.scope)
            assert listed.returncode and not listed.stdout and "permission denied" in listed.stderr, listed
            for words in (("get", "--prefix", "/service/"), ("del", f"/service/{other.scope}/leader")):
                assert "permission denied" in own.etcdctl(*words).stderr

        # The backup names a primary that is gone by the time of the restore.
        backup = machines[0].ok("synod machine backup").out.split()[-1]
        banker = bank.primary()
        shop.lose_primary()
        for node in (2, 3, 1, 2, 3, 1):
            machines[0].ok(f"synod transfer-leader {node}")
        shop.order()
        bank.order()
        assert bank.primary() is banker

        # Patroni refuses a term below the highest that it has seen, unless the cluster's id is new.
        term = bank.header()["raft_term"]
        restore(*machines, backup)
        assert bank.header()["raft_term"] < term
        shop.order()
        bank.order()
        bank.lose_primary()
        bank.order()
