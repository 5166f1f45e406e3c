"""Programs that were written for etcd, unmodified, on three nodes whose leader is killed under them."""

from __future__ import annotations

import json
import os
import pwd
import secrets
import shutil
import signal
import subprocess
import tempfile
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import dns.exception
import dns.message
import dns.query
import httpx
import psutil
import pytest

from journal import sync
from journal.rpc.server.edge import EdgeLimits
from synod.local import LocalCluster
from synod.local.state import free_ports
from tests.conformance.clients import program
from tests.support.waiting import DEADLINE_S, until

FAILED = (subprocess.CalledProcessError,)


class Stage:
    def __init__(self, cluster, folder):
        self.cluster, self.folder = cluster, folder
        self.urls = [f"http://{endpoint}" for endpoint in cluster.endpoints]
        self.variables = {"PATH": os.environ["PATH"], "HOME": str(folder), "LC_ALL": "C.UTF-8"}
        self.etcdctl = ("etcdctl", f"--endpoints={','.join(cluster.endpoints)}")

    def run(self, *command, **options):
        options = {"env": self.variables, "cwd": self.folder, "timeout": DEADLINE_S, **options}
        return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, **options).stdout

    @contextmanager
    def running(self, *command, **options):
        options = {"env": self.variables, "cwd": self.folder, **options}
        with subprocess.Popen(command, text=True, **options) as process:
            try:
                yield process
            finally:
                kill_tree(process)

    def kill_leader(self):
        """Return its number, once another node leads."""
        leader = until(self.cluster.leader)
        self.cluster.kill_node(leader)
        until(lambda: self.cluster.leader() not in (None, leader))
        return leader

    def revision(self):
        with sync.connect(self.cluster.endpoints) as journal:
            return journal.revision()


def kill_tree(process):
    if process.poll() is None:
        for each in [parent := psutil.Process(process.pid), *parent.children(recursive=True)]:
            with suppress(psutil.NoSuchProcess):
                each.kill()


@pytest.fixture
def stage(tmp_path):
    cluster = LocalCluster.create(tmp_path / "cluster", nodes=3, tls="local")
    try:
        cluster.start()
        cluster.wait_ready(DEADLINE_S)
        yield Stage(cluster, tmp_path)
    finally:
        cluster.kill_all()


@pytest.mark.client("etcd-client")
def test_etcdctl_reads_writes_and_watches(stage):
    etcdctl = stage.etcdctl
    with stage.running(*etcdctl, "watch", "--prefix", "k", "--rev=1", stdout=subprocess.PIPE) as watch:
        for number, endpoint in enumerate(stage.cluster.endpoints):
            stage.run("etcdctl", f"--endpoints={endpoint}", "put", f"k{number}", "before")
        stage.run(*etcdctl, "endpoint", "health")
        assert len(stage.run(*etcdctl, "member", "list").splitlines()) == 3
        stage.kill_leader()
        script = 'value("k0") = "before"\n\nput k0 after\n\nget k0\n\n'
        assert stage.run(*etcdctl, "txn", input=script).startswith("SUCCESS")
        lease = stage.run(*etcdctl, "lease", "grant", "3").split()[1]
        stage.run(*etcdctl, "put", "k3", "brief", f"--lease={lease}")
        events = [[watch.stdout.readline().strip() for _ in range(3)] for _ in range(6)]
    assert [" ".join(event) for event in events] == [
        *(f"PUT k{number} before" for number in range(3)),
        *("PUT k0 after", "PUT k3 brief", "DELETE k3 "),
    ]


@pytest.mark.client("etcd-client")
@pytest.mark.parametrize("command", [("lock", "door"), ("elect", "door", "me")], ids=["lock", "elect"])
def test_etcdctl_has_one_holder(stage, command):
    def claims():
        listed = json.loads(stage.run(*stage.etcdctl, "get", "--prefix", "door", "-w", "json"))
        return listed.get("count", 0)

    with ExitStack() as stack:
        first = stack.enter_context(stage.running(*stage.etcdctl, *command, stdout=subprocess.PIPE))
        held = first.stdout.readline().strip()
        output = stage.folder / "second"
        stack.enter_context(
            stage.running(*stage.etcdctl, *command, stdout=stack.enter_context(output.open("w")))
        )
        until(lambda: claims() == 2)
        stage.kill_leader()
        assert (claims(), first.poll(), output.read_text()) == (2, None, "")
        first.send_signal(signal.SIGINT)
        assert until(output.read_text).split()[0] != held


@pytest.mark.client("etcd-client")
def test_etcdctl_check_perf_passes(stage):
    assert stage.run(*stage.etcdctl, "check", "perf").split()[-1] == "PASS"


@pytest.mark.client("etcd-client")
def test_etcdctl_check_perf_goes_on_through_a_kill(stage):
    """Its verdict allows no failed call and none over 0.5 s. The calls at a killed node do fail."""
    options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with stage.running(*stage.etcdctl, "check", "perf", **options) as check:
        until(lambda: stage.revision() > 500)
        stage.kill_leader()
        assert "PASS: Throughput" in check.stdout.read()


def kubernetes(stage):
    """Return the commands of a kube-apiserver on the stage's cluster, and of its kubectl."""
    [port], token = free_ports(1), secrets.token_hex(16)
    stage.run("openssl", "genrsa", "-out", "sa.key", "2048")
    (stage.folder / "tokens.csv").write_text(f"{token},admin,1,system:masters\n")
    server = [
        program("kube-apiserver", "kubernetes-server"),
        *(f"--etcd-servers={','.join(stage.urls)}", "--etcd-compaction-interval=5s"),
        *(
            "--cert-dir=certs",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            f"--secure-port={port}",
        ),
        *("--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.0.0.0/24"),
        *("--service-account-issuer=https://localhost", "--service-account-key-file=sa.key"),
        *(
            "--service-account-signing-key-file=sa.key",
            "--token-auth-file=tokens.csv",
            "--authorization-mode=RBAC",
        ),
    ]
    kubectl = [program("kubectl", "kubernetes-server"), "-s", f"https://127.0.0.1:{port}", "--token", token]
    kubectl += ["--certificate-authority", "certs/apiserver.crt"]
    return server, kubectl


@pytest.mark.client("kubernetes-server")
def test_kube_apiserver_restarts_with_more_secrets_than_fit_in_a_response(stage):
    """It fills its cache in pages of 10,000 objects, whatever their size."""
    server, kubectl = kubernetes(stage)
    count = EdgeLimits().etcd_response_bytes_max // 10**6 + 3
    secret = {"apiVersion": "v1", "kind": "Secret", "stringData": {"v": "x" * 10**6}}
    with stage.running(*server):
        until(lambda: stage.run(*kubectl, "get", "namespace", "default"), ignoring=FAILED)
        items = [{**secret, "metadata": {"name": f"s{number}"}} for number in range(count)]
        listed = json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
        stage.run(*kubectl, "create", "--validate=false", "-f", "-", input=listed)
    with stage.running(*server):
        until(lambda: stage.run(*kubectl, "get", "--raw", "/readyz"), ignoring=FAILED)
        assert len(stage.run(*kubectl, "get", "secrets", "--no-headers").splitlines()) == count


@pytest.mark.client("kubernetes-server")
def test_kube_apiserver_keeps_its_objects_and_watches(stage):
    server, kubectl = kubernetes(stage)

    def names():
        return stage.run(*kubectl, "get", "configmaps", "--chunk-size=2", "-o", "name").split()

    with stage.running(*server), sync.connect(stage.cluster.endpoints) as journal:
        until(lambda: stage.run(*kubectl, "get", "--raw", "/readyz"), ignoring=FAILED)
        until(lambda: stage.run(*kubectl, "get", "namespace", "default"), ignoring=FAILED)
        for name in "abc":
            stage.run(*kubectl, "create", "configmap", name, "--from-literal=v=1")
        columns = "-o=custom-columns=T:.type,N:.object.metadata.name,V:.object.data.v"
        follow = ("get", "configmaps", "--watch", "--output-watch-events", "--no-headers", columns)
        with stage.running(*kubectl, *follow, stdout=subprocess.PIPE) as watch:
            assert [watch.stdout.readline().split()[1] for _ in "abc"] == [*"abc"]
            stage.kill_leader()
            stage.run(*kubectl, "patch", "configmap", "a", "-p", '{"data": {"v": "2"}}')
            stage.run(*kubectl, "delete", "configmap", "b")
            events = [watch.stdout.readline().split() for _ in range(2)]
            assert events == [["MODIFIED", "a", "2"], ["DELETED", "b", "1"]]
        # An event is stored under a lease, and a megabyte is the most that Kubernetes lets an object hold.
        event = {"apiVersion": "v1", "kind": "Event", "metadata": {"name": "e"}}
        event["involvedObject"] = {"kind": "ConfigMap", "name": "a", "namespace": "default"}
        large = {
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": "d"},
            "data": {"v": "x" * 10**6},
        }
        for each in (event, large):
            stage.run(*kubectl, "create", "-f", "-", input=json.dumps(each))
        assert journal.get(b"etcd//registry/events/default/e").lease
        until(lambda: journal.get(b"synod/etcd/compacted"))
        assert names() == ["configmap/a", "configmap/c", "configmap/d"]
        # A list is served from its cache only if the watch's progress has shown the cache to be current.
        reads = [
            line
            for line in stage.run(*kubectl, "get", "--raw", "/metrics").splitlines()
            if "consistent_read_total{" in line
        ]
        assert any('fallback="false"' in line and 'success="true"' in line for line in reads), reads


@pytest.mark.client("coredns")
def test_coredns_answers_from_keys(stage):
    [port] = free_ports(1)
    config = f"test:{port} {{\n bind 127.0.0.1\n etcd {{\n endpoint {' '.join(stage.urls)}\n }}\n}}\n"
    (stage.folder / "Corefile").write_text(config)

    def addresses():
        reply = dns.query.udp(dns.message.make_query("web.test", "A"), "127.0.0.1", port=port, timeout=1)
        return {each.address for records in reply.answer for each in records}

    with stage.running(program("coredns", "coredns")):
        stage.run(*stage.etcdctl, "put", "/skydns/test/web/1", '{"host":"127.0.0.7"}')
        until(lambda: addresses() == {"127.0.0.7"}, ignoring=(dns.exception.Timeout, OSError))
        stage.kill_leader()
        stage.run(*stage.etcdctl, "put", "/skydns/test/web/2", '{"host":"127.0.0.8"}')
        until(lambda: addresses() == {"127.0.0.7", "127.0.0.8"}, ignoring=(dns.exception.Timeout,))


@pytest.mark.client("patroni")
def test_patroni_fails_postgresql_over(stage):
    programs = max(Path("/usr/lib/postgresql").glob("*/bin"))
    user = pwd.getpwnam("postgres")  # PostgreSQL refuses to run as root
    ports = free_ports(4)
    members = {"one": ports[:2], "two": ports[2:]}

    def start(name):
        api, database = (f"127.0.0.1:{port}" for port in members[name])
        config = {
            "scope": "shop",
            "name": name,
            "restapi": {"listen": api, "connect_address": api},
            "etcd3": {"hosts": stage.cluster.endpoints},
            "bootstrap": {
                "dcs": {"ttl": 20, "loop_wait": 2, "retry_timeout": 9},
                "initdb": ["no-sync", {"auth": "trust"}],
            },
            "postgresql": {
                "listen": database,
                "connect_address": database,
                "bin_dir": str(programs),
                "data_dir": str(home / name),
                "pgpass": str(home / f"{name}.pgpass"),
                "authentication": {
                    "superuser": {"username": "postgres"},
                    "replication": {"username": "postgres"},
                },
                "parameters": {"unix_socket_directories": str(home)},
                "basebackup": {"checkpoint": "fast"},
            },
            "watchdog": {"mode": "off"},
        }
        (home / f"{name}.yaml").write_text(json.dumps(config))
        options = {"user": user.pw_uid, "group": user.pw_gid, "cwd": home, "env": {"PATH": "/usr/bin:/bin"}}
        stack.callback(stop_database, name)
        return stack.enter_context(stage.running("/usr/bin/patroni", f"{name}.yaml", **options))

    def stop_database(name):
        """Patroni starts it as a daemon."""
        stop = [programs / "pg_ctl", "stop", "-m", "immediate", "-D", home / name]
        subprocess.run(stop, user=user.pw_uid, cwd=home, check=False)

    def has_role(name, role):
        with suppress(httpx.TransportError):
            return (
                httpx.get(f"http://127.0.0.1:{members[name][0]}/{role}", trust_env=False).status_code == 200
            )

    def sql(name, statement):
        where = ("-h", "127.0.0.1", "-p", str(members[name][1]), "-U", "postgres")
        return stage.run(programs / "psql", *where, "-XAtqc", statement).split()

    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        shutil.chown(home, user.pw_uid)
        one = start("one")
        until(lambda: has_role("one", "primary"))
        start("two")
        until(lambda: has_role("two", "replica"))
        sql("one", "create table orders as select 1 as n")

        with sync.connect(stage.cluster.endpoints) as journal:
            lock = journal.get(b"etcd//service/shop/leader")
            stage.kill_leader()
            sql("one", "insert into orders values (2)")
            # Patroni reports its position in the log only while it holds the lock.
            killed_at = journal.revision()
            until(lambda: journal.get(b"etcd//service/shop/status").mod > killed_at)
            assert journal.get(b"etcd//service/shop/leader") == lock
        until(lambda: sql("two", "select n from orders") == ["1", "2"], ignoring=FAILED)

        kill_tree(one)
        stop_database("one")
        until(lambda: has_role("two", "primary"))
        until(lambda: sql("two", "insert into orders values (3) returning n"), ignoring=FAILED)
        assert sql("two", "select n from orders") == ["1", "2", "3"]
