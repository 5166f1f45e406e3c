"""The command line's form: help, faults in words, exit codes. No cluster runs here."""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import nullcontext
from functools import cache, partial, reduce
from pathlib import Path

import click
import pytest
import trio
from trio.testing import MockClock

from journal.errors import SpaceFull
from journal.offers import Reason, Rejected
from synod.cli.app import app, run
from synod.cli.common import Target, loading, with_journal
from synod.cli.failures import CommandFailed, unwrap
from synod.cli.offer import failed

HEAVY = ("grpc", "trio", "rich", "google.protobuf", "msgpack", "plyvel", "structlog", "psutil", "asyncio")


def commands(group: click.Group, path: tuple[str, ...] = ()) -> Iterator[tuple[str, ...]]:
    for name, command in group.commands.items():
        yield (*path, name)
        if isinstance(command, click.Group):
            yield from commands(command, (*path, name))


@pytest.mark.parametrize("path", sorted(commands(app)), ids=" ".join)
def test_every_command_says_what_it_does_with_examples(
    path: tuple[str, ...], capsys: pytest.CaptureFixture[str]
) -> None:
    assert run([*path, "--help"]) == 0
    text = capsys.readouterr().out
    assert "Examples:" in text
    assert f"synod {' '.join(path)}" in text.partition("Examples:")[2]


@pytest.mark.parametrize("program", ["node", "agent", "balancer", "doctor"])
def test_help_names_the_environment_variables_that_a_program_reads(program: str) -> None:
    for parameter in app.commands[program].params:
        assert not parameter.envvar or parameter.envvar in parameter.help


def test_help_lists_every_command(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["--help"]) == 0
    text = capsys.readouterr().out
    for name in app.commands:
        assert f"\n  {name} " in text


def test_help_lists_workloads_first_and_cuts_off_no_summary(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "80")

    @cache
    def listing(group: tuple[str, ...]) -> str:
        assert run([*group, "--help"]) == 0
        return " ".join(capsys.readouterr().out.split())

    for path in commands(app):
        command = reduce(lambda group, name: group.commands[name], path, app)
        summary = " ".join(command.help.partition("\n\n")[0].split())
        assert f" {path[-1]} {summary}" in listing(path[:-1])
    assert run(["--help"]) == 0
    assert re.findall(r"^(\S.*):$", capsys.readouterr().out, re.M)[:2] == ["Options", "Workloads"]


def test_help_ends_with_the_directory_of_the_manual(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["--help"]) == 0
    manual = Path(capsys.readouterr().out.splitlines()[-1].strip())
    assert (manual / "guides/security.md").is_file()


def test_help_imports_nothing_heavy() -> None:
    program = (
        "import sys\nfrom synod.cli.app import run\nrun(['--help'])\nrun(['put', '--help'])\n"
        f"print('HEAVY', [name for name in {HEAVY!r} if name in sys.modules])"
    )
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=True
    )
    assert done.stdout.endswith("HEAVY []\n"), done.stdout[-200:]


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["stat"], "No such command 'stat'"),
        (["put", "key"], "Missing argument 'VALUE'"),
        (["scan", "--limit", "0"], "0 is not in the range"),
        (["get", "k", "--at", "x"], "'x' is not a valid integer"),
        (["get", "k", "--timeout", "0"], "0.0 is not in the range"),
        (["get", "k", "--timeout", "nan"], "'nan' is not a number"),
        (["status", "--timeout", "-1"], "-1.0 is not in the range"),
        (["up", "--timeout", "nan"], "'nan' is not a number"),
        (["get", "k", "--endpoints", "nowhere"], "'nowhere' is not host:port"),
        (["get", "k", "--endpoints", "a:1,b:99999"], "'b:99999' is not host:port"),
        (["get", "k", "--endpoints", ","], "expected at least one endpoint"),
        (["get", "k", "--endpoints", "https://a:1"], "'https://a:1' is not host:port (such as 127.0.0.1"),
        (["get", "k", "--endpoints", "::1:7401"], "or [::1]:7401)"),
        (["agent", "--dir", "x", "--endpoints", "a"], "'a' is not host:port"),
        (
            ["get", "k", "--endpoints", "a:1", "--consistency", "eventual"],
            "a revision, got 'eventual'",
        ),
        (["scan", "p", "--start", "a", "--endpoints", "a:1"], "not both"),
        (["del", "p", "--prefix", "--expect", "3", "--endpoints", "a:1"], "cannot be combined with --prefix"),
        (["put", "k", "[1]", "--map", "--endpoints", "a:1"], "--map takes a JSON object"),
        (["put", "k", "{", "--map", "--endpoints", "a:1"], "VALUE: is not valid JSON"),
        (["lease", "grant", "0.1", "--endpoints", "a:1"], "0.1 is not in the range 0.5<=x<=9000000000"),
        (["lease", "grant", "nan", "--endpoints", "a:1"], "'nan' is not a number"),
        (["offer", "/no/such/file", "--endpoints", "a:1"], "cannot read /no/such/file: No such file"),
        (["up", "--nodes", "0"], "0 is not in the range"),
        (["node", "--node", "1"], "Missing option"),
    ],
)
def test_misuse_is_64_and_named(arguments: list[str], words: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(arguments) == 64
    out, err = capsys.readouterr()
    assert words in err
    assert out == ""


@pytest.mark.parametrize(
    ("members", "words"),
    [
        ("1", "'1' is not NODE=HOST:PORT"),
        ("x=a:1", "'x=a:1' is not NODE=HOST:PORT"),
        ("1=a", "'a' of node 1 is not host:port"),
        ("1=a:1,1=b:1", "node 1 is named twice"),
        ("1=a:1,2=a:1", "the same endpoint"),
        ("1=a:1;2=http://a:1/", "the same endpoint"),
        ("2=a:1", "does not name node 1 itself"),
    ],
)
def test_wrong_members_are_named(
    members: str, words: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    options = ["--node", "1", "--dir", str(tmp_path), "--listen", "127.0.0.1:1", "--cluster", "c"]
    assert run(["node", *options, "--create", "--members", members]) == 64
    assert words in capsys.readouterr().err


def test_malformed_offers_name_the_place(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "offer.json"
    file.write_text('{"mutations": [\n  {"put": "a"}]}')
    assert run(["offer", str(file), "--endpoints", "a:1"]) == 64
    assert f"{file}: offer.mutations[0].value: is missing" in capsys.readouterr().err
    file.write_bytes(b'{"label": "\xff"}')
    assert run(["offer", str(file), "--endpoints", "a:1"]) == 64
    assert "byte 11 is not UTF-8 text" in capsys.readouterr().err


@pytest.mark.parametrize("command", [["get", "k"], ["status"], ["down"], ["ps"], ["tail"], ["offer", "x"]])
def test_without_a_cluster_it_is_3_and_says_what_to_do(
    command: list[str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run([*command, "--dir", str(tmp_path / "none")]) == 3
    err = capsys.readouterr().err
    assert "there is no cluster in" in err
    assert "`synod up`" in err


def test_faults_are_json_with_json(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["get", "k", "--json", "--dir", str(tmp_path)]) == 3
    out, err = capsys.readouterr()
    assert out == ""
    error = json.loads(err)["error"]
    assert (error["kind"], error["code"]) == ("NoCluster", 3)
    assert run(["get", "--json"]) == 64
    assert json.loads(capsys.readouterr().err)["error"]["code"] == 64


def test_a_cluster_file_of_something_else_is_refused(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    for text in ("{", "[]", '{"format": 99}', '{"format": 1}', '{"format": 1, "cluster": 1, "nodes": [3]}'):
        (tmp_path / "cluster.json").write_text(text)
        assert run(["status", "--dir", str(tmp_path)]) == 1
        assert "cannot be parsed" in capsys.readouterr().err


def test_a_bug_of_ours_is_not_hidden(monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(*_arguments: object) -> None:
        raise ZeroDivisionError("ours")

    monkeypatch.setattr("synod.cli.cluster.load_local", broken)
    with pytest.raises(ZeroDivisionError):
        run(["down"])


def test_only_waiting_counts_against_the_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = MockClock(autojump_threshold=0)
    monkeypatch.setattr(trio, "run", partial(trio.run, clock=clock))
    monkeypatch.setattr("synod.cli.common.connect", lambda *_endpoints, **_options: nullcontext())
    target = Target(("a:1",), None, 10, False)

    async def load_then_wait(seconds: float, _journal: object) -> str:
        await trio.sleep(1)
        clock.jump(60)  # as an import on a slow machine does
        with loading():
            await trio.sleep(30)  # as a large state on a thin link does
        await trio.sleep(seconds)
        return "done"

    assert with_journal(target, partial(load_then_wait, 10)) == "done"
    with pytest.raises(CommandFailed, match="a:1: timed out after 10 s") as failure:
        with_journal(target, partial(load_then_wait, 20))
    assert failure.value.code == 3


def test_groups_of_one_are_unwrapped() -> None:
    inner = KeyError("x")
    assert unwrap(BaseExceptionGroup("", [ExceptionGroup("", [inner])])) is inner
    two = ExceptionGroup("", [inner, ValueError()])
    assert unwrap(two) is two
    interrupt = KeyboardInterrupt()
    assert unwrap(BaseExceptionGroup("", [inner, interrupt])) is interrupt


@pytest.mark.slow
@pytest.mark.parametrize(
    ("program", "module"), [("scheduler", "schedulers.main"), ("api", "synod.server.main")]
)
def test_a_program_loads_no_library_that_it_never_uses(program, module):
    script = (
        f"import sys; from synod.cli.lean import import_libraries; import_libraries([{program!r}])\n"
        f"import {module}; print(*sys.modules); import rich.table"
    )
    ran = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert not {"rich", "pygments", "pyte"} & set(ran.stdout.split())


def test_help_and_version_are_commands_too(capsys: pytest.CaptureFixture[str]) -> None:
    for path in ([], ["service"], ["service", "create"]):
        assert run([*path, "--help"]) == 0
        expected = capsys.readouterr().out
        assert run(["help", *path]) == 0
        assert capsys.readouterr().out == expected
    assert run(["help", "service", "creat"]) == run(["help", "ps", "all"]) == 64
    assert run(["version", "--json"]) == run(["--version"]) == 0
    document, line = capsys.readouterr().out.splitlines()
    assert line.endswith(json.loads(document)["version"])


def test_a_write_that_cannot_succeed_says_what_else_to_do():
    assert "Do less at once" in failed(Rejected(Reason.LIMIT, "mutations")).hint
    assert "synod quota list --apps" in failed(Rejected(Reason.LIMIT, "offer", field="quota_bytes")).hint
    assert "synod lease list" in failed(Rejected(Reason.LEASE, "mutations[0]", actual=12345)).hint
    too_many = Rejected(Reason.LIMIT, "mutations[0]", field="FOLD_DELETE_RANGE_KEYS_MAX")
    assert "at most 10,000 keys" in failed(too_many).hint
    too_long = Rejected(Reason.LIMIT, "mutations[0]", field="FOLD_SCAN_RECORDS_MAX")
    assert "100,000 keys, counting deleted ones" in failed(too_long).hint
    assert "Free space on the disks" in failed(SpaceFull(1, 0, 1)).hint
