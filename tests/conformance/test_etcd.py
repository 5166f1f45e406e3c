"""Programs that were written for etcd, unmodified, on three nodes whose leader is killed under them."""

import json
import secrets
import signal
import subprocess
from contextlib import ExitStack

import dns.exception
import dns.message
import dns.query
import pytest

from journal import sync
from journal.rpc.server.edge import EdgeLimits
from journal.security.credentials import OWN, TRUSTED
from synod.local.state import free_ports
from tests.conformance.clients import program
from tests.conformance.stage import FAILED
from tests.support.waiting import until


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


@pytest.mark.client("kubernetes-server")
def test_kubeadm_accepts_the_nodes_as_an_external_etcd(stage):
    """This machine is no Kubernetes node, so other checks fail. All failures are made warnings."""
    identity = stage.cluster.folder / "identity/operator"
    etcd = {
        "caFile": str(identity / TRUSTED),
        "certFile": str(identity / OWN),
        "keyFile": str(identity / OWN),
    }
    etcd["endpoints"] = [f"https://{endpoint}" for endpoint in stage.cluster.endpoints]
    kubeadm = program("kubeadm", "kubernetes-server")
    parts = {
        "InitConfiguration": {
            "localAPIEndpoint": {"advertiseAddress": "192.0.2.1"},
            "nodeRegistration": {"name": "localhost", "criSocket": f"unix://{stage.folder}/absent.sock"},
        },
        "ClusterConfiguration": {
            "kubernetesVersion": stage.run(kubeadm, "version", "-o", "short").strip(),
            "etcd": {"external": etcd},
        },
    }
    documents = ({"apiVersion": "kubeadm.k8s.io/v1beta4", "kind": kind, **parts[kind]} for kind in parts)
    (stage.folder / "kubeadm.yaml").write_text("\n---\n".join(map(json.dumps, documents)))
    options = ("--config=kubeadm.yaml", "--dry-run", "--ignore-preflight-errors=all", "-v=1")
    # Without a PATH it calls neither systemctl nor modprobe.
    variables = {"KUBEADM_INIT_DRYRUN_DIR": str(stage.folder)}
    log = stage.run(kubeadm, "init", "phase", "preflight", *options, env=variables, stderr=subprocess.STDOUT)
    assert "validating the external etcd version" in log
    assert "ExternalEtcd" not in log, log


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
