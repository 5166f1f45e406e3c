"""The agent is a list of features, and none of its objects is completed by assignment."""

import ast
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import httpx
import pytest
import trio

from agent import main
from agent.features import Feature
from agent.host.folder import AgentFolder
from agent.serve.listener import Route
from agent.task_hooks import HookRunner, TaskHooks
from journal.http import text
from journal.program.logs import get_logger
from journal.program.monitoring import Monitoring
from journal.program.skeleton import Program
from tests.agent.world import CLUSTER, WITHIN_S, memory_runtime, world


def toy(name, note, runtime):
    class Toy(Feature):
        async def run(self):
            note(("run", ""))

        def attributes(self):
            return {name: "toy"}

        def routes(self):
            return {f"/{name}": Route(AsyncMock(return_value=text(name)))}

        def before_write(self, local):
            note(("before_write", name))

        def needs_preparing(self, local):
            return True

        async def prepare(self, local):
            note(("prepare", name))
            return ""

        async def give(self, local, given):
            note(("give", name))
            return replace(given, variables={**given.variables, name: ""})

        def before_start(self, local):
            assert list(local.given.variables) == ["a", "b"]
            note(("before_start", name))
            return local

        def runtime_for(self, task):
            return runtime

        async def while_running(self, task, container, state):
            note(("while_running", ""))
            runtime.finish(task, container)

        def on_stop(self, local, status):
            note(("on_stop", name))
            return status

        async def before_removal(self, local):
            note(("before_removal", name))

    return Toy


async def test_a_feature_is_added_by_one_line(tmp_path, monkeypatch, autojump_clock):
    (send, calls), runtime = trio.open_memory_channel(100), memory_runtime()
    toys = [toy(name, send.send_nowait, runtime) for name in "ab"]
    monkeypatch.setattr(main, "FEATURES", (*main.FEATURES, *toys))
    options = main.AgentOptions(
        endpoints=("127.0.0.1:1",),
        folder=tmp_path,
        attributes={"b": "operator"},
        keep_stopped_s=0,
        cgroup_parent="",
        task_subnet="off",
    )
    program = Program(options, None, get_logger(), Monitoring("agent", get_logger()), Mock())
    program.watched.clock.compared.set()
    program.watched.clock.certain.set()
    with closing(AgentFolder.open(tmp_path, CLUSTER, "i-a")) as folder, trio.fail_after(WITHIN_S):
        async with world(tmp_path) as here, trio.open_nursery() as nursery:
            autojump_clock.rate, autojump_clock.autojump_threshold = 1, float("inf")  # the agent has threads
            monkeypatch.setattr(Program, "connect", lambda *_: here.client())
            nursery.start_soon(main._run, program, options, folder, False)
            await here.until_connected()
            instance = here.instance().record
            assert [instance.attribute(name) for name in "ab"] == ["toy", "operator"]
            async with httpx.AsyncClient(
                base_url=f"http://{instance.logs}", trust_env=False, verify=False
            ) as http:
                assert (await http.get("/a")).text.strip() == "a"
                assert (await http.get("/c")).status_code == 404
            await here.run_one(await here.define())
            first_calls = {}
            while sum(hook == "before_removal" for hook, _ in first_calls) < 2:
                first_calls[await calls.receive()] = None
            program.on_stop()
    assert list(first_calls) == [
        ("run", ""),
        *((hook, name) for hook in ("before_write", "prepare", "give", "before_start") for name in "ab"),
        ("while_running", ""),
        *((hook, name) for hook in ("on_stop", "before_removal") for name in "ba"),
    ]


async def test_a_hook_that_refuses_keeps_later_ones_from_running():
    unconcerned, refusing, later = (Mock(TaskHooks) for _ in range(3))
    unconcerned.needs_preparing.return_value = False
    refusing.prepare.return_value, refusing.on_stop.return_value = "no room", None
    hooks = HookRunner([unconcerned, refusing, later])
    assert (await hooks.prepare(Mock())).problem == "no room"
    assert hooks.on_stop(Mock(), Mock()) is None
    for hook in (unconcerned.prepare, later.prepare, refusing.give, unconcerned.on_stop):
        hook.assert_not_called()


@pytest.mark.parametrize("step", ["prepare", "give"])
async def test_an_error_of_the_machine_while_preparing_fails_only_the_task(step):
    hook = Mock(TaskHooks, **{"prepare.return_value": "", f"{step}.side_effect": OSError("disk full")})
    assert (await HookRunner([hook]).prepare(Mock())).problem == "ResourceInitializationError: disk full"


def test_volumes_are_prepared_before_inputs_and_logs_are_closed_last():
    ordered = [main.Logs, main.Volumes, main.JobDirectories]
    assert [kind for kind in main.FEATURES if kind in ordered] == ordered


def test_every_feature_is_listed_and_has_no_misspelt_hook():
    defined = {
        node.name
        for _, tree in sources("features")
        for node in tree.body
        if isinstance(node, ast.ClassDef) and "Feature" in map(ast.unparse, node.bases)
    }
    assert defined == {kind.__name__ for kind in main.FEATURES}
    public = {name for kind in main.FEATURES for name in vars(kind) if not name.startswith("_")}
    for_others = {
        "bridges",
        "knows",
        "prepare_successor",
        "provide_for_image",
        "drop_fetched",
        "is_fetching_for",
        "fetch",
    }
    assert public - set(dir(Feature)) == for_others, "these are not hooks"


ASSIGNABLE = {
    # The interfaces of trio, tarfile, ssl, and of what all programs share.
    *("deadline", "relative_deadline", "check_hostname", "verify_mode", "extraction_filter"),
    *("mode", "mtime", "size", "uid", "gid", "feed.listener", "program.on_stop", "watched.replica"),
    *("watched.health", "returncode", "verify_flags"),
    # State that changes while the agent runs.
    *("stream.*", "job.*", "watched.at", "watched.cpu_s", "watched.counters", "task.info", "task.is_to_kill"),
    *("has_trash", "is_leaving", "began_at", "away_since", "steps_left", "plan.steady", "tally.searched"),
    *("self._retention.rules", "queue.given_up_at", "self._absences[-1].until"),
    *("self._earlier.totals", "left.amounts", "tally.kept_at", "gauge.owed"),
    *("self._last.kept_at", "known.counted", "known.volume", "known.size"),
    *("watched.saved", "watched.due_at", "used.peak_bytes"),
    *("pax_headers", "self._file.header_left", "self._keeper.of_compose"),
    *("member.name", "member.linkname", "member.type", "member.size", "self.presence.status"),
}


def sources(package=""):
    for file in sorted((Path(main.__file__).parent / package).rglob("*.py")):
        yield file, ast.parse(file.read_bytes())


def wiring(tree):
    """Yield the lines that assign to another object's attribute, or leave a placeholder for that."""
    for node in ast.walk(tree):
        match node:
            case ast.Attribute(ctx=ast.Store(), attr=name) if (owner := ast.unparse(node.value)) != "self":
                if not ASSIGNABLE & {name, f"{owner}.{name}", f"{owner}.*"}:
                    yield node.lineno
            case ast.Call(func=ast.Name(id="setattr")):
                yield node.lineno
            case ast.AnnAssign(target=ast.Attribute()) if "Callable" in ast.unparse(node.annotation):
                yield node.lineno


@pytest.mark.slow
def test_no_object_is_completed_by_assignment():
    places = [f"{file}:{line}" for file, tree in sources() for line in wiring(tree)]
    assert not places, "pass it to the constructor, or use a hook; if it is state, add it to ASSIGNABLE"


@pytest.mark.parametrize(
    "line",
    [
        "agent.leaving = leave",
        "own, self.network.told = listen()",
        "setattr(agent, 'leaving', leave)",
        "self.leaving: Callable[[], None] = lambda: None",
    ],
)
def test_wiring_is_noticed(line):
    assert list(wiring(ast.parse(line))) == [1]
