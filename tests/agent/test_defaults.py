"""A new agent directory gets the safe defaults, and an old one keeps what it had."""

from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from agent.features.defaults import KEPT_UNCONFINED, with_defaults
from agent.features.private_ports import KEPT_PUBLIC, PrivatePorts
from agent.host.confine import NOTE
from agent.host.folder import AgentFolder, FolderError
from agent.options import AgentOptions
from synod.cli.agent import agent
from synod.local.commands import agent_words
from synod.local.state import AgentPlan, NodePlan, State


@pytest.fixture
def start(tmp_path: Path, monkeypatch):
    """Return the options that ``synod agent WORDS`` runs with, and what it reports as unsafe."""

    def start(*words: str, uid: int = 0, reaches_journal: bool = True) -> tuple[AgentOptions, list[str]]:
        given = []
        monkeypatch.setattr("synod.cli.agent.run", given.append)
        monkeypatch.setattr("os.geteuid", lambda: uid)
        runtime = () if "--runtime" in words else ("--runtime", "process")
        own = "--endpoints", "127.0.0.1:1", "--dir", str(tmp_path), *runtime
        agent.main([*own, *words], standalone_mode=False)
        with closing(AgentFolder.open(tmp_path, "default", "i-1", str(given[0].runtime))) as folder:
            settled = with_defaults(given[0], folder)
            if reaches_journal:
                folder.update(journal="main")
            return settled

    return start


@pytest.mark.parametrize(
    ("words", "uid", "is_confined"),
    [((), 0, True), (("--no-confine",), 0, False), ((), 1000, False), (("--runtime", "docker"), 1000, True)],
)
def test_a_new_agent_is_confined_if_it_can_be(start, words, uid: int, is_confined: bool) -> None:
    options, unsafe = start(*words, uid=uid)
    assert (options.confine, options.dynamic_ports, unsafe) == (is_confined, "private", [])


def test_a_directory_is_still_new_after_a_start_that_failed(start) -> None:
    start(reaches_journal=False)
    assert start()[0].confine


def test_an_old_directory_keeps_unsafe_settings_until_the_operator_chooses(start) -> None:
    start("--no-confine", "--dynamic-ports", "public")  # it has no notes then, as in release 1.1.0
    options, unsafe = start()
    assert (options.confine, options.dynamic_ports, unsafe) == (False, "", [KEPT_UNCONFINED])
    assert not start("--no-confine")[1]
    start("--dynamic-ports", "private")
    assert start()[0].dynamic_ports == "private"


def test_an_old_agent_on_loopback_keeps_its_ports_unless_synod_up_runs_it(start, tmp_path: Path) -> None:
    def is_closed_and_unsafe(*words: str) -> tuple[bool, list[str]]:
        known = {"registration.reached_at": "127.0.0.1", "agent.instance": "i-1", "folder.path": tmp_path}
        context = Mock(options=start(*words)[0], watched=SimpleNamespace(unsafe=[]), **known)
        return PrivatePorts(context, "").guard is not None, context.watched.unsafe

    start("--dynamic-ports", "public")
    assert is_closed_and_unsafe() == (False, [KEPT_PUBLIC])
    state = State("c", [NodePlan(1, "127.0.0.1:1")], [AgentPlan(1)], [], [])
    given = agent.make_context("agent", agent_words(state, AgentPlan(1), tmp_path)[1:]).params
    assert is_closed_and_unsafe("--dynamic-ports", given["dynamic_ports"]) == (True, [])


def test_a_confined_directory_stays_so_without_the_option(start, tmp_path: Path) -> None:
    start()
    (tmp_path / NOTE).write_text("{}")
    assert start()[0].confine
    with pytest.raises(FolderError, match="requires root"):
        start(uid=1000)
