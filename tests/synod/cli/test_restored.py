"""A secure cluster is made, backed up and restored as the manual says; then everybody comes back."""

import configparser
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from cluster import keys
from journal import sync
from journal.security.credentials import Credentials
from journal.security.records import issued_key
from synod.local.commands import overridden
from synod.local.state import free_ports
from tests.support.paced import until
from tests.synod.cli.conftest import FAST, Synod, synod_alone

pytestmark = pytest.mark.slow


INSTANCE = "0123456789abcdef0123456789abcdef"


class Site:
    """Two nodes of `synod init`, and a third address at which nothing runs."""

    def __init__(self, home: Path) -> None:
        self.home = home
        self.first, self.second, self.dead = (f"127.0.0.1:{port}" for port in free_ports(3))
        self.members = f"1={self.first},2={self.second}"
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.units: dict[str, list[str]] = {}
        self.operator = home / "node-1" / "identity" / "operator"

    def init(self, cluster: str, folder: str) -> dict[str, list[str]]:
        words = ("--cluster", cluster, "--members", self.members, "--dir", str(self.home / folder), "--json")
        return {
            each["what"]: shlex.split(each["command"])[1:]
            for each in synod_alone("init", *words).json["starts"]
        }

    @property
    def admin(self) -> tuple[str, ...]:
        return ("--endpoints", self.first, "--identity", str(self.operator), "--timeout", "60")

    def start(self, name: str, words: list[str], *more: str) -> None:
        words = overridden(words, [*more, "--dir", str(self.home / name)])
        with (self.home / f"{name}.log").open("wb") as log:
            command = [sys.executable, "-m", "synod", *words]
            self.processes[name] = subprocess.Popen(command, stdout=log, stderr=log)

    def wait_for(self, name: str, text: str) -> None:
        log = self.home / f"{name}.log"
        until(lambda: text in log.read_text() or self.processes[name].poll() is not None)
        assert text in log.read_text()

    def stop(self) -> None:
        for process in self.processes.values():
            process.terminate()
        for process in self.processes.values():
            process.wait(60)


@contextmanager
def running(home: Path) -> Iterator[Site]:
    site = Site(home)
    try:
        site.units = site.init("prod", "node-1")
        for node in (1, 2):
            site.start(f"node-{node}", site.units[f"node {node}"], *FAST)
        assert synod_alone("status", "--wait", "120", *site.admin, timeout_s=150).code == 0
        yield site
    finally:
        site.stop()


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with running(tmp_path_factory.mktemp("site")) as site:
        yield site


@pytest.fixture
def doomed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with running(tmp_path_factory.mktemp("doomed")) as site:
        try:
            yield site
        finally:
            site.stop()
            synod_alone("balancer", "--stop", "--dir", str(site.home / "balancer"))


def states(synod: Synod, site: Site) -> dict[str, str]:
    return {
        each["who"]: each["state"] for each in synod("ca", "list", "--json", *site.admin).json["identities"]
    }


def token(synod: Synod, site: Site, *words: str) -> Any:
    return synod("token", "create", *words, "--json", *site.admin).json


def start_agent(synod: Synod, site: Site, *words: str) -> None:
    """By the printed command, with one endpoint that is dead."""
    command = shlex.split(token(synod, site, "agent", "--name", INSTANCE, *words)["command"])[1:]
    endpoints = ("--endpoints", f"{site.first},{site.dead}")
    site.start("agent", overridden(command, endpoints), "--introspection", "off", "--cgroup-parent", "")


def test_identities_that_were_signed_on_a_disk_are_listed(synod: Synod, site: Site) -> None:
    until(lambda: states(synod, site).get("operator/admin") == "valid")
    ann = str(site.home / "ann")
    assert (
        synod("ca", "issue", "reader", "ann", "--dir", ann, "--node-dir", str(site.home / "node-1")).code == 0
    )
    life = Credentials(ann).life
    assert "--unlisted" in synod("revoke", "reader/ann", *site.admin).err
    until(
        lambda: (
            synod("scan", *overridden(site.admin, ["--identity", ann])).code == 0
            and "reader/ann" in states(synod, site)
        )
    )
    assert Credentials(ann).life == life
    assert "ann is revoked" in synod("revoke", "ann", *site.admin).out
    assert "was already revoked" in synod("revoke", "ann", *site.admin).out


def test_the_first_operator_of_an_earlier_release_is_listed_when_its_node_starts(
    synod: Synod, site: Site
) -> None:
    assert synod("del", "--force", issued_key("operator/admin").decode(), *site.admin).code == 0
    site.processes["node-1"].terminate()
    site.processes["node-1"].wait(60)
    site.start("node-1", [word for word in site.units["node 1"] if word != "--create"], *FAST)
    until(lambda: "operator/admin" in states(synod, site))


def test_the_printed_join_command_works_unless_its_name_is_revoked(
    synod: Synod, site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(site.home)

    def printed(name: str) -> list[str]:
        said = synod("token", "create", "operator", "--name", name, *site.admin).err
        return shlex.split(said.partition("to use it: synod ")[2])

    assert synod(*printed("alice")).code == 0
    join = printed("bob")
    assert synod("revoke", "bob", "--json", *site.admin).json["tokens_cancelled"] == 1
    assert synod(*join).code != 0


def test_the_first_profile_needs_nothing_of_the_nodes_folder(
    synod: Synod, site: Site, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(tmp_path / "credentials"))
    assert synod("user", "create", "me", "--admin", "--endpoint-url", "https://a:1", *site.admin).code == 0
    config = configparser.ConfigParser()
    config.read(tmp_path / "config")
    bundle = Path(config["profile me"]["ca_bundle"])
    assert (bundle.parent, bundle.stat().st_mode & 0o004) == (tmp_path, 0o004)
    bundle.write_text("out of date")
    assert synod("ca", "renew", *site.admin).code == 0
    assert bundle.read_text() == (site.operator / "trusted.pem").read_text()


def test_a_restore_and_what_follows(synod: Synod, doomed: Site, tmp_path: Path) -> None:
    site = doomed
    until(lambda: "operator/admin" in states(synod, site))
    start_agent(synod, site, "--cluster-name", "web")
    site.wait_for("agent", "agent.connected")
    site.start("balancer", shlex.split(token(synod, site, "balancer")["command"])[1:])
    site.wait_for("balancer", "balancer.started")
    balancer = (site.home / "balancer" / "name").read_text()
    unsealed = synod("put", "no", "secret yet", "--json", *site.admin).json["revision"]
    assert synod("secret", "put", "db", "--value", "hello", *site.admin).code == 0
    backup = str(tmp_path / "backup")
    assert synod("snapshot", "save", backup, *site.admin).code == 0
    site.stop()
    restore(synod, site, backup, tmp_path / "made" / "new", unsealed)
    assert synod("secret", "get", "db", *site.admin).out == "hello"
    old = dict.fromkeys((f"agent/{INSTANCE}", f"balancer/{balancer}"), "old cluster")
    new = dict.fromkeys(("operator/admin", "node/1", "node/2"), "valid")
    until(lambda: states(synod, site) == new | old)

    site.start("balancer", shlex.split(token(synod, site, "balancer")["command"])[1:])
    site.wait_for("balancer", "balancer.started")
    assert (site.home / "balancer" / "name").read_text() == balancer
    assert states(synod, site)[f"balancer/{balancer}"] == "valid"

    start_agent(synod, site)
    site.wait_for("agent", "agent.waits")
    typo = synod("agent", "adopt", "prdo", *site.admin)
    assert typo.code == 1 and "did you mean prod?" in typo.err
    with sync.connect([site.first], identity=site.operator) as journal:
        assert journal.get(keys.succession("prdo")) is None
    assert synod("agent", "adopt", "prod", *site.admin).code == 0
    site.wait_for("agent", "agent.connected")


def restore(synod: Synod, site: Site, backup: str, new: Path, unsealed: int) -> None:
    """Try another cluster's keys first. Then start the nodes by their old units, tokens included."""
    site.init("staging", "staging")
    words = (
        "snapshot",
        "restore",
        backup,
        "--dir",
        str(new),
        "--cluster",
        "prod-2",
        "--members",
        site.members,
    )
    staging = ("--keys", str(site.home / "staging"))
    refused = synod(*words, *staging)
    assert refused.code == 1 and "of cluster staging, cannot decrypt 1 of the 1" in refused.err, refused
    refused = synod(*words, *staging, "--revision", str(unsealed))
    assert "did not sign any certificate of cluster prod" in refused.err
    assert not new.parent.exists()
    assert synod(*words, *staging, "--ignore-key-mismatch").code == 0
    shutil.rmtree(new)
    assert synod(*words, "--keys", str(site.home / "node-1")).code == 0
    for node in (1, 2):
        shutil.rmtree(site.home / f"node-{node}")
        (new / f"node-{node}").rename(site.home / f"node-{node}")
        unit = [word for word in site.units[f"node {node}"] if word != "--create"]
        site.start(f"node-{node}", unit, "--cluster", "prod-2", *FAST)
    assert "--join-token" in site.units["node 2"]
