"""Options and helpers shared by commands: the cluster's endpoints, timeouts, and the output format."""

import contextlib
import functools
import os
import sys
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import click
lazy import trio

from journal.security.access import Access, find_access
from journal.util.files import exists
from journal.util.text import decode_text, printable
from synod.cli.failures import CommandFailed, misuse, unavailable, unwrap, validating
from synod.cli.options import (
    cluster_id_option,
    cluster_name_option,
    identity_options,
    json_option,
    nodes_options,
    options,
    timeout_option,
)
from synod.cli.output import warn
lazy from cluster.feed import ClusterFeed
lazy from cluster.keys import PREFIXES
lazy from cluster.state import ClusterState
lazy from journal.client import ClientConfig, Journal, connect
lazy from journal.errors import JournalError
lazy from journal.once import Once
lazy from journal.rpc.client.identity import introduce, refresh
lazy from journal.security.credentials import UNLISTED, Credentials, CredentialsUnusable
lazy from journal.security.lifetime import RENEWED_AT
lazy from synod.admin.profiles import update_bundle
lazy from synod.cli.profiles import settings_of
lazy from synod.cli.reader import while_read
lazy from synod.local import LocalCluster
lazy from synod.local.running import find_running, identity_folder
lazy from synod.machine.folder import MachineError, MachineFolder

_loading_threads: list[int] = []
"""An entry for each ``loading`` that is under way. A thread runs one command at a time."""

DEFAULT_TIMEOUT_S = 10.0
GRACE_S = 5.0
"""How much longer than one call's timeout a whole command may wait."""
TICK_S = 0.1
LOCAL_FOLDER = Path(".synod")
"""The default of ``--dir``."""


class Target(NamedTuple):
    """Which cluster a command speaks to, and how."""

    endpoints: tuple[str, ...]
    cluster: str | None
    """The cluster id that the nodes must have; None: whichever they have."""
    timeout_s: float
    as_json: bool
    folder: Path | None = None
    """Of the cluster of `synod up`, where it is one that was found by its folder."""
    identity: Path | None = None
    """The folder of the identity to speak by; None: as the environment says."""
    tls: str | None = None

    def access(self) -> Access | None:
        """Return the identity that the command authenticates with, if any."""
        return find_access(self.identity, self.tls)


def machine_here(folder: Path) -> MachineFolder | None:
    """Return this machine, if it is part of a cluster and ``folder`` neither is nor names a local one."""
    if folder != LOCAL_FOLDER or os.path.exists(folder):  # noqa: PTH110  (never raises)
        return None

    here = MachineFolder()
    return here if exists(here.file) and here.read().roles else None


def machine_identity(here: MachineFolder) -> Path:
    """Return the identity of a command that was given none. Raises if this user cannot read it."""
    machine = here.read()
    if os.geteuid() and not os.access(here.speaker(machine), os.R_OK):
        hint = "Run it with sudo, or get an identity or an access key of your own: docs/guides/deploy.md."
        raise MachineError(f"only root may use this machine's identity in cluster {machine.cluster}", hint)
    return here.speaker(machine)


def or_machine(
    endpoints: tuple[str, ...] | None, folder: Path, identity: Path | None
) -> tuple[tuple[str, ...] | None, Path | None]:
    """Return the endpoints and the identity to use: those of this machine, where no cluster is named."""
    if endpoints is None and (here := machine_here(folder)):
        return here.endpoints(), identity or machine_identity(here)
    return endpoints, identity


def find_target(
    endpoints: tuple[str, ...] | None,
    folder: Path,
    cluster: str | None,
    timeout_s: float,
    as_json: bool,
    identity: Path | None = None,
    tls: str | None = None,
) -> Target:
    """Return the target: the named endpoints, else the cluster in ``folder``, else this machine's."""
    if endpoints is None and (here := machine_here(folder)) and (it := here.read()).mark:
        cluster = it.history if cluster in (None, it.cluster) else cluster
    endpoints, identity = or_machine(endpoints, folder, identity)
    if endpoints is not None:
        return Target(endpoints, cluster, timeout_s, as_json, None, identity, tls)

    there = folder.absolute()
    found = find_running(there)
    if found is None:
        local = load_local(folder)  # raises if there is no cluster at all
        hint = f"Start it again with `synod up --dir {folder}`."
        raise unavailable(f"no node of the cluster in {local.folder} is running", hint)
    if found.tls != "off":
        identity, tls = identity or identity_folder(there), tls or found.tls
    return Target(found.endpoints, cluster or found.cluster, timeout_s, as_json, there, identity, tls)


def target_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Give a command the options that say where the cluster is; it gets a ``Target`` first."""

    @nodes_options
    @cluster_id_option
    @identity_options
    @timeout_option(DEFAULT_TIMEOUT_S)
    @json_option
    @functools.wraps(command)
    def with_target(**given: Any) -> Any:
        if given["endpoints"] is None:
            _refuse_access_key(given["folder"])
        target = find_target(**{name: given.pop(name) for name in Target._fields})
        _keep_identity(target)
        return command(target, **given)

    return with_target


cluster_options = options(target_options, cluster_name_option)
"""Of an operator's command on one ECS cluster."""


def _refuse_access_key(folder: Path) -> None:
    """Whoever knows a cluster only by its API should not be told to start one."""
    if folder != LOCAL_FOLDER or os.path.exists(folder) or machine_here(folder):  # noqa: PTH110
        return
    has_api = bool(os.environ.get("AWS_ENDPOINT_URL"))
    with contextlib.suppress(CommandFailed):  # a broken profile is not this command's concern
        has_api = has_api or "endpoint_url" in settings_of(None)
    if has_api:
        raise unavailable(
            "this command needs an operator's certificate, not an access key",
            "Run it on one of the cluster's servers, or give --endpoints and --identity.",
        )


def _keep_identity(target: Target) -> None:
    """Have a new certificate listed, and renew one past half its life: a person has no process that would."""
    if target.identity is None or target.tls == "off":
        return

    try:
        own = Credentials(target.identity)
    except CredentialsUnusable:  # the command says so, or is about to join
        return
    if exists(own.folder / UNLISTED):
        with contextlib.suppress(JournalError, OSError):  # the next command tries again
            introduce(own, target.endpoints)
    if not RENEWED_AT[0] < own.life.passed(time.time()) < 1:
        return

    try:
        refresh(own, target.endpoints, is_due=True)
        update_bundle(own)
    except (JournalError, OSError) as error:
        if alarm := own.life.alarm(own.identity.short, time.time()):
            warn(f"{alarm}: {error}")


def once(target: Target) -> Once:
    """Return a client for a single question or offer: it is there at once."""
    return Once(
        target.endpoints,
        cluster=target.cluster,
        timeout_s=target.timeout_s,
        identity=target.identity,
        tls=target.tls,
    )


def print_from[T](target: Target, use: Callable[[Journal], Awaitable[T]]) -> T:
    """Connect, and let ``use`` print what it reads, as it reads it, for as long as anybody reads that.

    Each call that it makes has the target's timeout; all of it may take as long as there is something to
    print.
    """
    return with_journal(target, lambda journal: while_read(lambda: use(journal)), forever=True)


def with_journal[T](target: Target, use: Callable[[Journal], Awaitable[T]], *, forever: bool = False) -> T:
    """Connect, run ``use`` with the client, and return what it returns.

    Each call that it makes has the target's timeout, and all of it a little more than that, unless
    it may go on ``forever``; time spent ``loading`` is not counted. What prints much is for ``print_from``.
    """
    journal: Journal | None = None

    async def expire(scope: trio.CancelScope) -> None:
        await wait_idle(target.timeout_s + GRACE_S, lambda: journal.counters.transfer_s if journal else 0)
        scope.cancel()  # an error from here could meet a call's own, and make a group

    async def main() -> T:
        nonlocal journal
        config = ClientConfig(timeout_s=target.timeout_s, waits_for_transfers=True)
        async with trio.open_nursery() as nursery:
            if not forever:
                nursery.start_soon(expire, nursery.cancel_scope)
            async with connect(
                target.endpoints,
                cluster=target.cluster,
                config=config,
                identity=target.identity,
                tls=target.tls,
            ) as journal:
                result = await use(journal)
            nursery.cancel_scope.cancel()
            return result
        raise unavailable(f"{', '.join(target.endpoints)}: timed out after {target.timeout_s:g} s")

    try:
        return trio.run(main)
    except BaseExceptionGroup as group:
        raise unwrap(group) from None


async def wait_idle(seconds: float, transfer_s: Callable[[], float] = float) -> None:
    """Sleep, not counting the time in which this process is busy, such as importing the API's code.

    A timeout is for the cluster, not for a slow machine. However long the loop is blocked, it costs one tick.
    Nor is it for a thin link: the sleep grows as ``transfer_s`` does.
    """
    while seconds > 0:
        before_s = transfer_s()
        await trio.sleep(min(seconds, TICK_S))
        if threading.get_ident() not in _loading_threads:
            seconds += transfer_s() - before_s - TICK_S


@contextlib.contextmanager
def loading() -> Iterator[None]:
    """Pause the command's deadline while it reads the cluster's state. Each page has its own timeout."""
    _loading_threads.append(threading.get_ident())
    try:
        yield
    finally:
        _loading_threads.remove(threading.get_ident())


@contextlib.asynccontextmanager
async def open_feed(journal: Journal, target: Target) -> AsyncIterator[ClusterFeed]:
    """Open the cluster's state. The target's timeout applies to each page, without its transfer."""
    async with journal.tail(None, PREFIXES, snapshot=True) as tail:
        feed = ClusterFeed(tail, lazy=True)
        left_s = target.timeout_s
        while not feed.loaded:
            before_s = journal.counters.transfer_s
            with loading(), trio.move_on_after(left_s) as scope:
                await feed.step()
            left_s = journal.counters.transfer_s - before_s if scope.cancelled_caught else target.timeout_s
            if not left_s:
                raise unavailable(f"the journal did not respond within {target.timeout_s:g} s")
        yield feed


def load_state(target: Target) -> ClusterState:
    """Return the cluster's current state."""

    async def load(journal: Journal) -> ClusterState:
        async with open_feed(journal, target) as feed:
            return feed.state

    return with_journal(target, load)


def until_interrupted(follows: bool = True) -> contextlib.AbstractContextManager[None]:
    """Make Ctrl-C the normal end of a command that ``follows`` something."""
    return contextlib.suppress(KeyboardInterrupt) if follows else contextlib.nullcontext()


def read_input(file: str, bytes_max: int = -1) -> tuple[bytes, str]:
    """Return the content of a file ("-": standard input), and its name for errors."""
    source = "standard input" if file == "-" else printable(file)
    if file == "-" and sys.stdin.isatty():
        click.echo("reading standard input; end with Ctrl-D", err=True)
    try:
        with click.open_file(file, "rb") as stream:
            return stream.read(bytes_max), source
    except OSError as error:
        raise misuse(f"cannot read {source}: {error.strerror}") from None


def read_text(file: str, bytes_max: int = -1) -> str:
    """Return the text of a file ("-": standard input), or raise a usage error if it is not UTF-8."""
    data, source = read_input(file, bytes_max)
    with validating(source):
        return decode_text(data)


def load_local(folder: Path) -> LocalCluster:
    return LocalCluster.load(folder)


def shown_path(path: Path) -> str:
    """Return a path as short as it can be said from here, if it is below here."""
    relative = os.path.relpath(path)
    return str(path) if relative.startswith(os.pardir) else relative
