"""``--transport`` on real processes: a local cluster on grpcio, and the combinations that are refused."""

import os
import re
import shlex
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from journal import sync
from journal.errors import InvalidRequest, Unavailable
from journal.rpc.client.identity import join
from journal.security.tokens import parse_token
from journal.util.transports import TRANSPORT_VARIABLE
from synod.local import LocalCluster
from synod.local.state import free_ports
from tests.synod.cli.conftest import synod_process

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _restore_the_variable(monkeypatch):
    """A command that runs in this process sets it."""
    monkeypatch.setenv(TRANSPORT_VARIABLE, "")


@contextmanager
def up(synod, folder, *options, nodes, agents):
    cluster = LocalCluster.create(folder, nodes=nodes, agents=agents, schedulers=agents, tls="local")
    try:
        done = synod("up", "--detach", "--no-detect", "--timeout=120", f"--dir={folder}", *options)
        assert done.code == 0, done
        yield cluster, done
    finally:
        cluster.kill_all()


def has_loaded_grpcio(pid):
    return "cygrpc" in Path(f"/proc/{pid}/maps").read_text()


@pytest.mark.unforked
def test_cluster_on_grpcio_runs_tasks_and_survives_its_leader(synod, tmp_path, monkeypatch):
    with up(synod, tmp_path / "c", "--transport=grpcio", nodes=3, agents=1) as (cluster, started):
        monkeypatch.setenv("SYNOD_DIR", str(cluster.folder))
        assert "TLS is off, since grpcio" in started.err
        assert synod("put", "greeting", "hello").code == 0
        assert synod("secret", "put", "password", "-", stdin="s3cret").code == 0
        assert synod("kill", "leader").code == 0
        assert synod("run", "--wait", "--", "true").code == 0
        assert synod("get", "greeting", "--transport=grpcio").out.strip() == "hello"
        assert all(map(has_loaded_grpcio, cluster.running().values()))
        for node in cluster.nodes:
            log = cluster.log(f"node-{node}").read_text()
            assert "transport='grpcio'" in log and "by='grpcio'" in log and "builtin" not in log

        refused = synod("up", "--detach", "--transport=builtin")
        assert refused.code and "runs with --transport grpcio: run `synod down` first" in refused.err
        assert synod("down").code == 0
        assert synod("up", "--detach", "--no-detect", "--timeout=120", "--transport=builtin").code == 0
        assert (cluster.tls, synod("secret", "get", "password").out.strip()) == ("local", "s3cret")


def test_printed_commands_form_a_secure_cluster_on_grpcio(synod, tmp_path, monkeypatch):
    first, second = (f"127.0.0.1:{port}" for port in free_ports(2))
    init = ["init", "--cluster=c", f"--members=1={first},2={second}", f"--dir={tmp_path / '1'}", "--json"]
    created = synod(*init, "--transport=grpcio").json
    with ExitStack() as stack:
        for start in created["starts"][:2]:
            words = shlex.split(start["command"])
            node = stack.enter_context(synod_process(*words[1:]))
            stack.callback(node.kill)
        operator = [f"--endpoints={first},{second}", f"--identity={created['operator']}"]
        nodes = synod("status", "--wait", "--timeout=120", "--json", *operator).json["nodes"]
        assert [node["transport"] for node in nodes] == ["grpcio"] * 2

        anonymous = synod("get", "key", f"--endpoints={first}", "--timeout=0.3")
        assert "without a trusted certificate (--identity)" in anonymous.err
        agent = synod("token", "create", "agent", *operator).out
        assert "--join-endpoints 127.0.0.1:" in agent and "--transport grpcio" in agent
        token = synod("token", "create", "reader", "--name=r", *operator)
        with pytest.raises(Unavailable, match="--direct-listen address with --join-endpoints"):
            join(tmp_path / "r", parse_token(token.out.strip()), [first], timeout_s=0)
        monkeypatch.chdir(tmp_path)
        assert synod(*shlex.split(token.err.partition("to use it: synod ")[2])).code == 0
        os.environ[TRANSPORT_VARIABLE] = "grpcio"
        with sync.connect([first, second], identity=tmp_path / "synod-r") as journal:
            assert journal.revision()


@pytest.mark.parametrize("is_in_environment", [False, True])
def test_systemd_unit_keeps_the_transport(synod, monkeypatch, is_in_environment):
    monkeypatch.setenv(TRANSPORT_VARIABLE, "grpcio" * is_in_environment)
    options = [] if is_in_environment else ["--transport", "grpcio"]
    unit = synod("systemd", "scheduler", "--endpoints=a:1", "--join-endpoints=a:2", *options).out
    assert re.search("--transport[ =]grpcio", unit) and re.search("--join-endpoints[ =]a:2", unit)


def test_up_refuses_tls_local_on_grpcio(synod, tmp_path):
    done = synod("up", "--detach", "--transport=grpcio", "--tls=local", f"--dir={tmp_path / 'c'}")
    assert done.code and "--tls local needs --transport builtin" in done.err


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        (["--tls=allow", "--direct-listen=127.0.0.1:1"], "cannot be combined with --tls allow"),
        (["--tls=require"], "needs --direct-listen"),
        (["--tls=local"], "plaintext callers"),
    ],
)
def test_node_refuses_at_startup_what_grpcio_cannot_serve(synod, tmp_path, options, reason):
    listen = f"127.0.0.1:{free_ports(1)[0]}"
    first_start = [f"--listen={listen}", "--cluster=c", f"--members=1={listen}", "--create"]
    done = synod("node", "--node=1", f"--dir={tmp_path / 'n'}", *first_start, "--transport=grpcio", *options)
    assert done.code == 1 and reason in done.err
    assert not (tmp_path / "n").exists()


def test_unknown_transport_in_the_environment_is_named(monkeypatch):
    monkeypatch.setenv(TRANSPORT_VARIABLE, "grpc")
    with pytest.raises(InvalidRequest, match="SYNOD_TRANSPORT: expected grpcio or builtin, got 'grpc'"):
        sync.connect("127.0.0.1:1")
