"""``synod systemd``: units that say what the programs understand, and how they begin, end and begin again."""

import os
import re
import signal
import subprocess
from pathlib import Path

import pytest

from synod.cli.app import app
from synod.local.state import free_ports
from tests.synod.cli.conftest import READY_S, Synod

NODE = ("--node", "1", "--listen", "10.0.0.1:7401", "--cluster", "prod", "--dir", "/var/lib/synod")
AGENT = ("--dir", "/var/lib/synod-agent", "--endpoints", "10.0.0.1:7401")


def settings(unit: str) -> dict[str, str]:
    """The settings of a unit, each of which it has once."""
    found = [line.split("=", 1) for line in unit.splitlines() if re.match(r"(?!ExecStartPre)\w+=", line)]
    assert len(dict(found)) == len(found)
    return dict(found)


def start(unit: str, first: str = "") -> subprocess.Popen[bytes]:
    """Start the program of a node's unit as systemd does: START is what its file says, or else the unit."""
    said = settings(unit)
    later = said["Environment"].strip('"').removeprefix("START=")
    return subprocess.Popen(
        ["/bin/sh", "-c", f"exec {said['ExecStart']}"], env={**os.environ, "START": first or later}
    )


@pytest.mark.slow
def test_a_node_makes_its_folder_at_its_first_start_alone(synod: Synod, tmp_path: Path) -> None:
    listen, folder = f"127.0.0.1:{free_ports(1)[0]}", tmp_path / "node"
    options = ["--node", "1", "--dir", str(folder), "--listen", listen, "--cluster", "c"]
    printed = synod("systemd", "node", *options, "--members", f"1={listen}", "--create")
    assert printed.code == 0, printed
    assert "echo START=--create | sudo tee /run/synod-node.start" in printed.out
    for first in ("--create", ""):
        with start(printed.out, first) as node:
            assert synod("status", "--wait", str(READY_S), "--endpoints", listen).code == 0
            node.send_signal(signal.SIGTERM)
            assert node.wait(READY_S) == 0
    (folder / "CURRENT").unlink()
    with start(printed.out) as node:
        assert node.wait(READY_S) == 1, "a node that has lost its folder must not make another one"


def test_units_start_again_and_stop_gently(synod: Synod) -> None:
    members = ("--members", "1=10.0.0.1:7401,2=10.0.0.2:7401")
    unit = synod("systemd", "node", *NODE, *members, "--create", "--rejoin", "voter").out
    assert "\nExecStartPre=+/bin/chown -R synod: /var/lib/synod\n" in unit
    node = settings(unit)
    assert node["Restart"] == "on-failure"
    assert node["RestartPreventExitStatus"].split() == ["3", "64", "SIGBUS"]
    assert node["Environment"] == '"START=--rejoin voter"'
    assert node["ExecStart"].endswith(" $START")
    assert not re.search(r"--(create|rejoin)", node["ExecStart"])

    agent = settings(synod("systemd", "agent", *AGENT, "--runtime", "docker").out)
    assert (agent["KillMode"], agent["OOMPolicy"], agent["User"]) == ("process", "continue", "root")
    assert (agent["Delegate"], agent["DelegateSubgroup"]) == ("cpu memory pids", "agent")
    assert "docker.service" in agent["After"]
    assert node["StartLimitIntervalSec"] == agent["StartLimitIntervalSec"] == "0"
    assert agent["Environment"] == f"SYNOD_DEREGISTERED_EXIT={agent['RestartPreventExitStatus']}", (
        "a removed agent gives up"
    )
    for weight in ("CPUWeight", "IOWeight"):
        assert int(node[weight]) > int(agent[weight]) > 100
    assert int(node["OOMScoreAdjust"]) < int(agent["OOMScoreAdjust"]) < 0
    api = settings(synod("systemd", "--user", "www", "api", "--endpoints", "10.0.0.1:7401").out)
    assert api["User"] == "www" and "KillMode" not in api


def test_an_agent_is_confined_unless_told_otherwise(synod: Synod) -> None:
    def is_confined(*words: str) -> bool:
        return "--confine" in settings(synod("systemd", *words).out)["ExecStart"].split()

    assert is_confined("agent", *AGENT) and not is_confined("agent", *AGENT, "--no-confine")
    assert is_confined("--user", "www", "agent", *AGENT, "--runtime", "docker")
    assert not is_confined("--user", "www", "agent", *AGENT)
    assert "tasks will run as www" in synod("systemd", "--user", "www", "agent", *AGENT).err
    assert "requires root" in synod("systemd", "--user", "www", "agent", *AGENT, "--confine").err


def test_words_mean_to_systemd_what_they_mean_here(synod: Synod) -> None:
    unit = synod(
        "systemd", "agent", *AGENT, "--attributes", 'a=x y%$"\\', "--attributes", "b=é", "--cpu", "5"
    )
    command = settings(unit.out)["ExecStart"]
    assert '--attributes "a=x y%%$$\\"\\\\" --attributes "b=é"' in command
    assert "--cpu 5" in command


def test_values_stay_as_they_were_typed(synod: Synod) -> None:
    typed = "--retain-hours 1234567.5 --keep-history --disk-reserve-mib 32"
    assert typed in settings(synod("systemd", "node", *NODE, *typed.split()).out)["ExecStart"]


def test_endpoints_of_the_environment_are_in_the_unit(synod: Synod, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SYNOD_ENDPOINTS", "10.0.0.9:7401")
    monkeypatch.setenv("SYNOD_DIR", "/tmp/elsewhere")
    command = settings(synod("systemd", "api").out)["ExecStart"]
    assert command.endswith("synod api --endpoints 10.0.0.9:7401")


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (
            ["agent", "--endpoints", "10.0.0.1:7401", "--dir", "here"],
            "--dir here: a unit needs an absolute path",
        ),
        (["agent", "--endpoints", "10.0.0.1:7401"], "--dir is needed"),
        (["api"], "--endpoints is needed"),
        (["api", "--endpoints", "nowhere"], "nowhere"),
        (["scheduler"], "Missing option '--endpoints'"),
        (["scheduler", "--endpoints", "10.0.0.1:7401", "--graze", "5"], "No such option"),
        (["node", *NODE, "--create"], "--members is needed with --create"),
        (["node", *NODE, "--moved", "--members", "1=10.0.0.1:7401"], "--moved does not run the node"),
        (["cron"], "'cron' is not one of"),
        (["--user", "a\nExecStart=b", "api", "--endpoints", "10.0.0.1:7401"], "is not the name of a user"),
    ],
)
def test_what_the_program_would_refuse_makes_no_unit(
    synod: Synod, monkeypatch: pytest.MonkeyPatch, arguments: list[str], words: str
) -> None:
    monkeypatch.delenv("SYNOD_ENDPOINTS", raising=False)
    done = synod("systemd", *arguments)
    assert (done.code, done.out) == (64, "")
    assert words in done.err


def test_every_program_has_a_unit() -> None:
    from synod.cli.app import SECTIONS

    [choice] = [param.type for param in app.commands["systemd"].params if param.name == "program"]
    assert set(choice.choices) | {"systemd"} == set(SECTIONS["Programs"])  # type: ignore[attr-defined]
