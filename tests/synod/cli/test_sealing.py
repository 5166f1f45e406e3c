"""`synod secret rotate-key` on three real nodes."""

import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from cluster.records.events import Webhook, webhook_key
from journal import sync
from journal.errors import PermissionDenied, Unavailable
from journal.rpc import methods
from journal.rpc.client.blocking import ask
from journal.rpc.pb.vault_pb2 import KeysRequest
from journal.security.vault import SEALING, Vault, key_id_of
from synod.admin import sealing
from synod.cli.app import run
from synod.local import LocalCluster
from tests.support.waiting import until
from tests.synod.cli.conftest import FAST, Synod

pytestmark = pytest.mark.slow


READY_S = 120.0
ROTATE = ("secret", "rotate-key", "--timeout", "60")


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    cluster = LocalCluster.create(tmp_path_factory.mktemp("sealing"), tls="local", node_args=FAST)
    try:
        cluster.start()
        cluster.wait_ready(READY_S)
        for line in (
            "secret put db --value old",
            "secret put db --value hello",
            "user create bob --admin --no-profile",
            "user create worker --admin --role",
            "webhook add chat https://example.com/hook",
        ):
            assert run([*line.split(), "--dir", str(cluster.folder)]) == 0
        with sync.connect(cluster.endpoints, **cluster.terms) as journal:
            journal.put(b"mine", vault(cluster, 1).seal(b"mine", b"of a program"))
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture(autouse=True)
def _found(nodes: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SYNOD_DIR", str(nodes.folder))


def vault(cluster: LocalCluster, node: int) -> Vault:
    return Vault(cluster.identity(f"node-{node}"))


def sealed(cluster: LocalCluster) -> dict[bytes, bytes]:
    """Return the sealed values, found without the code under test."""
    with sync.connect(cluster.endpoints, **cluster.terms) as journal:
        stored = {key: record.value for key, record in journal.scan(b"", b"").items}
    stored[webhook_key("chat")] = Webhook.unpack(stored[webhook_key("chat")]).endpoint
    return {key: value for key, value in stored.items() if value.startswith(b"\x01\x08")}


def opened(cluster: LocalCluster) -> dict[bytes, bytes]:
    """Return what they hold. Every node must open each."""
    values = sealed(cluster)
    first, *others = (
        {key: vault(cluster, node).open(key, value) for key, value in values.items()}
        for node in cluster.nodes
    )
    assert others == [first, first]
    return first


def restart(cluster: LocalCluster, node: int) -> None:
    cluster.kill_node(node)
    cluster.start_node(node)
    cluster.wait_ready(READY_S)


def test_everything_is_encrypted_again_and_every_backup_has_its_keys(
    synod: Synod, nodes: LocalCluster, tmp_path: Path
) -> None:
    before, old = opened(nodes), vault(nodes, 1).key_ids[-1]
    assert len(before) == 6
    shutil.copytree(nodes.identity("node-1"), tmp_path / "old-keys")
    revision = synod("snapshot", "save", str(tmp_path / "old"), "--json").json["revision"]

    done = synod(*ROTATE, "--json").json
    assert (done["values"], done["nodes"]) == (6, [1, 2, 3])
    assert {key_id_of(value) for value in sealed(nodes).values()} == {done["key"]} != {old}
    assert opened(nodes) == before
    assert synod("secret", "put", "new", "--value", "1").code == 0
    assert synod(*ROTATE, "--status", "--json").json["values"] == {done["key"]: 7}

    assert synod("snapshot", "save", str(tmp_path / "new")).code == 0
    for number, (file, keys, more, code) in enumerate(
        (
            ("old", tmp_path / "old-keys", (), 0),
            ("old", nodes.identity("node-2"), (), 0),
            ("new", nodes.identity("node-2"), (), 0),
            ("new", tmp_path / "old-keys", ("--revision", str(revision)), 0),
            ("new", tmp_path / "old-keys", (), 1),
        )
    ):
        where = ("--dir", str(tmp_path / f"restored-{number}"), "--members", "1=127.0.0.1:1")
        restored = synod("snapshot", "restore", str(tmp_path / file), *where, "--keys", str(keys), *more)
        assert restored.code == code, restored
    assert f"they need the encryption key {done['key']}" in restored.err
    assert synod("secret", "rm", "new").code == 0


def test_a_kill_before_any_request_loses_nothing(
    synod: Synod, nodes: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each run reaches one more node, or writes one more value, and then ends."""
    keys_of, reseal = sealing._keys_of, sealing._reseal
    before, left = opened(nodes), list[int]()

    def step() -> None:
        try:
            left.pop()
        except IndexError:
            raise Unavailable("killed") from None

    async def write(*arguments: Any) -> None:
        step()
        await reseal(*arguments)

    def request(*arguments: Any) -> sealing.NodeKeys:
        step()
        return keys_of(*arguments)

    monkeypatch.setattr(sealing, "_keys_of", request)
    monkeypatch.setattr(sealing, "_reseal", write)
    for steps in range(3, 100):
        left[:] = range(steps)
        done = synod(*ROTATE)
        for node in nodes.nodes:  # whichever key a node uses now, all others have it
            fresh = vault(nodes, node).seal(b"k", b"v")
            assert {vault(nodes, other).open(b"k", fresh) for other in nodes.nodes} == {b"v"}
        assert opened(nodes) == before
        if done.code == 0:
            break
        assert (done.code, done.out) == (3, ""), done
    assert done.code == 0 and steps == 12 + len(before)


def test_a_write_during_the_rotation_is_kept_and_encrypted_again(
    synod: Synod, nodes: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    late, reseal = [vault(nodes, 1).seal(b"mine", b"changed")], sealing._reseal

    async def write(journal: Any, key: str, value: Any) -> None:
        if value.key == b"mine" and late:
            await journal.put(b"mine", late.pop())
        await reseal(journal, key, value)

    monkeypatch.setattr(sealing, "_reseal", write)
    key = synod(*ROTATE, "--json").json["key"]
    assert (opened(nodes)[b"mine"], key_id_of(sealed(nodes)[b"mine"])) == (b"changed", key)


def test_a_value_that_nobody_can_open_is_reported(synod: Synod, nodes: LocalCluster, tmp_path: Path) -> None:
    assert synod("put", "alien", "-", stdin=Vault.make(tmp_path).seal(b"alien", b"?")).code == 0
    done = synod(*ROTATE, "--json")
    assert (done.code, done.json["unreadable"]) == (1, ["alien"])
    assert synod(*ROTATE, "--status").code == 1
    assert synod("del", "alien").code == 0
    assert synod(*ROTATE, "--status").code == 0


def test_a_caller_without_a_certificate_cannot_choose_the_key(nodes: LocalCluster) -> None:
    with pytest.raises(PermissionDenied, match="needs an operator's certificate"):
        ask(nodes.endpoint(1), methods.KEYS, KeysRequest(add="mine", secret=bytes(32)), (), 60)


def test_nothing_changes_while_a_node_is_down(synod: Synod, nodes: LocalCluster) -> None:
    def held() -> tuple[set[bytes], bytes]:
        """Return the keys, and the one that seals. An exchange with another node may reorder the rest."""
        *others, in_use = vault(nodes, 1).pack().splitlines()
        return set(others), in_use

    before = held()
    nodes.kill_node(3)
    try:
        down = synod(*ROTATE)
        assert down.code == 3 and "was not rotated: node 3: " in down.err, down
        assert held() == before
    finally:
        nodes.start_node(3)
        nodes.wait_ready(READY_S)


def test_a_node_with_old_keys_fetches_the_new_one(synod: Synod, nodes: LocalCluster) -> None:
    file = nodes.identity("node-3") / SEALING
    behind = file.read_bytes()
    key = synod(*ROTATE, "--json").json["key"]
    nodes.kill_node(3)
    file.write_bytes(behind)
    assert synod("secret", "get", "db", "--timeout", "60").out == "hello"
    nodes.start_node(3)
    until(lambda: vault(nodes, 3).key_ids[-1] == key)
    nodes.wait_ready(READY_S)
