"""Maps errors to exit codes and readable messages. Expected errors print no traceback."""

import contextlib
import json
from collections.abc import Iterable, Iterator
from typing import Any

import click

lazy from synod.api.aws.errors import NO_SHARE, REFUSALS, THROTTLED
lazy from synod.cli.habits import hint_for

DONE = 0
FAILED = 1
REJECTED = 2
UNAVAILABLE = 3
MISUSE = 64
INTERRUPTED = 130
BROKEN_PIPE = 141
"""As a shell reports SIGPIPE. For a task's command, whose output is passed on unbuffered."""


SEE_STATUS = "`synod status` shows which nodes are running and whether they have a leader."
FREE_SPACE = "Free space on the disks that `synod status` names. If the journal fills them, compact it."
_OUR_PACKAGES = ("journal", "cluster", "schedulers", "agent", "synod", "trio")


class CommandFailed(Exception):
    """A command's expected fault. ``hint`` says what to do next."""

    def __init__(self, message: str, *, code: int = FAILED, hint: str = "") -> None:
        super().__init__(message)
        self.code = code
        self.hint = hint


def misuse(message: str, hint: str = "") -> CommandFailed:
    """Return the fault of malformed input: its message names the place."""
    return CommandFailed(message, code=MISUSE, hint=hint)


@contextlib.contextmanager
def validating(place: str = "", hint: str = "", *, only: type[ValueError] = ValueError) -> Iterator[None]:
    """Raise a ``ValueError`` as ``misuse``. ``place`` names the input, unless the error does."""
    try:
        yield
    except only as error:
        raise misuse(f"{place}: {error}" if place else str(error), hint) from None


def rejected(message: str, hint: str = "") -> CommandFailed:
    """Return the error for a change that the cluster's state does not allow."""
    return CommandFailed(message, code=REJECTED, hint=hint)


def unavailable(message: str, hint: str = SEE_STATUS) -> CommandFailed:
    return CommandFailed(message, code=UNAVAILABLE, hint=hint)


def api_failure(code: str, message: str, status: int) -> CommandFailed:
    """Return an error of the API as a command's."""
    if code in REFUSALS:
        hint = (
            "This was for the cluster `default`. Name your team's with --cluster-name, or get a share of it."
        )
        return CommandFailed(message, hint=hint if message.endswith(f"{NO_SHARE} default") else "")
    is_temporary = status >= 500 or code == THROTTLED
    return CommandFailed(message, code=UNAVAILABLE if is_temporary else REJECTED)


class RemoteFailure(CommandFailed):
    """An error that was raised in the API's process. ``classes``: the names of its class and its bases."""

    def __init__(self, classes: list[str], message: str, hint: str) -> None:
        code = next((_CODES[name] for name in classes if name in _CODES), FAILED)
        if code != UNAVAILABLE:  # those hints are for operators
            hint = hint or _hint(classes)
        super().__init__(message, code=code, hint=hint)
        self.kind = classes[0]


def code_of(error: BaseException) -> int | None:
    """Return the exit code of an expected fault; None for a bug of ours."""
    match error:
        case CommandFailed():
            return error.code
        case click.UsageError():
            return MISUSE
        case click.ClickException():
            return FAILED
        case KeyboardInterrupt() | click.Abort():
            return INTERRUPTED
    for kind in type(error).__mro__:  # by name, because finding out must not import anything
        if kind.__module__.partition(".")[0] in _OUR_PACKAGES and kind.__name__ in _CODES:
            return _CODES[kind.__name__]
    return FAILED if isinstance(error, OSError) else None


_CODES = {
    "Misused": MISUSE,
    "Rejected": REJECTED,
    "IdentityNotFound": MISUSE,
    "InvalidRequest": MISUSE,
    "CredentialsUnusable": MISUSE,
    "IdentityInvalid": MISUSE,
    "OfferRejected": REJECTED,
    "ChangeRefused": REJECTED,
    "OfferUnknown": UNAVAILABLE,
    "Unavailable": UNAVAILABLE,
    "Overloaded": UNAVAILABLE,
    "SpaceFull": UNAVAILABLE,
    "LeasesPaused": UNAVAILABLE,
    "TooSlowError": UNAVAILABLE,
    "NoCluster": UNAVAILABLE,
    "NotReady": UNAVAILABLE,
    "LocalClusterError": FAILED,
    "MachineError": FAILED,
    "JournalError": FAILED,
    "ClusterError": FAILED,
}


def unwrap(error: BaseException) -> BaseException:
    """Return the one error inside groups of one: a nursery wraps what its tasks raise."""
    while isinstance(error, BaseExceptionGroup):
        interrupts = [each for each in error.exceptions if isinstance(each, KeyboardInterrupt)]
        if not interrupts and len(error.exceptions) != 1:
            return error
        error = interrupts[0] if interrupts else error.exceptions[0]
    return error


def report(error: BaseException, code: int, as_json: bool) -> None:
    """Say on standard error what failed and what to do next."""
    if isinstance(error, click.UsageError) and not as_json:
        error.show()
        if hint := hint_for(error):
            click.echo(f"  {hint}", err=True)
        return
    message = error.format_message() if isinstance(error, click.ClickException) else str(error)
    if isinstance(error, (KeyboardInterrupt, click.Abort)):
        message = "interrupted"
    hint = getattr(error, "hint", "") or _hint(kind.__name__ for kind in type(error).__mro__)
    if not hint and message.startswith(("agent/", "balancer/")) and " may not " in message:
        hint = "Run it on a server, or give an operator's --identity."  # elsewhere commands have these
    if "call it with an identity" in message:
        hint = "Give --identity DIR or SYNOD_IDENTITY: see docs/guides/deploy.md."
    if as_json:
        kind = error.kind if isinstance(error, RemoteFailure) else type(error).__name__
        kind = "CommandFailed" if kind in ("Failed", "Misused", "Rejected") else kind  # its public name
        fault: dict[str, Any] = {"kind": kind, "code": code, "message": message}
        if hint:
            fault["hint"] = hint
        click.echo(json.dumps({"error": fault}), err=True)
        return
    click.echo(f"synod: {message or type(error).__name__}", err=True)
    if hint:
        click.echo(f"  {hint}", err=True)


_HINTS = {
    "NoCluster": "Start one with `synod up`, or name a running one with --dir, or with --endpoints and"
    " --identity. The commands that docs/guides/access.md lists also take an access key (AWS_PROFILE).",
    "ChangeRefused": "Nothing was changed. `synod member list` shows the members and their status.",
    "NotCaughtUp": "Run the command again to resume.",
    "Unavailable": SEE_STATUS,
    "NotLeader": SEE_STATUS,
    "TooSlowError": SEE_STATUS,
    "Overloaded": "Try again a little later.",
    "SpaceFull": FREE_SPACE,
    "NotTrusted": "",
    "WrongCluster": "The endpoints belong to a different cluster than the one you named. --cluster is the"
    " journal's id; to choose an ECS cluster, use --cluster-name.",
    "RevisionInFuture": "`synod status` shows each node's current revision.",
    "TaskNotFound": "`synod ps --all` lists the tasks.",
    "TaskAmbiguous": "Give a longer prefix of its id; `synod ps --all` lists the tasks.",
    "InstanceNotFound": "`synod instance list` lists the instances.",
    "InstanceAmbiguous": "Give a longer prefix of its id; `synod instance list` lists the instances.",
    "IdentityNotFound": "`synod ca list` lists the identities.",
    "NothingRevoked": "Nothing was revoked. See `synod ca list`; --unlisted revokes an unknown one.",
    "JobNotFound": "`synod job list` lists the jobs.",
    "ServiceNotFound": "`synod service list` lists the services.",
    "ProjectNotFound": "`synod project list` lists the projects.",
    "LeaseNotFound": "Grant a new one with `synod lease grant TTL`.",
}


def _hint(classes: Iterable[str]) -> str:
    return next((_HINTS[name] for name in classes if name in _HINTS), "")
