"""Calls of real provider programs, and what is made of their output."""

import random
from contextlib import suppress
from pathlib import Path

import click
import psutil
import pytest
import trio

from cluster.records.providers import Provider
from journal.security.identity import Role
from journal.security.tokens import JoinToken
from schedulers.pools import provider_program
from schedulers.pools.provider_program import ProviderFailed, call, read_description, read_machines
from synod.cli.providers import parse_providers
from tests.support.waiting import eventually

TOKEN = str(JoinToken(Role.AGENT, "ab" * 32, bytes(range(16))))


async def run(script: str, timeout_s: float = 60, **variables: str) -> bytes:
    return await call(["sh", "-c", script, "sh"], "start", variables, timeout_s)


def runs(pid: int) -> bool:
    with suppress(psutil.NoSuchProcess):
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    return False


async def test_it_gets_the_verb_and_its_variables_but_not_the_schedulers_own(monkeypatch) -> None:
    monkeypatch.setenv("SYNOD_IDENTITY", "/the/schedulers")
    monkeypatch.setenv("CLOUD_REGION", "north")
    said = await run('echo "$*|$SYNOD_POOL|$SYNOD_IDENTITY|$CLOUD_REGION"; cat', SYNOD_POOL="$(id) --x")
    assert said == b"start|$(id) --x||north\n"


@pytest.mark.parametrize(
    ("script", "error"),
    [
        ("printf 'no\\n quota\\033[2J' >&2; exit 3", r"^start exited with code 3: no quota\\x1b\[2J$"),
        ("kill -9 $$", "^start was killed by signal 9$"),
        ("yes", "^start printed more than 1,048,576 bytes$"),
        ("yes | head -c 3000000 >&2; echo last >&2; false", "^start exited with code 1: [ y]{296}last$"),
        ('echo "join $SYNOD_JOIN_TOKEN" >&2; false', r": join \[token\]$"),
        ('echo "${SYNOD_JOIN_TOKEN##*-}" >&2; false', r": \[token\]$"),
        ('printf "%s%8170s" "$SYNOD_JOIN_TOKEN" . >&2; false', r": \.$"),
    ],
)
async def test_a_failure_is_one_short_line_without_the_token(script: str, error: str) -> None:
    with pytest.raises(ProviderFailed, match=error):
        await run(script, SYNOD_JOIN_TOKEN=TOKEN)


async def test_a_program_that_is_gone_is_named() -> None:
    with pytest.raises(ProviderFailed, match="list: cannot run /nowhere: No such file"):
        await call(["/nowhere"], "list", {}, 60)


async def test_a_slow_program_is_ended() -> None:
    with pytest.raises(ProviderFailed, match=r"start did not finish within 0\.05 s"):
        await run("exec sleep 600", 0.05)


async def test_a_cancelled_call_ends_its_children_even_if_they_ignore_sigterm(tmp_path: Path, monkeypatch):
    monkeypatch.setattr(provider_program, "TERM_S", 0.05)
    file = tmp_path / "pid"
    async with trio.open_nursery() as nursery:
        nursery.start_soon(run, f"(trap '' TERM; sh -c 'echo $$ >{file}; exec sleep 600') & wait")
        pid = int(await eventually(lambda: file.exists() and file.read_text()))
        nursery.cancel_scope.cancel()
    await eventually(lambda: not runs(pid))


async def test_what_it_leaves_running_is_neither_waited_for_nor_ended() -> None:
    pid = int(await run("sleep 600 & echo $!"))
    assert runs(pid)
    psutil.Process(pid).kill()


DESCRIPTION = (
    b'{"cpu": 1, "memory": 2,\n"resources": {"GPU": 3}, "attributes": {"a": ""}, "machinesMax": 4}\n'
)


@pytest.mark.parametrize("spelled", [bytes, lambda text: b"\xef\xbb\xbf" + text.replace(b"\n", b"\r\n")])
def test_output_is_read(spelled) -> None:
    described = Provider(cpu=1, memory=2, resources={"GPU": 3}, attributes={"a": ""}, machines_max=4)
    assert read_description(spelled(DESCRIPTION)) == described
    assert read_machines(spelled(b"prod a\n\n prod\tb\n")) == {("prod", "a"), ("prod", "b")}


@pytest.mark.parametrize(
    ("output", "error"),
    [
        (b"", "printed nothing"),
        (b'{"cpu": 1, "memory": "16G"}', "memory: expected.* MiB"),
        (b"[" * 5000, "not print valid JSON"),
        (b" " * 9000, "more than 8,192 bytes"),
        (b"[]", "expected a map"),
        (b'{"cpu": 1}', "expected cpu .* and memory"),
        (b'{"cpu": "1", "memory": 1}', "cpu: expected"),
        (b'{"cpu": 1, "memory": 1, "resources": {"GPU": -1}}', "negative"),
        (b'{"cpu": 1, "memory": 1, "error": "x"}', "unknown field 'error'"),
    ],
)
def test_a_bad_description_is_explained(output: bytes, error: str) -> None:
    with pytest.raises(ProviderFailed, match=error):
        read_description(output)


def test_a_bad_line_fails_the_whole_list() -> None:
    with pytest.raises(ProviderFailed, match="line 2: expected CLUSTER MACHINE, got 'prod a/b'"):
        read_machines(b"prod a\nprod a/b\n")


def test_damaged_output_is_read_or_refused() -> None:
    rng = random.Random(32)
    pieces = [b"", b"\xff", b"9" * 30, b"null", b"1e999", b'"\\ud800"', b"\\ud800", b"{}", b"-", b"\0"]
    for _ in range(2000):
        at = rng.randrange(len(DESCRIPTION))
        damaged = DESCRIPTION[:at] + rng.choice(pieces) + DESCRIPTION[at + rng.randrange(4) :]
        with suppress(ProviderFailed):
            assert Provider.unpack(read_description(damaged).pack()).is_described
        with suppress(ProviderFailed):
            read_machines(damaged)


@pytest.mark.parametrize(
    ("given", "error"),
    [
        (["sh"], "expected POOL=PROGRAM"),
        (["a/b=sh"], "expected POOL=PROGRAM"),
        (["a=sh 'x"], "no closing quotation"),
        (["a=sh", "a=sh"], "given twice"),
        (["a=/nowhere"], "not an executable file"),
    ],
)
def test_a_bad_option_is_refused(given: list[str], error: str) -> None:
    assert parse_providers(["*=/bin/sh 'a b' c=d"]) == {"*": ["/bin/sh", "a b", "c=d"]}
    with pytest.raises(click.BadParameter, match=error):
        parse_providers(given)
