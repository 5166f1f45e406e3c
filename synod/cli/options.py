"""The types of options, and the options that several commands have.

A type parses and converts, so a command gets values that it can pass on: endpoints as a tuple, hours as
seconds. The parser functions raise ``click.BadParameter``, to which click adds the option's name.
"""

import math
import os
import re
import time
from collections.abc import Callable, Iterable, Mapping
from functools import reduce
from pathlib import Path
from typing import Any
lazy import datetime

import click

from journal.errors import InvalidRequest
from journal.security.access import IDENTITY_VARIABLE, TLS_CHOICES, TLS_VARIABLE
from journal.util import endpoints
from journal.util.text import printable
from journal.util.transports import TRANSPORT_VARIABLE, TRANSPORTS
lazy from synod import units
lazy from synod.cli.lease_ids import parse_lease
lazy from synod.machine.plan import ROLES

Decorator = Callable[[Callable[..., Any]], Callable[..., Any]]

DIRECTORY = click.Path(path_type=Path, file_okay=False)
EXISTING_DIRECTORY = click.Path(path_type=Path, file_okay=False, exists=True)
FILE = click.Path(path_type=Path, dir_okay=False)
PORT = click.IntRange(1, 65_535)
NODE = click.IntRange(1, 2**32 - 1)
YEAR_S = 365 * 86_400
MAY_BE_EMPTY = {
    *("--args", "--entrypoint", "--before", "--drain-cmd", "--idle-cmd", "--health-cmd", "--dump", "--load"),
    *("--cgroup-parent", "--http-listen", "--direct-listen", "--directory", "--contact", "--pool"),
    *("--label", "--description", "--reason", "--start", "--end"),
}
"""The options for which an empty value means "none". For others, it is likely an unset shell variable."""


class Option(click.Option):
    """Click keeps only the last value of an option that is not ``multiple``. This one drops no value.

    It refuses two different values, but joins lists with commas if it ``is_list``. It also refuses an empty
    value, which would silently stand for the default.
    """

    def __init__(self, *names: Any, is_list: bool = False, **settings: Any) -> None:
        super().__init__(*names, **settings)
        self.is_list = is_list

    def add_to_parser(self, parser: Any, ctx: click.Context) -> None:
        """Have the parser collect all values."""
        action = "append_const" if self.is_flag else "append"
        for names, const in ((self.opts, True), (self.secondary_opts, False)):
            parser.add_option(self, names, self.name, action, self.nargs, const)

    def check(self, values: list[Any]) -> None:
        """Raise ``click.UsageError`` unless each of the parser's values can take effect."""
        if "" in values and MAY_BE_EMPTY.isdisjoint(self.opts):
            raise click.BadParameter("it cannot be empty", param=self)
        if len(set(values)) > 1 and not (self.multiple or self.is_list):
            raise _repeated("/".join(self.opts + self.secondary_opts))

    def merged(self, values: list[Any]) -> Any:
        """Return what counts of the parser's values."""
        if self.is_list and len(values) > 1:
            return ",".join(dict.fromkeys(part for text in values for part in endpoints.split(text)))
        return values if self.multiple else values[-1]

    def consume_value(self, ctx: click.Context, opts: Mapping[str, Any]) -> Any:
        if not (values := opts.get(self.name)):
            return super().consume_value(ctx, opts)
        if not ctx.resilient_parsing:  # as when a shell completes the line
            self.check(values)
        return super().consume_value(ctx, {self.name: self.merged(values)})


def _repeated(name: str) -> click.UsageError:
    """Return the error for two values of one name. It shows neither, since they may be secrets."""
    return click.UsageError(f"{printable(name)} is given more than once, with different values")


def option(*names: str, **settings: Any) -> Decorator:
    """Return an ``Option`` whose help shows its default, unless that is empty or 0."""
    return click.option(*names, cls=Option, **{"show_default": bool(settings.get("default")), **settings})


def options(*group: Decorator) -> Decorator:
    """Return several options as one decorator."""
    return lambda command: reduce(lambda inner, each: each(inner), reversed(group), command)


def examples(*lines: str) -> str:
    """Return the epilog of a command's help: the examples, line by line."""
    return "\b\nExamples:\n" + "\n".join(f"  {line}" for line in lines)


class Number(click.FloatRange):
    """A range of numbers. "nan" is in none: Python finds it neither below a minimum nor above a maximum."""

    expected = "a number"

    def with_unit(self, _text: str) -> float | None:
        return None

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        try:
            number: float | None = float(value)
        except ValueError:
            number = self.with_unit(value)
        if number is None:
            self.fail(f"expected {self.expected}, got {value[:60]!r}", param, ctx)
        if math.isnan(number):
            self.fail(f"{value!r} is not a number.", param, ctx)
        return float(super().convert(number, param, ctx))


class Duration(Number):
    """A bare number, the range and the result are in ``unit``."""

    expected = "a duration such as 30s, 10m or 1h30m"

    def __init__(
        self, min: float, max: float | None = None, unit: str = "seconds", *, min_open: bool = False
    ) -> None:
        super().__init__(min, max, min_open)
        self.name = unit

    def with_unit(self, text: str) -> float | None:
        if self.name in ("hours", "days") and (doubt := units.doubt_about(text)):
            self.fail(doubt)
        seconds = units.seconds(text)
        return seconds and seconds / units.SECONDS[self.name]


class LeaseId(click.ParamType[int]):
    name = "integer"

    def __init__(self, *, may_be_zero: bool = False) -> None:
        self._may_be_zero = may_be_zero

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        try:
            lease = parse_lease(value)
        except ValueError as error:
            self.fail(f"{error}, not {value!r}")
        if not lease and not self._may_be_zero:
            self.fail("no lease has the id 0")
        return lease


class Timeout(Duration):
    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        return min(super().convert(value, param, ctx), 1e9)  # 31 years: sockets overflow on "inf"


class InSeconds(Duration):
    """The result is in seconds, whatever the unit."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        return super().convert(value, param, ctx) * units.SECONDS[self.name]


class WholeDuration(Duration):
    """For a setting that holds no fraction. Rounding could turn it into 0, which often means "off"."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        number = super().convert(value, param, ctx)
        if not (math.isfinite(number) and math.isclose(number, round(number))):
            self.fail(f"expected a time in whole {self.name}, got {value[:60]!r}", param, ctx)
        return round(number)


class Size(click.IntRange):
    """A bare number, the range and the result are in ``unit``: MiB or bytes. Rounded to the nearest."""

    def __init__(self, min: int, unit: str = "MiB") -> None:
        super().__init__(min)
        self.name = unit

    def exact(self, text: str) -> float | None:
        try:
            return int(text)
        except ValueError:
            return units.amount(text, units.MIB if self.name == "MiB" else units.BYTES)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        if (exact := self.exact(str(value))) is None:
            self.fail(f"expected {self.name}, or a size such as 512M or 2G, got {value[:60]!r}", param, ctx)
        if 0 < exact <= 0.5:
            self.fail(f"expected {self.name}, and {value[:60]!r} rounds to 0", param, ctx)
        return int(super().convert(round(exact), param, ctx))


class InBytes(Size):
    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        return super().convert(value, param, ctx) << 20


class TaskMemory(Size):
    """A size that may also be a bare fraction, of MiB."""

    def exact(self, text: str) -> float | None:
        return units.amount(f"{text}m" if text[-1:].isdigit() else text, units.MIB) or None


TIME = WholeDuration(0, YEAR_S)


def parse_endpoints(text: str) -> tuple[str, ...]:
    """Return the ``host:port`` of each address in a list."""
    try:
        parsed = endpoints.parse_endpoints(text)
    except InvalidRequest as error:
        raise click.BadParameter(error.why) from None
    if not parsed:
        raise click.BadParameter("expected at least one endpoint")
    return parsed


def parse_address(text: str) -> str:
    """Return a single ``host:port``."""
    first, *others = parse_endpoints(text)
    if others:
        raise click.BadParameter(f"{text!r} is more than one address")
    return first


def parse_members(text: str) -> dict[int, str]:
    """Return the endpoint of each node in ``1=host:port,2=…``, in the order of their numbers."""
    members: dict[int, str] = {}
    for part in endpoints.split(text):
        number, equals, endpoint = part.partition("=")
        if not (equals and number.isascii() and number.isdigit() and 0 < int(number) < 2**32):
            raise click.BadParameter(f"{part!r} is not NODE=HOST:PORT (such as 1=10.0.0.1:7401)")
        if int(number) in members:
            raise click.BadParameter(f"node {number} is named twice")
        try:
            members[int(number)] = parse_address(endpoint)
        except click.BadParameter:
            raise click.BadParameter(f"{endpoint!r} of node {number} is not host:port") from None
    if len(set(members.values())) < len(members):
        raise click.BadParameter("two nodes have the same endpoint")
    return dict(sorted(members.items()))


def parse_since(text: str) -> int:
    """Return the time of ``10m`` (ago) or ``2026-01-31T12:00``, in milliseconds since the epoch."""
    try:
        seconds = datetime.datetime.fromisoformat(text).timestamp()
    except ValueError, OverflowError, OSError:
        # A bare number is refused: it may be meant as a year, or as a Unix time.
        ago = units.seconds(re.sub(r"\d", lambda digit: str(int(digit[0])), text))
        if ago is None or not any(map(str.isalpha, text)):
            raise click.BadParameter(
                f"expected a duration such as 10m, 2h or 1d, or a time such as 2026-01-31T12:00, got {text!r}"
            ) from None
        seconds = time.time() - ago
    return max(round(seconds * 1000), 0)


def key_bytes(text: str) -> bytes:
    """Return an argument's bytes, even if they are not UTF-8."""
    return text.encode("utf-8", "surrogateescape")


def parse_pairs(given: Iterable[str]) -> dict[str, str]:
    pairs: dict[str, str] = {}
    for text in given:
        name, equals, value = text.partition("=")
        if not (name and equals):
            raise click.BadParameter(f"{text!r} is not NAME=VALUE")
        if pairs.setdefault(name, value) != value:
            raise _repeated(name)
    return pairs


def _pairs(_context: click.Context, _option: click.Parameter, given: Iterable[str]) -> dict[str, str]:
    return parse_pairs(given)


def pairs_option(*names: str, help: str, metavar: str = "NAME=VALUE") -> Decorator:
    """Return a repeatable option; the command gets a dict."""
    return option(*names, multiple=True, callback=_pairs, metavar=metavar, help=f"{help}; repeatable.")


def resource_option(text: str) -> Decorator:
    return amounts_option("--resource", "resources", help=text)


def amounts_option(*names: str, help: str, **types: Duration | Size) -> Decorator:
    """Return a repeatable option; the command gets a dict of numbers. ``types``: of those with a unit."""
    hint = f"; only {', '.join(types)} take a unit" if types else ""

    def amounts(_context: click.Context, _option: click.Parameter, given: Iterable[str]) -> dict[str, Any]:
        pairs = parse_pairs(given)
        for name, value in pairs.items():
            if name not in types and not (value.isascii() and value.isdecimal()):
                raise click.BadParameter(f"{name}={value}: expected a number{hint}")
        return {name: types.get(name, click.INT)(value) for name, value in pairs.items()}

    return option(*names, multiple=True, callback=amounts, metavar="NAME=NUMBER", help=f"{help}; repeatable.")


def runtime_option(text: str, **settings: Any) -> Decorator:
    choices = click.Choice(["process", "docker", "process,docker", "docker,process"])
    return option("--runtime", type=choices, is_list=True, help=text, **settings)


def address_option(*names: str, help: str) -> Decorator:
    """Return an optional ``host:port``; the command gets "" without it."""
    return option(
        *names, type=lambda text: text and parse_address(text), default="", metavar="HOST:PORT", help=help
    )


def endpoints_option(note: str = "", *, required: bool = False) -> Decorator:
    return option(
        "--endpoints",
        type=parse_endpoints,  # not joined: two lists may be of two clusters
        required=required,
        envvar="SYNOD_ENDPOINTS",
        metavar="HOST:PORT,…",
        help=f"Addresses of the journal's nodes (env SYNOD_ENDPOINTS).  {note}".rstrip(),
    )


def _roles(text: str) -> tuple[str, ...]:
    given = [word.strip().lower() for word in text.split(",")] if text else []
    if unknown := [word for word in given if word not in ROLES]:
        raise click.BadParameter(f"{unknown[0]!r} is not one of {', '.join(ROLES)}")
    return tuple(role for role in ROLES if role in given)


def roles_option(text: str) -> Decorator:
    return option("--roles", type=_roles, is_list=True, default="", metavar="ROLE,…", help=text)


def since_option(note: str = "") -> Decorator:
    text = f"Start time: 10m, 2h, or 2026-01-31T12:00.  {note}".rstrip()
    return option("--since", "since_ms", type=parse_since, metavar="TIME", help=text)


def members_option(text: str, **settings: Any) -> Decorator:
    return option(
        "--members", type=parse_members, is_list=True, metavar="N=HOST:PORT,…", help=text, **settings
    )


def timeout_option(default_s: float, text: str = "How long to wait for a response.") -> Decorator:
    return option("--timeout", "timeout_s", type=Timeout(0, min_open=True), default=default_s, help=text)


def unknown_tasks_option(text: str) -> Decorator:
    return option("--unknown-tasks", type=click.Choice(["keep", "stop"]), default="keep", help=text)


def identity_option(text: str) -> Decorator:
    return option("--identity", type=DIRECTORY, envvar=IDENTITY_VARIABLE, metavar="DIR", help=text)


json_option = option("--json", "as_json", is_flag=True, help="Print JSON.")
wait_option = option("--wait", is_flag=True, help="Wait until the change is complete.")
cluster_id_option = option("--cluster", metavar="ID", help="Expected id of the journal's cluster.")
team_option = option(
    "--team", default="", metavar="TEAM", help="Team to charge, in a shared cluster.  [default: your own]"
)
sample_option = option(
    "--sample-every",
    "sample_every_s",
    type=WholeDuration(1, 5),
    # Each period of 5 s must hold the same number of samples.
    callback=lambda _context, _option, seconds: int(click.Choice(["1", "5"])(str(seconds))),
    default=5,
    help="Interval between the samples of the usage history: 1 or 5.",
)
cluster_name_option = option("--cluster-name", default="default", help="ECS cluster.")
dir_option = option(
    "--dir",
    "folder",
    type=DIRECTORY,
    envvar="SYNOD_DIR",
    default=".synod",
    help="Directory of a local cluster (env SYNOD_DIR).",
)
nodes_options = options(endpoints_option("[default: those of the cluster in --dir]"), dir_option)
tls_option = option(
    "--tls",
    type=click.Choice(TLS_CHOICES),
    envvar=TLS_VARIABLE,
    help="When to allow plaintext: always (off), with peers that have no TLS (allow), with such peers on "
    f"this machine (local), never (require). Env {TLS_VARIABLE}."
    "  [default: require with an identity, else off]",
)


def _set_transport(_context: click.Context, _option: click.Parameter, transport: str | None) -> None:
    if transport:  # in the environment, where every client in this process finds it
        os.environ[TRANSPORT_VARIABLE] = transport


def transport_option(text: str, **settings: Any) -> Decorator:
    choices = click.Choice(TRANSPORTS, case_sensitive=False)
    return option("--transport", type=choices, envvar=TRANSPORT_VARIABLE, help=text, **settings)


connection_options = options(
    tls_option,
    transport_option(
        f"gRPC implementation for the journal's traffic (env {TRANSPORT_VARIABLE}).  [default: builtin]",
        callback=_set_transport,
        expose_value=False,
    ),
)
identity_options = options(
    identity_option(f"Client certificate directory (env {IDENTITY_VARIABLE})."), connection_options
)
machine_options = options(
    roles_option("This machine's roles: server, worker, edge.  [default: all that it may have]"),
    option("--address", default="", metavar="IP", help="Where other machines reach it.  [default: detected]"),
    option("--foreground", is_flag=True, help="Run the programs in the foreground, even with systemd."),
)
docker_socket_option = option(
    "--docker-socket",
    type=click.Path(path_type=Path),
    default=Path("/var/run/docker.sock"),
    help="With Docker in --runtime: the engine's socket.",
)
program_options = options(
    address_option("--http-listen", help="Address for /metrics, /livez and /readyz.  [default: not served]"),
    option(
        "--log-level",
        type=click.Choice(["debug", "info", "warning", "error"]),
        default="info",
        help="Lowest level to log.",
    ),
    option(
        "--log-format",
        type=click.Choice(["kv", "json"]),
        default="kv",
        help="key=value pairs, or JSON lines.",
    ),
)
"""Of every long-running program. They are named like the fields of ``ProgramOptions``."""


def pool_option(more: str = "") -> Any:
    help = f"Run only in this pool of machines; repeatable, to divide the tasks by base and weight.{more}"
    return option("--pool", "pools", multiple=True, metavar="NAME[:WEIGHT[:BASE]]", help=help)
