"""An option that is given twice takes effect twice, or is refused. So is an empty value."""

import re
from pathlib import Path
from unittest.mock import Mock
from urllib.parse import urlencode

import click
import pytest
import trio
from botocore.awsrequest import AWSRequest

from agent.client.logs import LogReader
from agent.logs.lines import Line, Lines
from cluster import keys
from cluster.records.balancing import BalancerProcess
from cluster.records.events import Delivery
from journal import sync
from synod.api.console.viewer import Viewer
from synod.api.core.settings import LOGS_PATH
from synod.api.ecs.arns import EcsArns
from synod.cli import client
from synod.cli.app import run
from synod.cli.options import Option
from synod.commands import deploy
from synod.jobs.file import read_job
from synod.local.commands import agent_words, node_words, program_words
from synod.local.state import AgentPlan, NodePlan, State
from synod.machine.plan import PROBE_PORTS, Machine, options_of
from tests.support.api import tenants
from tests.support.api.callers import signed_by
from tests.support.api.tenants import Refused, shared_cluster
from tests.support.commands import parameters, parsed

pytestmark = pytest.mark.slow


def consumed(option, words, **settings):
    """Return an option's value before its type reads it."""
    with click.Context(click.Command("any", params=[option]), **settings) as context:
        return option.consume_value(context, context.command.make_parser(context).parse_args(words)[0])[0]


def test_no_option_drops_a_value_silently(capsys):
    for path, option in parameters():
        if isinstance(option, click.Argument):
            continue
        first, last = option.opts[0], (option.opts + option.secondary_opts)[-1]
        assert isinstance(option, Option), (path, first)
        if "," in (option.metavar or "") + "".join(getattr(option.type, "choices", ())):
            assert option.is_list or option.multiple or first == "--endpoints", (path, first)
        count = 0 if option.is_flag else option.nargs
        once = [last, *["secret-b"] * count]
        twice = [first, *["secret-a"] * count, *once]
        alone = consumed(option, [*once])
        consumed(option, [*twice], resilient_parsing=True)
        assert capsys.readouterr() == ("", "")

        if option.multiple or option.is_list:
            assert consumed(option, twice) in (["secret-a", "secret-b"], "secret-a,secret-b"), (path, first)
        elif option.is_flag and not option.secondary_opts:
            assert consumed(option, twice) is True, (path, first)
        else:
            assert consumed(option, [*once, *once]) == alone, (path, first)
            with pytest.raises(click.UsageError, match=f"{first}.* more than once") as refusal:
                consumed(option, twice)
            assert "secret-" not in refusal.value.message


@pytest.mark.parametrize(
    "line",
    [
        "run rm --image",
        "run x --team",
        "expose web --port 443 --certificate",
        "expose web --port 80 --host",
        "copy-etcd a:1 --prefix",
        "secret put db --value",
        "get key --identity",
    ],
)
def test_unset_variable_does_not_stand_for_the_default(line, capsys):
    assert run([*line.split(), "", "--endpoints", "127.0.0.1:1"]) == 64
    assert f"'{line.split()[-1]}': it cannot be empty" in capsys.readouterr().err


def test_one_name_with_two_values_is_refused():
    assert parsed("run x -e A=1 -e B=2 -e A=1")["environment"] == {"A": "1", "B": "2"}
    with pytest.raises(click.UsageError, match="A is given more than once"):
        parsed("run x -e A=1 -e B=2 -e A=3")


def test_a_unit_has_each_option_once(synod):
    lists = "--endpoints b:1,a:1 --runtime docker --runtime process"
    done = synod(*f"systemd agent --dir /b --dir /b {lists}".split())
    for words in ("--endpoints b:1,a:1 ", "--runtime docker,process ", "--dir /b "):
        assert words in done.out and done.out.count(words.split()[0]) == 1
    assert synod(*f"systemd agent --dir /a --dir /b {lists}".split()).code == 64


def test_the_lines_that_synod_builds_repeat_no_option(capsys):
    node, agent, folder = NodePlan(1, "a:1"), AgentPlan(1, attributes={"a": "1"}), Path("/none")
    more = ["--http-listen=b:2"]
    own = ["--cpu", "7", "--endpoints", "b:1", "--attributes", "b=2"]
    state = State("c", [node], [agent], more, own, scheduler_args=more, api_args=more, extras={"blox": more})
    given = parsed(agent_words(state, agent, folder))
    assert (given["cpu"], given["endpoints"], given["attributes"]) == (7, ("b:1",), {"a": "1", "b": "2"})
    programs = [program_words(state, name, folder) for name in ("scheduler-1", "api", "blox")]
    for words in (node_words(state, node, folder), *programs):
        assert parsed(words)["http_listen"] == "b:2"
    machine = Machine("c", "m", "127.0.0.1", "1", True, node=1, mark="1", placement=("--pool=p",))
    for program in PROBE_PORTS:
        endpoints = [] if program == "node" else ["--endpoints", "a:1"]
        parsed([program, *options_of(machine, program, "/none"), *endpoints])
    assert capsys.readouterr().err == ""


@pytest.fixture
def calls(monkeypatch):
    """Return a function that gives the operations that a command line calls, with their parameters."""

    def of(line):
        made = []

        def record(_target, _service, operation, params, *_, **__):
            made.append({"operation": operation, **params})
            if operation != "ExposeService":
                raise click.Abort
            return {"routes": [], "balancers": []}

        monkeypatch.setattr(client, "_call_once", record)
        run([*line.split(), "--endpoints", "127.0.0.1:1"])
        return made

    return of


def test_single_values_are_sent_without_more_parameters(calls):
    [create] = calls("service create web --image x -p 8080:80 --certificate c")
    assert (create["expose"], create["ports"]) == (8080, [80])
    assert create["route"] == {"tcp": True, "certificate": "c"} and "more_route" not in create
    exposed = calls("expose web --port 80 --host a --host b --host a --wait")
    assert [(call["host"], call["wait"]) for call in exposed] == [("a", False), ("b", True)]


def routes(state):
    return sorted(
        f"{at.record.port} {''.join(condition.values[0] for condition in rule.conditions)}"
        for at in state.listeners.values()
        for rule in at.record.rules
    )


async def test_every_combination_becomes_a_route(tmp_path, autojump_clock, calls, monkeypatch, capsys):
    monkeypatch.setattr(deploy, "require_docker", lambda *_: None)
    async with shared_cluster(tmp_path, schedulers=0) as shared:

        async def synod(line):
            return [await shared.command("admin", **call) for call in calls(line)]

        balancer = BalancerProcess(
            ports=(80, 81, 82, 83), troubles=("port 99 is busy",), listeners_revision=1 << 40
        )
        await shared.here.journal.put(keys.balancer_process("p"), balancer.pack())
        create = "service create web --image x -d --port 8000 --host a --host b --expose 80"
        with pytest.raises(Refused, match="port 99 is busy"):
            await synod(f"{create} --expose 99")
        assert not shared.state.listeners and not shared.state.target_groups
        [created] = await synod(f"{create} --expose 81")
        assert routes(shared.state) == ["80 a", "80 b", "81 a", "81 b"]
        await synod("expose web --port 80 --host c --host d --path /x --path /y")
        await synod("expose web --port 80 --port 81 --host a --host b --remove")
        assert routes(shared.state) == ["80 c/x", "80 c/y", "80 d/x", "80 d/y"]
        await synod("service create db --image x -d -p 82:1 -p 83:2")
        entries = shared.state.service("default", "db").service.load_balancers
        assert [entry.container_port for entry in entries] == [1, 2]
    monkeypatch.setattr(client, "_call_once", lambda *_, **__: created)
    assert run([*create.split(), "--endpoints", "127.0.0.1:1"]) == 0
    assert capsys.readouterr().out.endswith("web:1\nhttp://a:80/\nhttp://b:80/\nhttp://a:81/\nhttp://b:81/\n")


async def test_filters_add_up_and_each_needs_its_permission(tmp_path, autojump_clock, calls):
    async with shared_cluster(tmp_path, teams=("data", "zebra")) as shared:
        job = read_job(b"tasks: {a: {image: x, command: [x], count: 3}}", "j", "/j").to_params()
        for user in ("data", "zebra", "admin"):
            await shared.define(f"{user}-g", user)
            await shared.aws(
                user, "CreateService", serviceName=user, taskDefinition=f"{user}-g", desiredCount=1
            )
            await shared.command(user, "SubmitJob", submission=job)
        await trio.sleep(2)

        async def synod(line, user="admin"):
            return await shared.command(user, **calls(line)[0])

        jobs = (await synod("job list --team data --team zebra"))["jobs"]
        assert sorted(row["team"] for row in jobs) == ["data", "zebra"]
        listed = await synod("events --after 0 --service data --service zebra --type deployment")
        assert {row["resource"].rpartition("/")[2] for row in listed["events"]} == {"data", "zebra"}
        assert listed["resume"][1]["more_service"] == ["zebra"]
        with pytest.raises(Refused, match="not authorized"):
            await synod("events --cluster-name default --cluster-name zebra", "data")
        with pytest.raises(Refused, match="at most 100"):
            await synod("job list" + " --team data" * 101)
        logs = AWSRequest("GET", f"http://api.example{LOGS_PATH}?cluster=default&service=data%2Czebra")
        assert b"not authorized" in (await shared.app.respond(signed_by("data", "synod", logs))).body


def test_dead_letters_of_two_rules(synod, here):
    with sync.connect(here.endpoints) as journal:
        for rule in "abc":
            letter = Delivery(
                rule=rule, target="t", order=f"{1:018}.{0:010}", event="", queued_at=1.0, error="e"
            )
            journal.put(letter.dead_key, letter.pack())
    assert "no rule d" in synod("undelivered", "--rule", "a", "--rule", "d", "--drop").err
    assert synod("undelivered", "--rule", "a", "--rule", "b", "--drop", "--json").json == {"dropped": 2}
    assert synod("undelivered", "--drop", "--json").json == {"dropped": 1}


async def test_logs_of_two_containers_need_the_permission_for_each(tmp_path, autojump_clock, monkeypatch):
    async def read(_reader, _state, _view, container, _wanted):
        return Lines((Line(0, 1, 1, f"{container} wrote".encode()),), 1)

    def container(name):
        options = {"awslogs-group": name, "awslogs-region": "us-east-1"}
        logging = {"logDriver": "awslogs", "options": options}
        return {"name": name, "image": "x", "command": ["x"], "memory": 10, "logConfiguration": logging}

    monkeypatch.setattr(LogReader, "read", read)
    both = parsed("logs t --container a --container c")["container"]
    async with shared_cluster(tmp_path, teams=()) as shared:
        containers = [*map(container, "abc")]
        await shared.aws("admin", "RegisterTaskDefinition", family="f", containerDefinitions=containers)
        await shared.aws("admin", "CreateService", serviceName="s", taskDefinition="f", desiredCount=1)
        await trio.sleep(2)
        [task] = shared.state.tasks("default")

        async def logs(**query):
            request = AWSRequest("GET", f"http://api.example{LOGS_PATH}?cluster=default&{urlencode(query)}")
            return str(await tenants.read(await shared.app.respond(signed_by("admin", "synod", request))))

        for which in ({"id": task.id}, {"service": "s"}):
            assert re.findall(r"(.) wrote", await logs(container=both, **which)) == ["a", "c"]
            assert "no container d, only a, b, c" in await logs(container="a,d", **which)
        viewer = Viewer(Mock(), EcsArns("us-east-1", "1"), "default")
        _, *needs = viewer.to_read_task_logs(shared.state, task, both)
        assert needs == [viewer.to_read_logs("a"), viewer.to_read_logs("c")]
