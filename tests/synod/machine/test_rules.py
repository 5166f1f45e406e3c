"""Machines' tokens, voters, alarms and files: what needs no cluster."""

import random
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext, suppress
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from journal.errors import ChangeRefused, Unavailable
from journal.security.authority import Authority
from journal.security.tokens import TokenInvalid
from synod.cli.common import LOCAL_FOLDER, or_machine
from synod.cli.machine_setup import planned, prepared
from synod.cli.systemd import machine_units
from synod.machine import disk, enrol, host
from synod.machine.enrol import add_node, require_same_cluster
from synod.machine.folder import MachineError, MachineFolder
from synod.machine.foreground import Foreground
from synod.machine.leaving import Known, check_no_member, find
from synod.machine.plan import ROLES, Machine, options_of
from synod.machine.tokens import PREFIX, MachineToken, parse_machine_token
from synod.machine.voters import next_voter
from tests.support.waiting import until
from tests.synod.cli.conftest import synod_alone

TOKEN = MachineToken("prod", ("10.0.0.1:7401", "[fd00::2]:7401"), ("worker", "edge"), 3, "ab" * 32, b"s" * 16)


def test_a_token_is_read_back_and_never_shown() -> None:
    assert parse_machine_token(f" {TOKEN}\r\n") == TOKEN
    assert repr(TOKEN) == "MachineToken(prod)"


def test_each_role_and_machine_has_a_secret_of_its_own() -> None:
    assert len({each.secret for role in ROLES for each in TOKEN.join_tokens(role)}) == 9


def test_a_damaged_token_is_refused_and_never_misread() -> None:
    rng, text = random.Random(31), str(TOKEN)
    for _ in range(3000):
        at = rng.randrange(len(PREFIX), len(text))
        damaged = text[:at] + rng.choice(["", "A", "é", " ", "=", "zz"]) + rng.choice([text[at + 1 :], ""])
        with suppress(TokenInvalid):
            assert parse_machine_token(damaged) == TOKEN


@pytest.mark.parametrize("odd", [{"roles": ("root",)}, {"machines": 10**9}, {"endpoints": ("nowhere",)}])
def test_a_token_with_impossible_content_is_refused(odd: dict[str, object]) -> None:
    with pytest.raises(TokenInvalid):
        parse_machine_token(str(TOKEN._replace(**odd)))


def test_voters_grow_from_one_to_three_to_five() -> None:
    voters, learners, seen = 1, set[int](), []
    for node in range(2, 9):
        learners.add(node)
        while (promoted := next_voter(voters, learners)) is not None:
            voters, learners = voters + 1, learners - {promoted}
        seen.append(voters)
    assert seen == [1, 3, 3, 5, 5, 5, 5]
    assert next_voter(4, learners) == 6


def test_a_host_name_that_two_machines_have_names_neither() -> None:
    known = {name: Known(name) for name in ("db-1a2b", "db-3c4d", "web-5e6f")}
    assert find(known, "web").name == "web-5e6f"
    for name, said in (("db", "ambiguous"), ("", "there is no machine")):
        with pytest.raises(MachineError, match=said):
            find(known, name)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "said"),
    [
        (f"{str(TOKEN)[:-9]}", "incomplete or damaged"),
        (f"{str(TOKEN)[1:]}", "incomplete or damaged"),
        (f"{str(TOKEN)[1:]} --roles edge", "incomplete or damaged"),
        (f"{TOKEN} --roles server", "gives only worker, edge"),
        (f"{TOKEN} --roles wroker", "'wroker' is not one of"),
        (f"{TOKEN} --dir x", "takes neither"),
        ("synod-reader-x --roles edge", "need a token of `synod machine token`"),
        ("synod-reader-x --endpoints 127.0.0.1:1", "Missing option '--dir'"),
    ],
)
def test_join_refuses_what_does_not_fit(
    words: str, said: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SYNOD_MACHINE_DIR", str(tmp_path / "machine"))
    done = synod_alone("join", *words.split())
    assert done.code == 64 and said in done.err, done
    assert not (tmp_path / "machine").exists()


def test_a_machines_files_may_be_edited(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SYNOD_MACHINE_DIR", str(tmp_path))
    folder = MachineFolder()
    machine = folder.write(Machine("prod", "db-1a2b", "10.0.0.1", "1a2b", True).with_roles("edge", "server"))
    assert folder.read() == machine and machine.programs == ["node", "scheduler", "api", "balancer"]
    folder.environment.write_text("\ufeffSYNOD_ENDPOINTS=10.0.0.1:7401,10.0.0.2:7401\r\n")
    assert folder.endpoints() == ("10.0.0.1:7401", "10.0.0.2:7401")
    folder.environment.write_text("10.0.0.1")
    with pytest.raises(MachineError, match="expected SYNOD_ENDPOINTS="):
        folder.endpoints()
    edited = [folder.file.read_text().replace(*it) for it in ((": 4", ': "4"'), ('mark": "', 'mark": "x'))]
    for damaged in ("", "[]", '{"cluster": 1}', *edited):
        folder.file.write_text(damaged)
        with pytest.raises(MachineError, match="is damaged"):
            folder.read()


@pytest.mark.parametrize("name", ["node", "identity"])
def test_a_new_machine_does_not_take_a_directory_with_a_journal_or_keys(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SYNOD_MACHINE_DIR", str(tmp_path))
    (tmp_path / name / "lost+found").mkdir(parents=True)
    assert planned(MachineFolder(), "prod", "10.0.0.1", str, True).address == "10.0.0.1"
    (tmp_path / name / "precious").touch()
    with pytest.raises(MachineError, match=f"{name} is not empty"):
        planned(MachineFolder(), "prod", "10.0.0.1", str, True)


def test_a_supervisor_that_gave_up_on_a_node_starts_its_successor(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SYNOD_MACHINE_DIR", str(tmp_path))
    monkeypatch.setattr("synod.machine.foreground.SYNOD", (sys.executable, "-c", "raise SystemExit(3)"))
    monkeypatch.setattr("synod.machine.foreground.RESTART_S", 0.0)
    folder, said = MachineFolder(), list[str]()
    folder.write(Machine("prod", "db-1a2b", "127.0.0.1", "1a2b", False))
    folder.set_endpoints(["127.0.0.1:7401"])
    with closing(Foreground(folder)) as supervisor, closing(Foreground(folder)) as other:
        supervisor.start("node", [])
        with ThreadPoolExecutor() as pool:
            pool.submit(supervisor.supervise, said.append)
            try:
                until(lambda: said)
                other.restart("node", [])
                until(lambda: len(said) == 2)
            finally:
                folder.file.unlink()
    assert all("the node has failed" in each for each in said)


def test_a_token_of_another_cluster_with_the_same_id_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SYNOD_MACHINE_DIR", str(tmp_path))
    folder, old, new = MachineFolder(), Authority.new("prod"), Authority.new("prod")
    machine = Machine("prod", "db-1a2b", "10.0.0.1", "1a2b", True).with_roles("worker")
    folder.identity("agent").mkdir(parents=True)
    (folder.identity("agent") / "trusted.pem").write_bytes(old.pem + new.pem)
    require_same_cluster(folder, machine, TOKEN._replace(fingerprint=new.fingerprint))
    with pytest.raises(MachineError, match="another with that id"):
        require_same_cluster(folder, machine, TOKEN)


def test_a_user_with_an_identity_of_their_own_need_not_be_root(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SYNOD_MACHINE_DIR", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    folder, own = MachineFolder(), tmp_path / "own"
    folder.write(Machine("prod", "db-1a2b", "10.0.0.1", "1a2b", True).with_roles("server"))
    folder.set_endpoints(["10.0.0.1:7401"])
    with monkeypatch.context() as user:
        user.setattr("os.geteuid", lambda: 1000)
        assert or_machine(None, LOCAL_FOLDER, own) == (("10.0.0.1:7401",), own)
        with pytest.raises(MachineError, match="only root may use"):
            or_machine(None, LOCAL_FOLDER, None)


@pytest.fixture
def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> MachineFolder:
    """A server whose ``node`` is a link to ``disk``."""
    monkeypatch.setenv("SYNOD_MACHINE_DIR", str(tmp_path))
    folder = MachineFolder()
    folder.write(Machine("prod", "db-1a2b", "127.0.0.1", "1a2b", True).with_roles("server", "edge"))
    folder.set_endpoints(["127.0.0.1:7401"])
    (tmp_path / "disk").mkdir()
    (tmp_path / "node").symlink_to("disk")
    return folder


def test_only_on_a_machine_the_balancer_has_a_user_of_its_own(server: MachineFolder) -> None:
    options = options_of(server.read(), "balancer", str(server.path))
    [unit] = machine_units("balancer", options, server).values()
    assert "\nUser=synod-balancer\n" in unit
    by_hand = synod_alone("systemd", "balancer", *options, "--endpoints", "127.0.0.1:7401")
    assert "\nUser=synod\n" in by_hand.out


def test_a_unit_gives_its_user_the_directory_behind_a_link(server: MachineFolder) -> None:
    options = options_of(server.read()._replace(node=1), "node", str(server.path))
    [unit] = machine_units("node", options, server).values()
    assert f"chown -R synod: {server.path}/node/\n" in unit


def test_a_new_node_takes_neither_a_full_directory_nor_a_dead_link(server: MachineFolder) -> None:
    (server.path / "disk/precious").touch()
    with pytest.raises(MachineError, match="node is not empty"):
        add_node(server)
    (server.path / "disk").rename(server.path / "unmounted")
    with pytest.raises(MachineError, match="links to disk, which is no directory"):
        add_node(server)


def test_a_journal_is_replaced_and_deleted_behind_a_link(server: MachineFolder) -> None:
    node, behind = server.path / "node", server.path / "disk"
    for name in ("lost+found/1", "lost-partial/CURRENT", "1.log", "restored/CURRENT", "restored/2.log"):
        (behind / name).parent.mkdir(exist_ok=True)
        (behind / name).touch()
    disk.set_aside(node)
    disk.take_restored(node)
    assert [each.name for each in disk.journal_files(behind)] == ["CURRENT", "2.log"]
    [lost] = behind.glob("lost-*")
    assert [each.name for each in disk.entries(lost)] == ["CURRENT", "1.log"]
    disk.wipe(node)
    assert [each.name for each in node.iterdir()] == ["lost+found"]
    node.unlink()
    disk.set_aside(node)
    disk.wipe(node)
    assert not node.exists()


@pytest.mark.parametrize(
    ("node", "others", "may_leave"),
    [
        ((1, 2), (1, 2), False),
        ("was revoked", (1, 2), False),
        ("timed out", "timed out", False),
        ("was revoked", (1,), True),
        ("was revoked", "was revoked", True),
    ],
)
def test_a_server_with_a_revoked_operator_leaves_only_if_its_node_is_removed(
    node: str | tuple[int, ...],
    others: str | tuple[int, ...],
    may_leave: bool,
    server: MachineFolder,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def statuses(endpoints: list[str], _cluster: str, _timeout_s: float, program: str) -> dict[str, object]:
        said = node if program == "node" else others
        status = SimpleNamespace(applied=1, members=[SimpleNamespace(node=each) for each in said])
        return dict.fromkeys(endpoints, said if isinstance(said, str) else status)

    monkeypatch.setattr("synod.machine.leaving.statuses", statuses)
    monkeypatch.setattr("synod.machine.leaving.find_access", lambda path, _tls: path.name)
    monkeypatch.setattr(server, "has_identity", lambda _program: True)
    with nullcontext() if may_leave else pytest.raises(MachineError, match="cannot remove its node 2"):
        check_no_member(server, server.read()._replace(node=2), server.endpoints())


def test_a_worker_without_iptables_is_refused_with_the_package_to_install(
    tmp_path: Path, monkeypatch
) -> None:
    for name in ("ip", "unshare"):
        (tmp_path / name).touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(host, "SYSTEM_PATH", ())
    with pytest.raises(MachineError, match="worker needs iptables, which") as refusal:
        prepared(Machine("main", "m-1234", "127.0.0.1", "1234", False), ["worker"], ["worker"])
    assert refusal.value.hint.endswith("apt-get install iptables")


async def test_a_joining_server_retries_a_refusal_that_follows_a_lost_answer(autojump_clock, monkeypatch):
    refused = Unavailable("its retry was refused")
    refused.__cause__ = ChangeRefused("another change is under way")
    monkeypatch.setattr(enrol, "ensure", AsyncMock(side_effect=[refused, Unavailable("no leader")]))
    with pytest.raises(Unavailable, match="no leader"):
        await enrol._add_learner(Mock(), Mock(members=AsyncMock(return_value=[Mock(node=1)])))
