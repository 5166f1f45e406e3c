"""`synod up --tls require`: a whole cluster whose processes do their work by their roles, and nobody else."""

import json
import re
import shlex
import shutil
import ssl
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPSConnection
from pathlib import Path

import boto3
import pytest

from journal import sync
from journal.offers import Offer, Put
from journal.rpc.client.blocking import ask
from journal.rpc.methods import OPEN
from journal.rpc.pb.vault_pb2 import OpenRequest
from journal.security.access import find_access
from journal.security.credentials import Credentials
from journal.security.identity import identity
from journal.security.keyring import Keyring
from journal.security.records import pack_revoked, revoked_key
from journal.security.vault import Vault
from synod.cli.app import run
from synod.local import LocalCluster
from synod.local.api import health
from synod.local.identities import provide
from synod.local.state import free_ports
from tests.harness.sets import in_ci
from tests.journal.security.load import Load
from tests.support.aws import client
from tests.support.paced import until
from tests.synod.cli.conftest import Synod, synod_alone, synod_process

pytestmark = pytest.mark.slow


LIFE_H = 0.05
"""Of certificates that nodes sign: so processes look for news every few seconds."""
UP = ("up", "--detach", "--timeout", "120")


@contextmanager
def started(folder: Path, nodes: int) -> Iterator[LocalCluster]:
    cluster = LocalCluster.create(
        folder,
        nodes=nodes,
        agents=1,
        schedulers=1,
        api_port=free_ports(1)[0],
        rejoin="voter",
        node_args=("--certificate-hours", str(LIFE_H)),
    )
    try:
        assert run([*UP, "--tls", "require", "--dir", str(cluster.folder)]) == 0
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with started(tmp_path_factory.mktemp("secure"), nodes=1) as cluster:
        yield cluster


@pytest.fixture
def secure(shared: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> LocalCluster:
    monkeypatch.setenv("SYNOD_DIR", str(shared.folder))
    return shared


@pytest.fixture
def three_nodes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LocalCluster]:
    with started(tmp_path / "cluster", nodes=3) as cluster:
        monkeypatch.setenv("SYNOD_DIR", str(cluster.folder))
        yield cluster


def states(synod: Synod, *target: str) -> dict[str, str]:
    return {each["who"]: each["state"] for each in synod("ca", "list", "--json", *target).json["identities"]}


def issued(synod: Synod, secure: LocalCluster, folder: Path, role: str, *more: str) -> Path:
    done = synod(
        "ca", "issue", role, "guest", "--dir", str(folder), "--node-dir", str(secure.node_folder(1)), *more
    )
    assert done.code == 0, done
    return folder


def test_a_task_gets_its_secret_and_no_process_is_refused_anything(
    synod: Synod, secure: LocalCluster
) -> None:
    assert synod("secret", "put", "db", "-", stdin="hunter2").code == 0
    arn = client(secure, "secretsmanager").describe_secret(SecretId="db")["ARN"]
    container = {
        "name": "c",
        "image": "any",
        "memory": 32,
        "command": ["sh", "-c", 'echo "is $DB"; sleep 600'],
    }
    ecs = client(secure)
    ecs.register_task_definition(
        family="web", containerDefinitions=[{**container, "secrets": [{"name": "DB", "valueFrom": arn}]}]
    )
    ecs.create_service(serviceName="web", taskDefinition="web", desiredCount=1)
    until(lambda: ecs.describe_services(services=["web"])["services"][0]["runningCount"])
    [task] = ecs.list_tasks(serviceName="web")["taskArns"]
    until(lambda: "is hunter2" in synod("logs", task.rpartition("/")[2]).out)
    text = "".join(file.read_text() for file in secure.folder.glob("node-*/audit/audit.log"))
    entries = [json.loads(line) for line in text.splitlines()]
    own = {f"agent/{secure.instance_of(1)}", "scheduler/scheduler-1", "api/api"}
    assert [entry for entry in entries if entry["event"] == "refused" and entry["who"] in own] == []
    assert own & {entry["who"] for entry in entries if entry.get("what") == "Open"}
    assert "hunter2" not in text


def scrape(secure: LocalCluster, endpoint: str, certificate: Path | None) -> str:
    context = ssl.create_default_context(cafile=secure.trusted)
    if certificate is not None:
        context.load_cert_chain(certificate / "identity.pem")
    with closing(HTTPSConnection(endpoint, context=context, timeout=30)) as connection:
        connection.request("GET", "/metrics")
        return connection.getresponse().read().decode()


def test_no_port_serves_plain_and_metrics_are_for_readers(synod: Synod, secure: LocalCluster) -> None:
    for endpoint in (secure.endpoint(1), secure.direct_endpoint(1)):
        assert "call it with an identity" in synod("get", "a", "--endpoints", endpoint).err
    reader, revoked = secure.identity("prometheus"), secure.identity("gone")
    for folder in reader, revoked:
        provide(folder, identity(secure.cluster_id, "reader", folder.name))
    served = (secure.plans()[0].http, *secure.programs().values())
    until(lambda: all(health(endpoint, 30, secure.trusted) == "ok" for endpoint in served))
    for endpoint in served:
        assert "HTTPS only" in health(endpoint, 30)
        assert "needs a reader's" in scrape(secure, endpoint, None)
        assert "needs a reader's" in scrape(secure, endpoint, secure.identity("agent-1"))
        assert "\nsynod_identity_left_seconds" in scrape(secure, endpoint, reader)
    assert synod("revoke", "reader/gone", "--unlisted").code == 0
    for endpoint in served:
        assert "was revoked" in scrape(secure, endpoint, revoked)
    status = synod("status", "--timeout", "30")
    assert "TLS: require; the nodes' certificates are valid until" in status.err
    assert f"https://{secure.api_endpoint}" in status.out
    assert "http://" not in status.out
    assert "run `synod down` first" in synod(*UP, "--tls", "off").err


@pytest.mark.timeout(900)
def test_three_nodes_through_rotations_a_revocation_and_a_lost_folder(
    synod: Synod, three_nodes: LocalCluster, tmp_path: Path
) -> None:
    the_api_serves_the_same_values_after_the_sealing_key_is_rotated(synod)
    the_authority_is_rotated_under_load(synod, three_nodes, tmp_path)
    revoking_ends_a_tail_at_a_follower(synod, three_nodes, tmp_path)
    a_node_that_lost_its_folder_rejoins_and_the_cluster_grows(synod, three_nodes)


def the_api_serves_the_same_values_after_the_sealing_key_is_rotated(synod: Synod) -> None:
    key = synod("user", "create", "before", "--admin", "--no-profile", "--json").json
    ssm = boto3.client(
        "ssm",
        endpoint_url=key["endpoint_url"],
        region_name=key["region"],
        aws_access_key_id=key["access_key_id"],
        aws_secret_access_key=key["secret_access_key"],
        verify=key["ca_bundle"],
    )
    with closing(ssm):
        for value in ("one", "two"):
            ssm.put_parameter(Name="/kept", Value=value, Type="SecureString", Overwrite=True)
        before = ssm.get_parameter_history(Name="/kept", WithDecryption=True)["Parameters"]
        done = synod("secret", "rotate-key", "--json", "--timeout", "60")
        assert done.code == 0 and done.json["values"] >= 3, done
        assert ssm.get_parameter_history(Name="/kept", WithDecryption=True)["Parameters"] == before
    assert [each["Value"] for each in before] == ["one", "two"]


def the_authority_is_rotated_under_load(synod: Synod, secure: LocalCluster, tmp_path: Path) -> None:
    """Every process renews for that, and none is restarted. A follower makes the new key."""
    follower = min({*secure.nodes} - {secure.leader()})
    until(lambda: sum(not who.startswith("node/") for who in states(synod)) >= len(secure.programs()))
    old, running = issued(synod, secure, tmp_path / "old", "operator"), secure.running()
    with Load(b"rotated/", secure.endpoints, identity=secure.identity()) as load:
        rotate = "ca", "rotate", "--json", "--endpoints", secure.endpoint(follower)
        [new] = synod_alone(*rotate, "--identity", str(secure.identity()), timeout_s=150).json["trusted"]
        assert new in (secure.node_folder(follower) / "audit/audit.log").read_text()
        until(
            lambda: (
                {(secure.identity(name) / "trusted.pem").read_text() for name in running}
                == {secure.trusted.read_text()}
            )
        )
        load.goes_on()
    assert secure.running() == running
    until(
        lambda: all(list(Keyring(secure.identity(f"node-{n}")).authorities()) == [new] for n in secure.nodes)
    )
    shutil.copy(secure.trusted, old)
    assert "does not accept the certificate" in synod("get", "a", "--identity", str(old)).err
    with sync.connect(secure.endpoints, **secure.terms) as journal:
        load.check(journal)


def revoking_ends_a_tail_at_a_follower(synod: Synod, secure: LocalCluster, tmp_path: Path) -> None:
    who, leader = issued(synod, secure, tmp_path / "who", "reader"), secure.leader(30)
    follower = next(secure.endpoint(node) for node in secure.nodes if node != leader)
    with synod_process("tail", "--after", "0", "--endpoints", follower, "--identity", str(who)) as tail:
        try:
            assert tail.stdout is not None and tail.stdout.readline()
            assert synod("revoke", "reader/guest", "--unlisted").code == 0
            assert "reader/guest was revoked" in tail.communicate(timeout=60)[1]
        finally:
            tail.kill()


def a_node_that_lost_its_folder_rejoins_and_the_cluster_grows(synod: Synod, secure: LocalCluster) -> None:
    assert synod("kill", "3").code == 0
    shutil.rmtree(secure.node_folder(3))
    assert synod(*UP).code == 0

    def voters() -> list[int]:
        return [each["node"] for each in synod("member", "list", "--json").json["members"] if each["voter"]]

    until(lambda: voters() == [1, 2, 4])
    assert synod(*UP, "--nodes", "4").code == 0
    until(lambda: voters() == [1, 2, 4, 5])
    assert synod("member", "remove", "5").code == 0


@pytest.mark.long
def test_the_commands_of_the_readme(synod: Synod, three_nodes: LocalCluster) -> None:
    section = (
        (Path(__file__).parents[3] / "README.md").read_text().partition("$ synod put")[2].partition("```")[0]
    )
    commands = re.findall(r"^\$ synod (.*)", f"$ synod put{section}", re.MULTILINE)
    assert len(commands) > 1
    for words in [*(shlex.split(command, comments=True) for command in commands), UP]:
        done = synod(*words)
        assert done.code == 0, (words, done)


OPERATORS = {"operator"}
READERS = {"operator", "api", "scheduler", "balancer", "reader"}
COMMANDS = {
    "member list": READERS | {"agent"},
    "get mine": READERS,
    "scan": READERS,
    "tail --after 0 --limit 1": READERS,
    "blame mine": READERS,
    "ps": READERS,
    "sql 'select 1'": READERS,
    "service list": READERS,
    "instance list": READERS,
    "ca list": READERS,
    "snapshot save {new}": {"operator", "reader"},
    "lease grant 5": {"operator", "api", "scheduler", "balancer", "agent"},
    "secret put other -": {"operator", "api"},
    "put mine again": OPERATORS,
    "token create operator": OPERATORS,
    "revoke agent/nobody --unlisted": OPERATORS,
    "transfer-leader 1": OPERATORS,
}


@pytest.mark.parametrize("role", in_ci(3, ["operator", "reader", "agent", "api", "scheduler", "balancer"]))
def test_commands_by_role(role: str, synod: Synod, secure: LocalCluster, tmp_path: Path) -> None:
    who = issued(synod, secure, tmp_path / "who", role)
    synod("put", "mine", "x")
    for command, allowed in COMMANDS.items():
        words = shlex.split(command.format(new=tmp_path / "new"))
        done = synod(*words, "--identity", str(who), "--timeout", "60", stdin="x")
        assert done.code == (0 if role in allowed else 1), (command, done)
        assert role in allowed or f"{role}/guest may not" in done.err, (command, done)


def test_an_agent_sees_its_own_part_of_a_commit_and_its_nonsense_stops_nobody(
    synod: Synod, secure: LocalCluster, tmp_path: Path
) -> None:
    who = ("--identity", str(issued(synod, secure, tmp_path / "who", "agent")))
    own = [
        f"cluster/default/{key}"
        for key in ("instance/guest", "capacity/guest", "alive/guest", "status/guest/t")
    ]
    with sync.connect(secure.endpoints, **secure.terms) as journal:
        revision = journal.offer(Offer((Put(own[0].encode(), b"shown"), Put(b"other", b"hidden"))))
    seen = synod("tail", "--key", own[0], "--after", str(revision - 1), "--limit", "1", *who).out
    assert ("shown" in seen, "hidden" in seen) == (True, False)
    for key in own:
        assert synod("put", key, "nonsense", *who).code == 0
    running = secure.running()
    assert synod("run", "--wait", "--timeout", "60", "--", "true").code == 0
    assert len(client(secure).list_container_instances()["containerInstanceArns"]) == 1
    assert synod(*UP).code == 0
    assert secure.running() == running


def test_a_command_renews_a_certificate_past_half_its_life(
    synod: Synod, secure: LocalCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    own = Credentials(issued(synod, secure, tmp_path / "who", "reader", "--certificate-hours", "0.02"))
    first = own.life
    for passed, is_renewed in ((0.4, False), (0.6, True)):
        with monkeypatch.context() as patch:
            patch.setattr(time, "time", lambda now=first.made_at + passed * first.lasts_s: now)
            assert synod("member", "list", "--identity", str(own.folder)).code == 0
        assert (own.life != first) == is_renewed
    second = own.life
    assert synod("ca", "renew", "--identity", str(own.folder)).code == 0
    assert own.life != second
    assert synod("revoke", "reader/guest").code == 0


@pytest.mark.parametrize(
    "wrong", ["--host node.synod.internal", "--host https://a", "--host a:1", "--name a/b", "--minutes inf"]
)
def test_a_token_for_what_cannot_be_is_refused(wrong: str, synod: Synod, secure: LocalCluster) -> None:
    done = synod("token", "create", "api", *wrong.split())
    assert done.code == 64
    assert wrong.split()[1] in done.err


def test_a_restored_cluster_is_secure_and_opens_what_was_sealed(
    synod: Synod, secure: LocalCluster, tmp_path: Path
) -> None:
    sealed = Vault(secure.identity("node-1")).seal(b"kept", b"hunter2")
    file, at = str(tmp_path / "backup"), f"127.0.0.1:{free_ports(1)[0]}"
    assert synod("put", revoked_key("node/1").decode(), pack_revoked(1).decode()).code == 0  # an old one
    assert synod("snapshot", "save", file).code == 0
    assert synod("del", "--force", revoked_key("node/1").decode()).code == 0
    assert b"PRIVATE KEY" not in Path(file).read_bytes()
    restore = ("snapshot", "restore", file, "--dir", str(tmp_path / "new"), "--members", f"1={at}")
    assert "holds no CA key" in synod(*restore, "--keys", str(secure.identity())).err
    told = synod(*restore, "--keys", str(secure.identity("node-1")), "--json").json
    with synod_process(*told["commands"][0].split()[1:]) as node:
        try:
            assert (
                synod("status", "--endpoints", at, "--identity", told["operator"], "--wait", "120").code == 0
            )
            assert "call it with an identity" in synod("get", "a", "--endpoints", at).err
            asked = OpenRequest(name=b"kept", sealed=sealed)
            assert ask(at, OPEN, asked, (), 60, find_access(told["operator"])).data == b"hunter2"
            new = ("--endpoints", at, "--identity", told["operator"], "--timeout", "60")
            until(lambda: synod("get", revoked_key("node/1").decode(), *new).code == 1)
            until(lambda: states(synod, *new)["node/1"] == "valid")
        finally:
            node.kill()


def test_a_revoked_node_is_not_ok_and_the_majority_is_kept(synod: Synod, tmp_path: Path) -> None:
    cluster = LocalCluster.create(tmp_path / "c", tls="require")
    here = ("--dir", str(cluster.folder))
    try:
        cluster.start()
        cluster.wait_ready(120)
        first, second = (node for node in cluster.nodes if node != cluster.leader(30))
        assert synod("revoke", f"node/{first}", *here).code == 0
        until(lambda: f"node/{first} was revoked" in healths(synod, here)[first])
        waited = synod("status", "--wait", "0", *here)
        assert waited.code == 3 and f"node {first} has no stream to the leader" in waited.err
        refused = synod("revoke", f"node/{second}", *here)
        assert refused.code == 1 and f"node/{first} is revoked, and without node/{second}" in refused.err
        rotated = synod("secret", "rotate-key", *here)
        assert rotated.code == 3 and f"not rotated: node {first}: it was revoked" in rotated.err
        assert synod("put", "k", "v", *here).code == 0
    finally:
        cluster.stop()


def healths(synod: Synod, here: tuple[str, str]) -> dict[int, str]:
    return {node["node"]: node["health"] for node in synod("status", "--json", *here).json["nodes"]}
