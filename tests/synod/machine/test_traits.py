"""A worker's zone, attributes and GPUs: kept, passed on to its agent, and refused if they are mistyped."""

import json
from pathlib import Path
from unittest.mock import Mock

import click
import pytest

from synod.cli import machine_setup
from synod.cli.agent import agent
from synod.cli.failures import CommandFailed
from synod.cli.machine_traits import trait_options, with_traits
from synod.machine.folder import FOLDER_VARIABLE, MachineFolder
from synod.machine.plan import EDGE, WORKER, Machine, options_of
from tests.synod.cli.conftest import Synod
from tests.synod.cli.conftest import synod as synod

MACHINE = Machine("main", "m-1234", "10.0.0.1", "1234", True, roles=(WORKER,), wanted=(WORKER,))
TRAITS = {"zone": "eu-1b", "attributes": ("rack=r 7", "-ssd="), "gpus": 2}
READER_TOKEN = f"synod-reader-{'a' * 52}-{'a' * 26}"


@pytest.fixture
def folder(tmp_path: Path, monkeypatch) -> MachineFolder:
    monkeypatch.setenv(FOLDER_VARIABLE, str(tmp_path))
    return MachineFolder()


def test_they_are_kept_and_reach_the_agent(folder: MachineFolder) -> None:
    folder.write(MACHINE)
    assert not TRAITS.keys() & json.loads(folder.file.read_text()).keys()  # for earlier releases
    folder.write(with_traits(MACHINE, TRAITS))
    given = agent.make_context("agent", options_of(folder.read(), "agent", "/m")).params
    expected = {"machine": "m-1234", "ecs.availability-zone": "eu-1b", "rack": "r 7", "-ssd": ""}
    assert (given["attributes"], given["resources"]) == (expected, {"GPU": 2})


def test_a_repeated_command_changes_only_what_it_names_and_restarts_the_agent(folder, monkeypatch) -> None:
    assert not machine_setup.restarts_agent(folder, TRAITS)
    changes = {"zone": None, "attributes": None, "gpus": 0}
    machine = folder.write(with_traits(with_traits(MACHINE, TRAITS), changes))
    assert (machine.zone, machine.attributes, machine.gpus) == ("eu-1b", TRAITS["attributes"], 0)
    assert machine_setup.restarts_agent(folder, changes)
    assert not machine_setup.restarts_agent(folder, dict.fromkeys(TRAITS))
    monkeypatch.setattr(machine_setup.running, "set_up", Mock())
    monkeypatch.setattr(folder, "has_identity", lambda _program: True)
    machine_setup.bring_up(folder, manager := Mock(), restarts_agent=True)
    manager.restart.assert_called_once_with("agent", options_of(machine, "agent", str(folder.path)))


def test_choices_about_the_network_reach_the_agent(folder: MachineFolder) -> None:
    choices = {"wireguard": "always", "dynamic_ports": "public"}
    folder.write(with_traits(MACHINE, choices))
    given = agent.make_context("agent", options_of(folder.read(), "agent", "/m")).params
    assert choices.items() <= given.items()


def test_a_worker_is_confined_until_its_operator_says_otherwise(folder: MachineFolder) -> None:
    command, machine = click.command()(trait_options(lambda: None)), MACHINE
    for words, is_confined in (([], True), (["--no-confine"], False), ([], False), (["--confine"], True)):
        machine = folder.write(with_traits(machine, command.make_context("join", words).params))
        assert (
            agent.make_context("agent", options_of(folder.read(), "agent", "/m")).params["confine"]
            is is_confined
        )


def test_wireguard_always_is_refused_without_its_tools(synod: Synod, folder, monkeypatch) -> None:
    monkeypatch.setattr("os.geteuid", lambda: 0)
    monkeypatch.setattr("agent.net.tunnel._path_of", lambda _program: "")
    done = synod("join", "t", "--wireguard", "always")
    assert done.code == 64 and "install wireguard-tools" in done.err, done


def test_only_a_worker_has_them() -> None:
    with pytest.raises(CommandFailed, match="--zone is for the role worker"):
        with_traits(MACHINE._replace(wanted=(EDGE,)), {"zone": "a", "gpus": None})


@pytest.mark.parametrize(
    ("words", "said"),
    [
        ("machine create --zone a,b", "such as eu-1a; got 'a,b'"),
        ("join t --zone=", "it cannot be empty"),
        ("join t --wireguard on", "is not one of 'auto', 'always', 'off'"),
        ("join t --gpus two", "'two' is not a valid integer"),
        ("join t --attributes rack", "'rack' is not NAME=VALUE"),
        ("join t --attributes a=1,b=2", "Repeat the option for each attribute"),
        ("join t --attributes a:b=1", "expected a name"),
        ("join t --attributes ecs.availabilty_zone=a", "set the zone with --zone"),
        ("join t --attributes machine=m", "machine is reserved"),
        ("join t --attributes synod.pool=p", "synod.pool is reserved"),
        (f"join {READER_TOKEN} --gpus 1", "--gpus needs a token of `synod machine token`"),
    ],
)
def test_mistakes_are_named(synod: Synod, folder: MachineFolder, words: str, said: str) -> None:
    done = synod(*words.split())
    assert done.code == 64 and said in done.err, done
