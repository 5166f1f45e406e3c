"""A process that is started from an operator's shell leaves the operator's identity alone."""

import pytest

from journal.rpc.client import identity
from journal.security.authority import Authority
from journal.security.identity import Role
from journal.security.tokens import JoinToken
from synod.cli.app import run
from tests.journal.security.identities import made

NODES = "--endpoints 127.0.0.1:7401"


@pytest.mark.parametrize(
    ("command", "has_own_folder"),
    [
        (f"agent {NODES} --dir own", True),
        (f"balancer {NODES} --dir own", True),
        ("node --node 2 --dir own --cluster prod --listen 127.0.0.1:7402 --members 1=127.0.0.1:7401", True),
        (f"agent {NODES} --dir own --identity operator", False),
        (f"scheduler {NODES}", False),
    ],
)
def test_a_token_never_replaces_an_identity_of_another_role(
    command, has_own_folder, tmp_path, monkeypatch, capsys
):
    written = []

    def join(folder, *_args, **_options):
        written.append(str(folder))
        raise identity.NotJoined("far enough")

    made(tmp_path / "operator", Authority.new("prod"), "operator", "ann")
    monkeypatch.setattr("synod.cli.joining.join_cluster", join)
    monkeypatch.setenv("SYNOD_IDENTITY", "operator")
    monkeypatch.chdir(tmp_path)
    words = command.split()
    assert run([*words, "--join-token", str(JoinToken(Role(words[0]), "ab" * 32, bytes(16)))]) != 0
    assert written == (["own/identity"] if has_own_folder else [])
    assert has_own_folder or "holds an identity of role operator" in capsys.readouterr().err
