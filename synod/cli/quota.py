"""``synod quota``: teams' shares of a cluster, and applications' quotas in the journal."""

from collections.abc import Iterable, Mapping
from typing import Any

import click

from synod.cli.api_client import workload_options
from synod.cli.client import AnyTarget, Json, call
from synod.cli.failures import misuse
from synod.cli.options import Decorator, InBytes, examples, option
from synod.cli.output import emit, emit_table
lazy from journal.security.quotas import AMOUNT_MAX
lazy from synod.cli import application_quotas
lazy from synod.files.shape import Unfit
lazy from synod.jobs.values import cpu, mib

NONE, NO_LIMIT = "none", -1
APPLICATION = "app/"
DIGITS_MAX = 10
COLUMNS = ("team", "weight", "guaranteed", "maximum", "max priority", "used", "share", "waiting")
NUMBERS = ("weight", "max priority", "share", "waiting")


@click.group(
    epilog=examples(
        "synod quota set data --weight 2 --max cpu=8192",
        "synod quota list",
        "synod quota set app/shop --bytes 8G",
        "synod quota list --apps",
    )
)
def quota() -> None:
    """Give teams and applications quotas, and show their use.

    The members of a team with a share (`synod user create --team`) run jobs, tasks and services in that
    cluster, and see only their own. An identity app/NAME has a quota of bytes, leases and tails in the
    journal.
    """


class _Limit(click.IntRange):
    """An amount, or ``NO_LIMIT`` for ``none``."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        if str(value).lower() == NONE:
            return NO_LIMIT
        if (amount := int(super().convert(value, param, ctx))) > AMOUNT_MAX:
            self.fail(f"{value[:60]} is too large: `none` stands for no limit", param, ctx)
        return amount


class _SizeLimit(_Limit, InBytes):
    """The same for a size."""


def _amounts(_context: click.Context, _option: click.Parameter, given: Iterable[str]) -> Json:
    amounts: Json = {}
    for item in (item.strip() for text in given for item in text.split(",")):
        name, _, value = map(str.strip, ("*=none" if item.lower() == NONE else item).partition("="))
        if name.lower() in ("cpu", "memory") and value[:1].isdecimal() and value[-1].isalpha():
            value = _with_unit(name.lower(), value)
        is_number = value.isascii() and value.isdecimal() and len(value) <= DIGITS_MAX
        if not name or not (is_number or value.lower() == NONE):
            raise click.BadParameter(
                f"expected NAME=NUMBER or NAME=none, got {item[:60]!r}; cpu is in units of 1/1024 core,"
                " and memory in MiB"
            )
        if name.lower() in map(str.lower, amounts):
            raise click.BadParameter(f"{item[:60]}: {name[:60]} is given twice")
        amounts[name] = int(value) if is_number else None
    return amounts


def _with_unit(name: str, value: str) -> str:
    """Return the number of ``2G`` or ``2 vCPU``, as in a job file."""
    try:
        return str((cpu if name == "cpu" else mib)(value, name))
    except Unfit as unfit:
        raise click.BadParameter(str(unfit)) from None


def _amounts_option(*names: str, help: str) -> Decorator:
    return option(*names, multiple=True, callback=_amounts, metavar="NAME=NUMBER,…", help=help)


@quota.command(
    "set",
    epilog=examples(
        "synod quota set data --weight 2 --guaranteed cpu=4096,memory=8192",
        "synod quota set data --max cpu=8192,tasks=100,GPU=2",
        "synod quota set data --max tasks=none       no limit on tasks; the others stay",
        "synod quota set data --guaranteed none      no guarantee at all",
        "synod quota set app/shop --bytes 8G --leases none",
    ),
)
@workload_options
@click.argument("team", metavar="TEAM|app/NAME")
@option("--weight", type=float, help="Its part of contended capacity, relative to others.  [default: 1]")
@_amounts_option("--guaranteed", help="What it gets first: cpu, memory (MiB), tasks, or a resource like GPU.")
@_amounts_option("--max", "maximum", help="What it never exceeds, in the same terms.")
@option(
    "--max-priority",
    "priority_max",
    type=click.IntRange(0, 9_999),
    help="Highest priority that counts against other teams.  [default: 0]",
)
@option(
    "--files",
    type=InBytes(0),
    help="Disk space for its jobs' files and outputs on each machine.  [default: 10G of files]",
)
@option(
    "--bytes",
    type=_SizeLimit(0),
    metavar="SIZE",
    help="An app's keys and values, in MiB or with a unit.  [default: 2G]",
)
@option("--leases", type=_Limit(0), metavar="N", help="An app's leases.  [default: 10000]")
@option(
    "--tails",
    type=_Limit(0),
    metavar="N",
    help="An app's tails and watches at each node.  [default: 2500]",
)
def set_quota(target: AnyTarget, cluster_name: str, files: int | None, **params: Any) -> None:
    """Give a team a share, or change it or an application's quota.

    What is not given stays as it is, and `none` removes a limit. Lowering one stops no task, and deletes
    nothing.
    """
    given = {resource: params.pop(resource) for resource in ("bytes", "leases", "tails")}
    amounts = {
        name: None if limit == NO_LIMIT else limit for name, limit in given.items() if limit is not None
    }
    if params["team"].startswith(APPLICATION):
        who = params.pop("team")
        if files is not None or any(value not in (None, {}) for value in params.values()):
            raise misuse(f"{who} is an application: it takes only --bytes, --leases and --tails")
        application_quotas.set_quota(target, who, amounts)
        return
    if amounts:
        raise misuse(f"--{next(iter(amounts))} is for an application, such as {APPLICATION}{params['team']}")
    params |= {} if files is None else {"files": files}
    row = call(target, "synod", "PutQuota", {"cluster": cluster_name, **params})
    emit_table(target.as_json, row, COLUMNS, [_cells(row)], right=NUMBERS)


@quota.command(
    "list",
    epilog=examples(
        "synod quota list", "synod quota list --json | jq '.teams[].used'", "synod quota list --apps"
    ),
)
@workload_options
@option("--apps", is_flag=True, help="List what applications use of the journal instead.")
def list_quotas(target: AnyTarget, apps: bool, cluster_name: str) -> None:
    """List teams' shares, use and waiting tasks.

    The column share is its dominant share: the largest part that it has of any of the cluster's resources.
    An application's tails are those at the node where it has most.
    """
    if apps:
        application_quotas.list_usage(target)
        return
    result = call(target, "synod", "ListQuotas", {"cluster": cluster_name})
    emit_table(target.as_json, result, COLUMNS, map(_cells, result["teams"]), right=NUMBERS)


@quota.command(epilog=examples("synod quota usage", "synod quota usage --month 2026-11"))
@workload_options
@option("--month", default="", metavar="YYYY-MM", help="By UTC.  [default: this one]")
def usage(target: AnyTarget, month: str, cluster_name: str) -> None:
    """Show what each team's jobs took in a month.

    CPU hours are measured. Core, GiB and GPU hours are of what was reserved. An attempt counts once it has
    ended. Services and single tasks do not count.
    """
    result = call(target, "synod", "ListUsage", {"cluster": cluster_name, "month": month})
    hours = ("cpu", "core", "GiB", "GPU")
    columns = ("team", "attempts", *(f"{name} hours" for name in hours))
    rows = (
        (row["team"] or "(operator)", row["attempts"], *(f"{row[f'{it.lower()}_hours']:.2f}" for it in hours))
        for row in result["teams"]
    )
    emit_table(target.as_json, result, columns, rows, right=columns[1:])


@quota.command(epilog=examples("synod quota rm data", "synod quota rm app/shop"))
@workload_options
@click.argument("team", metavar="TEAM|app/NAME")
@option("--force", is_flag=True, help="Remove it even if the team has work in the cluster.")
def rm(target: AnyTarget, team: str, force: bool, cluster_name: str) -> None:
    """Take a team's share away, or reset an application's quota."""
    if team.startswith(APPLICATION):
        application_quotas.remove_quota(target, team)
        return
    result = call(target, "synod", "DeleteQuota", {"cluster": cluster_name, "team": team, "force": force})
    emit(target.as_json, result, f"team {team} no longer has a share of cluster {cluster_name}")


def _cells(row: Json) -> tuple[object, ...]:
    has_share = row["weight"] is not None
    return (
        row["team"] or "(operator)",
        f"{row['weight']:g}" if has_share else "-",
        _shown(row["guaranteed"]),
        _shown(row["maximum"] | ({"files": f"{row['files_max'] >> 20}M"} if "files_max" in row else {})),
        row["priority_max"] if has_share else "-",
        _shown(row["used"]) + (f" (offered: {_shown(row['offered'])})" if "offered" in row else ""),
        f"{row['dominant_share']:.0%}",
        row["waiting"],
    )


def _shown(amounts: Mapping[str, int]) -> str:
    return ",".join(f"{name}={value}" for name, value in amounts.items()) or "-"
