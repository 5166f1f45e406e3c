"""Runs a provider program, and reads its output. ``docs/reference/pools.md`` has the contract.

The command line is the operator's plus one verb. Names from records and the join token go into the
environment, so that no shell parses them, no name is taken for an option, and ``ps`` shows no token.

The program is not named in a pool's record, so that no caller of the API can run code as a scheduler.
"""

import json
import os
import signal
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

import trio

from cluster.codec import RecordInvalid
from cluster.kinds import NAME
from cluster.records.providers import Provider
from journal.util.text import decode_text, printable

PROVIDER_OUTPUT_BYTES_MAX: Final = 1 << 20
"""What one call of a provider program may print."""
DESCRIPTION_BYTES_MAX: Final = 8_192
"""What a provider program may print for ``describe``."""
TERM_S: Final = 3.0
"""Between SIGTERM and SIGKILL."""
_STDERR_BYTES: Final = 8_192
_SHOWN: Final = 300
_EXAMPLE: Final = 'for 4 cores and 15,000 MiB, print {"cpu": 4096, "memory": 15000}'
_DESCRIBED: Final = ("cpu", "memory", "resources", "attributes", "machinesMax")


class ProviderFailed(Exception):
    """A call has failed. The text is for the operator, and holds no join token."""


async def call(command: Sequence[str], verb: str, variables: Mapping[str, str], timeout_s: float) -> bytes:
    """Run the program, and return its standard output. Raises ``ProviderFailed``.

    If it is too slow or the call is cancelled, its process group is ended. What it leaves running after its
    own exit is left alone: that may be the machine.
    """
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("SYNOD_")}
    try:
        process = await trio.lowlevel.open_process(
            [*command, verb],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env=inherited | dict(variables),
            start_new_session=True,
        )
    except OSError as error:
        raise ProviderFailed(f"{verb}: cannot run {command[0]}: {error.strerror}") from None
    assert isinstance(process.stdout, trio.lowlevel.FdStream)
    assert isinstance(process.stderr, trio.lowlevel.FdStream)
    output, errors = bytearray(), bytearray()
    pipes = {process.stdout.fileno(): output, process.stderr.fileno(): errors}

    def take(pipe: int) -> bool:
        """Read what is there; return False if no more is to be read."""
        with suppress(BlockingIOError):
            data = os.read(pipe, PROVIDER_OUTPUT_BYTES_MAX)
            pipes[pipe] += data
            del errors[:-_STDERR_BYTES]
            return bool(data)
        return True

    async def follow(pipe: int, scope: trio.CancelScope) -> None:
        while take(pipe):
            if len(output) > PROVIDER_OUTPUT_BYTES_MAX:
                scope.cancel()
            await trio.lowlevel.wait_readable(pipe)

    try:
        with trio.move_on_after(timeout_s):
            async with trio.open_nursery() as nursery:
                for pipe in pipes:
                    nursery.start_soon(follow, pipe, nursery.cancel_scope)
                await process.wait()
                nursery.cancel_scope.cancel()  # its children may keep the pipes open
        code = process.returncode
        for pipe in pipes:
            take(pipe)
    finally:
        with trio.CancelScope(shield=True):
            await _end(process)
            await process.stdout.aclose()
            await process.stderr.aclose()
    if len(output) > PROVIDER_OUTPUT_BYTES_MAX:
        raise ProviderFailed(f"{verb} printed more than {PROVIDER_OUTPUT_BYTES_MAX:,} bytes")
    if code == 0:
        return bytes(output)
    how = f"did not finish within {timeout_s:g} s"
    if code is not None:
        how = f"exited with code {code}" if code > 0 else f"was killed by signal {-code}"
    said = _last_words(errors, variables.get("SYNOD_JOIN_TOKEN", ""))
    raise ProviderFailed(f"{verb} {how}: {said}" if said else f"{verb} {how}")


async def _end(process: trio.Process) -> None:
    if process.returncode is not None:
        return
    for number in (signal.SIGTERM, signal.SIGKILL):
        with suppress(OSError):
            os.killpg(process.pid, number)
        with trio.move_on_after(TERM_S):  # SIGKILL follows in any case: children may have ignored SIGTERM
            await process.wait()


def _last_words(errors: bytearray, token: str) -> str:
    """Return the end of the standard error as one line, without the token's secret."""
    is_cut = len(errors) == _STDERR_BYTES  # perhaps in the middle of the secret
    text = errors[len(token) * is_cut :].decode(errors="replace")
    if token:
        text = text.replace(token, "[token]").replace(token.rpartition("-")[2], "[token]")
    return printable(" ".join(text.split()))[-_SHOWN:]


def read_description(output: bytes) -> Provider:
    """Return what ``describe`` printed. Raises ``ProviderFailed``."""
    if len(output) > DESCRIPTION_BYTES_MAX:
        raise ProviderFailed(f"describe printed more than {DESCRIPTION_BYTES_MAX:,} bytes")
    if not output.strip():
        raise ProviderFailed(f"describe printed nothing; {_EXAMPLE}")
    try:
        fields = json.loads(decode_text(output))
        described = Provider.from_map(fields)
        described.pack()
    except RecordInvalid as error:
        raise ProviderFailed(f"describe: {printable(str(error))[:_SHOWN]}; {_EXAMPLE}") from None
    except (ValueError, OverflowError, RecursionError) as error:
        raise ProviderFailed(f"describe did not print valid JSON: {printable(str(error))[:_SHOWN]}") from None
    if unknown := sorted(fields.keys() - set(_DESCRIBED)):
        raise ProviderFailed(f"describe: unknown field {unknown[0][:80]!r}; expected {', '.join(_DESCRIBED)}")
    if not described.is_described:
        raise ProviderFailed("describe: expected cpu (1024 is one core) and memory (MiB), both above 0")
    return described


def read_machines(output: bytes) -> set[tuple[str, str]]:
    """Return the cluster and name of each machine that ``list`` printed. Raises ``ProviderFailed``."""
    try:
        lines = decode_text(output).split("\n")
    except ValueError as error:
        raise ProviderFailed(f"list: {error}") from None
    machines = set()
    for number, line in enumerate(lines, 1):
        match line.split():
            case []:
                pass
            case [cluster, machine] if NAME.fullmatch(cluster) and NAME.fullmatch(machine):
                machines.add((cluster, machine))
            case _:
                raise ProviderFailed(f"list, line {number}: expected CLUSTER MACHINE, got {line[:80]!r}")
    return machines
