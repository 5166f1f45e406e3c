"""Real nodes whose histories differ: what clients and the operator see, and that the advice works."""

import json
import re
import signal
from collections.abc import Callable
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener

import pytest

from journal.client import ClientConfig
from journal.connection import LOCAL
from journal.errors import Unavailable
from journal.storage.leveldb import LevelDBStorage
from journal.storage.records import OUTCOME, STATE, number_key, verify_checksum, with_checksum
from journal.storage.state import read_state
from journal.sync import connect
from synod.local.state import free_ports
from tests.journal.program.test_rejoin import PATIENT, copied, put_back
from tests.journal.program.test_rejoin import rejoining as rejoining
from tests.support.members import Chaos, synod, view, voters
from tests.support.restored_nodes import started
from tests.support.waiting import until

pytestmark = pytest.mark.slow


def alarms(c: Chaos, node: int) -> list[str]:
    status = view(c, node).said
    return [alarm.name for alarm in status.alarms] if status else []


def put_owner(c: Chaos, name: bytes) -> None:
    with connect(c.cluster.endpoints, config=PATIENT) as journal:
        journal.put(b"owner", name)
    until(
        lambda: len({seen.said.chain for seen in c.cluster.status() if seen.said}) == 1, "all have folded it"
    )


def assert_serves_nothing(endpoint: str) -> None:
    with connect([endpoint], config=ClientConfig(timeout_s=0.3)) as journal, pytest.raises(Unavailable):
        journal.get(b"owner", consistency=LOCAL)
    stale_range = json.dumps({"key": "b3duZXI=", "serializable": True}).encode()
    with pytest.raises(HTTPError, match="503") as refused:
        build_opener(ProxyHandler({})).open(f"http://{endpoint}/v3/kv/range", stale_range, 10)
    refused.value.close()


def test_without_a_majority_none_serves_and_the_advice_restores_either_history(
    rejoining: Callable[..., Chaos], tmp_path: Path
) -> None:
    c = rejoining()
    cluster, here = c.cluster, ("--dir", str(c.cluster.folder))
    put_owner(c, b"nobody")
    c.kill(3)
    copy = copied(c, 2)
    put_owner(c, b"alice")
    cluster.kill_node(1, signal.SIGTERM)
    c.kill(2)
    put_back(c, 2, copy)
    cluster.start_node(2)
    cluster.start_node(3)
    put_owner(c, b"bob")
    c.kill(2)
    cluster.kill_node(
        3, signal.SIGTERM
    )  # or node 1 may fold what it had queued as leader before they compare
    cluster.start_node(1)
    cluster.start_node(3)
    until(lambda: alarms(c, 1)[:1] == alarms(c, 3)[:1] == ["disputed"], "both stop serving")
    for node in (1, 3):
        assert_serves_nothing(view(c, node).endpoint)

    status, quorum = synod("status", *here), synod("quorum", *here)
    assert (status.code, quorum.code) == (3, 3)
    assert "alarm: node 1: serves nothing: the history of node 1 differs from node 3's" in status.err
    assert "no 2 of the 3 voters agree" in quorum.out and "they are a majority" not in quorum.out
    [advice] = set(re.findall(r"`synod (snapshot save .*?)`", status.err))
    assert advice in quorum.out and not list(cluster.folder.glob("*/lost"))

    cluster.stop()
    file = str(tmp_path / "chosen")
    assert "different histories" in synod("snapshot", "save", file, "--from-folder", here[1]).err
    assert synod(*advice.replace("FILE", file).replace("DIR", str(cluster.node_folder(1))).split()).code == 0
    at = f"127.0.0.1:{free_ports(1)[0]}"
    told = synod("snapshot", "restore", file, "--dir", str(tmp_path / "new"), "--members", f"1={at}")
    with started(re.findall(r"synod node .*", told.out)), connect([at], config=PATIENT) as journal:
        assert journal.get(b"owner").value == b"alice"


@pytest.mark.parametrize("records", [2, pytest.param(1, marks=pytest.mark.long)], ids=["fold", "state"])
def test_outvoted_node_rejoins_and_keeps_its_directory(
    rejoining: Callable[..., Chaos], tmp_path: Path, records: int
) -> None:
    c = rejoining()
    put_owner(c, b"alice")
    c.kill(wrong := c.follower())
    folder = c.cluster.node_folder(wrong)
    storage = LevelDBStorage(folder, create=False)
    state = read_state(storage)
    assert state is not None
    key, chain = number_key(OUTCOME, state.applied), bytes(32)  # a wrong fold stores its chain in both
    outcome = chain + verify_checksum(key, storage.get(key) or b"")[len(chain) :]
    forged = [(STATE, state._replace(chain=chain).with_checksum()), (key, with_checksum(key, outcome))]
    storage.write_now(forged[:records], sync=True)
    storage.close()
    c.cluster.start_node(wrong)
    until(lambda: voters(c) == {1, 2, 3, 4} - {wrong}, "it votes again")
    assert synod("status", "--wait", "--dir", str(c.cluster.folder)).code == 0
    assert synod("snapshot", "save", str(tmp_path / "aside"), "--from-folder", str(folder / "lost")).code == 0
