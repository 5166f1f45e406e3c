"""A new cluster of machines encrypts or says why it cannot, and those that join follow it."""

from collections.abc import Iterator
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest
import trio

from cluster.access.roles import READS, WIREGUARD_KEY, Keys
from journal import sync
from journal.client import connect
from journal.offers import Offer, Put
from journal.security.identity import Role
from synod.cli import machine_restore, machine_setup
from synod.local import LocalCluster
from synod.machine import encryption, restoring, roster, running
from synod.machine.folder import FOLDER_VARIABLE, MachineError, MachineFolder
from synod.machine.plan import EDGE, ROLES, SERVER, WORKER, Machine
from tests.journal.space.world import World
from tests.support.journal.snapshots import save
from tests.synod.cli.conftest import cluster as cluster

FIRST = Machine("main", "m1-1234", "10.0.0.1", "1234", True, roles=tuple(ROLES), is_founder=True)
JOINER = Machine("main", "m2-5678", "10.0.0.2", "5678", True, roles=(WORKER,))
NO_WG = "`wg` is missing: install wireguard-tools"


@pytest.fixture(autouse=True)
def with_tools(monkeypatch) -> None:
    monkeypatch.setattr("synod.machine.encryption.why_unavailable", str)
    monkeypatch.setattr("synod.machine.encryption.why_no_firewall", str)


@pytest.fixture
def folder(cluster: LocalCluster, tmp_path: Path, monkeypatch) -> Iterator[MachineFolder]:
    async def on_journal(_folder, use):
        async with connect(cluster.endpoints, **cluster.terms) as journal:
            return await use(journal)

    monkeypatch.setenv(FOLDER_VARIABLE, str(tmp_path))
    monkeypatch.setattr(roster, "on_journal", partial(trio.run, on_journal))
    yield MachineFolder()
    with sync.connect(cluster.endpoints, **cluster.terms) as journal:
        journal.delete(WIREGUARD_KEY.encode())


def publish(folder: MachineFolder, machine: Machine) -> None:
    roster.on_journal(folder, partial(encryption.publish, machine=machine))


def test_a_new_cluster_encrypts_or_names_the_option_that_accepts_plaintext(monkeypatch) -> None:
    assert encryption.of_new_cluster(FIRST).wireguard == "always"
    with pytest.raises(MachineError, match="needs an IPv4 address"):
        encryption.of_new_cluster(FIRST._replace(address="fd00::1"))
    with pytest.raises(MachineError, match="only a worker has the tunnel"):
        encryption.of_new_cluster(FIRST._replace(roles=(SERVER, EDGE)))
    monkeypatch.setattr("synod.machine.encryption.why_unavailable", lambda: NO_WG)
    with pytest.raises(MachineError, match=NO_WG) as refusal:
        encryption.of_new_cluster(FIRST)
    assert "--wireguard auto" in refusal.value.hint
    assert encryption.of_new_cluster(FIRST._replace(wireguard="auto")).wireguard == "auto"


def test_a_new_worker_follows_its_cluster_or_does_not_start(folder: MachineFolder, monkeypatch) -> None:
    publish(folder, encryption.of_new_cluster(FIRST._replace(roles=(SERVER,))))
    publish(folder, JOINER._replace(roles=(SERVER,), wireguard="off"))  # nobody has asked for a change
    monkeypatch.setattr(folder, "has_identity", lambda _program: True)
    assert not running.is_set_up(folder, JOINER), "`synod machine start` must ask, too"
    assert encryption.follow_cluster(folder, JOINER).wireguard == folder.read().wireguard == "always"
    with pytest.raises(MachineError, match="only a worker has the tunnel"):
        encryption.follow_cluster(folder, JOINER._replace(roles=(EDGE,)))
    monkeypatch.setattr("synod.machine.encryption.why_unavailable", lambda: NO_WG)
    with pytest.raises(MachineError, match=NO_WG):
        encryption.follow_cluster(folder, JOINER)
    assert encryption.follow_cluster(folder, JOINER._replace(wireguard="auto")).wireguard == "auto"


def test_earlier_clusters_and_workers_keep_their_setting(folder: MachineFolder) -> None:
    publish(folder, FIRST)
    assert not encryption.follow_cluster(folder, JOINER).wireguard
    publish(folder, FIRST._replace(wireguard="always"))
    (folder.path / "agent").mkdir()
    (folder.path / "agent" / "agent.json").touch()
    assert not encryption.follow_cluster(folder, JOINER).wireguard


def test_any_server_that_is_given_the_option_changes_the_choice(folder: MachineFolder, monkeypatch) -> None:
    def choice_after(machine: Machine, given: str | None) -> str:
        folder.write(machine._replace(wireguard="auto"))
        machine_setup._join(folder, folder.read, {"wireguard": given})
        publish(folder, founder)  # its upkeep, every minute
        return encryption.follow_cluster(folder, JOINER).wireguard

    monkeypatch.setattr(running, "set_up", Mock())
    monkeypatch.setattr("synod.machine.host.require_root", Mock())
    monkeypatch.setattr(machine_setup, "Systemd", Mock())
    founder, server = FIRST._replace(wireguard="always"), JOINER._replace(roles=(SERVER,))
    publish(folder, founder)
    assert choice_after(JOINER, "auto") == choice_after(server, None) == "always"
    assert choice_after(JOINER._replace(roles=(SERVER, WORKER)), "auto") == "always", "it is new"
    assert choice_after(server, "auto") == "auto"


def test_a_restore_that_could_not_encrypt_is_refused_before_it_begins(tmp_path: Path, monkeypatch) -> None:
    def plan(mode: str, *roles: str) -> Machine:
        world, file = World(), tmp_path / mode
        world.offer(Offer((Put(WIREGUARD_KEY.encode(), mode.encode()),)))
        world.flush()
        file.unlink(missing_ok=True)
        save(world.storage, file)
        return machine_restore._plan(folder, restoring.read_backup(file), tmp_path, roles, "10.0.0.1", False)

    monkeypatch.setenv(FOLDER_VARIABLE, str(tmp_path))
    monkeypatch.setattr(machine_restore, "Keyring", Mock())
    for check in ("host.require_ports", "host.require_network_tools", "find_haproxy"):
        monkeypatch.setattr(f"synod.cli.machine_setup.{check}", Mock())
    monkeypatch.setattr("synod.machine.host.runtime", lambda: "docker")
    monkeypatch.setattr("synod.machine.encryption.why_unavailable", lambda: NO_WG)
    folder = MachineFolder()
    for roles, why in (((), NO_WG), ((EDGE,), "only a worker has the tunnel")):
        with pytest.raises(MachineError, match=why) as refusal:
            plan("always", *roles)
        assert "--roles server" in refusal.value.hint and not folder.file.exists()
    server = plan("always", SERVER)
    assert encryption.follow_cluster(folder, server.with_roles(*server.wanted)).roles == (SERVER,)
    assert WORKER in plan("auto").wanted


def test_a_worker_may_read_the_choice() -> None:
    assert Keys(READS[Role.AGENT], "i-1").has(WIREGUARD_KEY.encode())
