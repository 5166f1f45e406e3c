"""A node asks for each role, and says who was refused and who wrote what."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from journal.security.authority import Authority, new_key, write_identity
from journal.security.identity import identity
from synod.local.state import free_ports
from tests.synod.cli.conftest import Synod


def _made(folder: Path, authority: Authority, role: str, name: str) -> str:
    private, public = new_key()
    certificate = authority.sign(identity("test", role, name), public, ["127.0.0.1"])
    write_identity(folder / role, private, certificate, [authority.pem])
    return str(folder / role)


def test_a_node_enforces_roles_and_tells_who_did_what(tmp_path: Path, synod: Synod) -> None:
    authority, endpoint = Authority.new("test"), f"127.0.0.1:{free_ports(1)[0]}"
    operator, reader = (
        _made(tmp_path, authority, "operator", "ann"),
        _made(tmp_path, authority, "reader", "bob"),
    )
    with pytest.MonkeyPatch.context() as patch:  # made long ago; and it has no key to sign another
        patch.setattr("journal.security.authority.new_serial", lambda _now: 1)
        node = _made(tmp_path, authority, "node", "1")
    start = f"-m synod node --node 1 --dir {tmp_path}/data --listen {endpoint} --cluster test --create"
    told = f" --members 1={endpoint} --identity {node} --election-timeout-ms 300 --heartbeat-interval-ms 50"
    with (tmp_path / "log").open("w") as log:
        process = subprocess.Popen([sys.executable, *(start + told).split()], stdout=log, stderr=log)
    try:
        at = ("--endpoints", endpoint, "--identity")
        put = synod("put", "greeting", "hello", "--label", "first", "--timeout", "30", *at, operator)
        assert put.code == 0, (put, (tmp_path / "log").read_text())
        refused = synod("put", "greeting", "bye", *at, reader)
        assert refused.code == 1
        assert "reader/bob may not call Journal/SubmitOnce" in refused.err
        tail = synod("tail", "greeting", "--after", "0", "--limit", "1", *at, reader)
        assert "  operator/ann  [first]  greeting = hello" in tail.out
        blame = synod("blame", "greeting", *at, reader)
        assert blame.out.splitlines()[-1].split()[3:] == ["operator/ann", "first", "hello"]
        [version] = synod("blame", "greeting", "--json", *at, reader).json["versions"]
        assert (version["who"], version["value"]) == ("operator/ann", "hello")
        [status] = synod("status", "--json", "--timeout", "30", *at, reader).json["nodes"]
        assert "the certificate of node/1 was not renewed, and expires in 90 days" in status["health"]
        events = map(json.loads, (tmp_path / "data/audit/audit.log").read_text().splitlines())
        assert [(event["event"], event["who"]) for event in events if event["who"] != "node/1"] == [
            ("login", "operator/ann"),
            ("login", "reader/bob"),
            ("refused", "reader/bob"),
        ]
    finally:
        process.terminate()
        process.wait(30)
