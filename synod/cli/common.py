"""What the commands share: where the cluster is, how long to wait, and in which form to answer."""

from __future__ import annotations

import contextlib
import functools
import math
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

import click

from synod.cli.failures import UNAVAILABLE, CommandFailed, unwrap

if TYPE_CHECKING:
    from cluster.feed import ClusterFeed
    from journal.client import Journal
    from journal.once import Once
    from synod.local import LocalCluster

T = TypeVar("T")

DEFAULT_DIR = ".synod"
DEFAULT_TIMEOUT_S = 10.0
PATIENCE_S = 5.0
"""How much longer than one call's timeout a whole command may take."""


class Number(click.FloatRange):
    """A range of numbers. "nan" is in none: Python finds it neither below a minimum nor above a maximum."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        number = float(super().convert(value, param, ctx))
        if math.isnan(number):
            self.fail(f"{value!r} is not a number.", param, ctx)
        return number


def timeout_option(
    default_s: float, text: str = "How long to wait for a response."
) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Return the option that says how long a command waits."""
    return click.option(
        "--timeout",
        "timeout_s",
        type=Number(min=0, min_open=True),
        default=default_s,
        show_default=True,
        metavar="SECONDS",
        help=text,
    )


json_option = click.option("--json", "as_json", is_flag=True, help="Print JSON.")
wait_option = click.option("--wait", is_flag=True, help="Wait until the change is complete.")
dir_option = click.option(
    "--dir",
    "folder",
    type=click.Path(path_type=Path, file_okay=False),
    envvar="SYNOD_DIR",
    default=DEFAULT_DIR,
    show_default=True,
    help="Directory of a local cluster (env SYNOD_DIR).",
)


def identity_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Give a command the options that say as whom it speaks to nodes: ``identity`` and ``tls``."""
    from journal.security.access import IDENTITY_VARIABLE, TLS_CHOICES, TLS_VARIABLE

    as_whom = click.option(
        "--identity",
        type=click.Path(path_type=Path, file_okay=False),
        envvar=IDENTITY_VARIABLE,
        metavar="DIR",
        help=f"Client certificate directory (env {IDENTITY_VARIABLE}).",
    )
    how = click.option(
        "--tls",
        type=click.Choice(TLS_CHOICES),
        envvar=TLS_VARIABLE,
        help="When to allow plaintext: always (off), to nodes without TLS (allow), to such nodes on this "
        f"machine (local), never (require). Env {TLS_VARIABLE}.  [default: require]",
    )
    return as_whom(how(command))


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


def parse_endpoints(text: str, option: str = "--endpoints") -> tuple[str, ...]:
    """Return the ``host:port`` of each address in a list. Raises BadParameter naming the wrong one."""
    from journal import endpoints as addresses
    from journal.errors import InvalidRequest

    try:
        endpoints = addresses.parse_endpoints(text)
    except InvalidRequest as error:
        raise click.BadParameter(error.why, param_hint=f"'{option}'") from None
    if not endpoints:
        raise click.BadParameter("expected at least one endpoint", param_hint=f"'{option}'")
    return endpoints


def parse_address(text: str, option: str) -> str:
    """Return the one ``host:port`` that ``text`` is. Raises BadParameter."""
    found = parse_endpoints(text, option)
    if len(found) > 1:
        raise click.BadParameter(f"{text!r} is more than one address", param_hint=f"'{option}'")
    return found[0]


def find_target(
    endpoints: str | None,
    folder: Path,
    cluster: str | None,
    timeout_s: float,
    as_json: bool,
    identity: Path | None = None,
    tls: str | None = None,
) -> Target:
    """Return the target: the named endpoints, else those of the cluster in ``folder``."""
    if endpoints is not None:
        return Target(parse_endpoints(endpoints), cluster, timeout_s, as_json, None, identity, tls)
    from synod.local.running import find_running, identity_folder

    there = folder.absolute()
    found = find_running(there)
    if found is None:
        raise _not_running(folder)
    if found.tls != "off":
        identity, tls = identity or identity_folder(there), tls or found.tls
    return Target(found.endpoints, cluster or found.cluster, timeout_s, as_json, there, identity, tls)


def _not_running(folder: Path) -> Exception:
    """Return why no node of the cluster in ``folder`` can be spoken to."""
    from synod.local import LocalCluster
    from synod.local.state import LocalClusterError

    try:
        local = LocalCluster.load(folder)
    except LocalClusterError as error:
        return error
    return CommandFailed(
        f"no node of the cluster in {local.folder} is running",
        code=UNAVAILABLE,
        hint=f"Start it again with `synod up --dir {folder}`.",
    )


def target_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Give a command the options that say where the cluster is; it gets a ``Target`` first."""

    @click.option(
        "--endpoints",
        envvar="SYNOD_ENDPOINTS",
        metavar="HOST:PORT,…",
        help="Addresses of the nodes (env SYNOD_ENDPOINTS).  [default: those of the cluster in --dir]",
    )
    @dir_option
    @click.option(
        "--cluster",
        metavar="ID",
        help="Expected id of the journal's cluster.",
    )
    @identity_options
    @timeout_option(DEFAULT_TIMEOUT_S)
    @json_option
    @functools.wraps(command)
    def with_target(
        *args: Any,
        endpoints: str | None,
        folder: Path,
        cluster: str | None,
        timeout_s: float,
        as_json: bool,
        identity: Path | None,
        tls: str | None,
        **options: Any,
    ) -> Any:
        target = find_target(endpoints, folder, cluster, timeout_s, as_json, identity, tls)
        _keep_identity(target)
        return command(target, *args, **options)

    return with_target


def _keep_identity(target: Target) -> None:
    """Have a new certificate listed, and renew one past half its life: a person has no process that would."""

    if target.identity is None or target.tls == "off":
        return
    from journal.errors import JournalError
    from journal.security.credentials import UNLISTED, Credentials, CredentialsUnusable
    from journal.security.life import RENEWED_AT

    try:
        own = Credentials(target.identity)
    except CredentialsUnusable:  # the command says so, or is about to join
        return
    if (own.folder / UNLISTED).exists():
        from journal.rpc.client.identity import introduce

        with contextlib.suppress(JournalError, OSError):  # the next command tries again
            introduce(own, target.endpoints)
    if not RENEWED_AT[0] < own.life.passed(time.time()) < 1:
        return
    from journal.rpc.client.identity import refresh
    from synod.admin.profiles import update_bundle

    try:
        refresh(own, target.endpoints, is_due=True)
        update_bundle(own)
    except (JournalError, OSError) as error:
        if alarm := own.life.alarm(own.identity.short, time.time()):
            click.echo(f"synod: {alarm}: {error}", err=True)


def once(target: Target) -> Once:
    """Return a client for a single question or offer: it is there at once."""
    from journal.once import Once

    return Once(
        target.endpoints,
        cluster=target.cluster,
        timeout_s=target.timeout_s,
        identity=target.identity,
        tls=target.tls,
    )


def print_from(target: Target, use: Callable[[Journal], Awaitable[T]]) -> T:
    """Connect, and let ``use`` print what it reads, as it reads it, for as long as anybody reads that.

    Each call that it makes has the target's timeout; all of it may take as long as there is something to
    print.
    """
    from synod.cli.reader import while_read

    return with_journal(target, lambda journal: while_read(lambda: use(journal)), forever=True)


def with_journal(target: Target, use: Callable[[Journal], Awaitable[T]], *, forever: bool = False) -> T:
    """Connect, run ``use`` with the client, and return what it returns.

    Each call that it makes has the target's timeout, and all of it a little more than that, unless
    it may go on ``forever``. What prints much is for ``print_from``.
    """
    import trio

    from journal.client import ClientConfig, connect

    config = ClientConfig(timeout_s=target.timeout_s)

    async def main() -> T:
        with trio.CancelScope() as scope:
            if not forever:
                scope.deadline = trio.current_time() + target.timeout_s + PATIENCE_S
            async with connect(
                target.endpoints,
                cluster=target.cluster,
                config=config,
                identity=target.identity,
                tls=target.tls,
            ) as journal:
                return await use(journal)
        raise CommandFailed(
            f"not done within {target.timeout_s:g} s by {', '.join(target.endpoints)}",
            code=UNAVAILABLE,
            hint="`synod status` shows which nodes run and whether they have a leader.",
        )

    try:
        return trio.run(main)
    except BaseExceptionGroup as group:
        raise unwrap(group) from None


@contextlib.asynccontextmanager
async def open_feed(journal: Journal, target: Target) -> AsyncIterator[ClusterFeed]:
    """Open the cluster's state within the target's timeout."""
    import trio

    from cluster.feed import follow

    async with contextlib.AsyncExitStack() as stack:
        with trio.move_on_after(target.timeout_s) as scope:
            feed = await stack.enter_async_context(follow(journal))
        if scope.cancelled_caught:
            raise CommandFailed(
                f"the journal did not respond within {target.timeout_s:g} s",
                code=UNAVAILABLE,
                hint="`synod status` shows which nodes run and whether they have a leader.",
            )
        yield feed


@contextlib.contextmanager
def until_interrupted() -> Iterator[None]:
    """Let Ctrl-C be the ordinary end of what goes on for ever."""
    try:
        yield
    except KeyboardInterrupt:
        pass


def load_local(folder: Path) -> LocalCluster:
    from synod.local import LocalCluster

    return LocalCluster.load(folder)


def shown_path(path: Path) -> str:
    """Return a path as short as it can be said from here, if it is below here."""
    relative = os.path.relpath(path)
    return str(path) if relative.startswith(os.pardir) else relative


def examples(*lines: str) -> str:
    """Return the epilog of a command's help: the examples, line by line."""
    return "\b\nExamples:\n" + "\n".join(f"  {line}" for line in lines)
