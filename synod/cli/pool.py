"""``synod pool``: pools of machines that grow and shrink with the work."""

from typing import Any

import click

from synod.cli.api_client import workload_options
from synod.cli.client import AnyTarget, Json, call
from synod.cli.failures import misuse
from synod.cli.options import YEAR_S, Decorator, Duration, examples, option, options
from synod.cli.output import clock, emit, emit_json, emit_table, next_table, warn

AUTOMATIC = "auto"
SIZE_MAX = 10_000
COLUMNS = ("pool", "mode", "min", "max", "running", "requested", "draining", "needed", "waiting", "note")
DECISIONS_SHOWN = 10


def _switch(_context: click.Context, _parameter: click.Parameter, given: bool | None) -> str | None:
    return None if given is None else "ENABLED" if given else "DISABLED"


def _time(*names: str, help: str) -> Any:
    return option(*names, type=Duration(0, YEAR_S), help=help)


def _count(*names: str, least: int, most: int = SIZE_MAX, help: str) -> Any:
    return option(*names, type=click.IntRange(least, most), metavar="N", help=help)


def settings_options(*, is_new: bool) -> Decorator:
    """Return the options of a pool's settings. Only a new pool has defaults: an old one keeps its values."""

    def described(text: str, default: object) -> str:
        return f"{text}  [default: {default}]" if is_new else text

    return options(
        _count("--min", "minimum", least=0, help=described("Fewest machines.", 0)),
        _count("--max", "maximum", least=0, help=described("Most machines.", 10)),
        _count(
            "--target",
            "target_percent",
            least=1,
            most=100,
            help=described("Percent of machines in use; the rest is spare.", 100),
        ),
        _time("--idle", "idle_s", help=described("How long a machine is not needed before it goes.", "5m")),
        _time("--join-timeout", "join_timeout_s", help=described("How long an agent may be missing.", "10m")),
        _count("--min-step", "step_min", least=1, help=described("Fewest machines to add at once.", 1)),
        _count(
            "--max-step", "step_max", least=1, help=described("Most machines that warm up at once.", SIZE_MAX)
        ),
        _time(
            "--warmup", "warmup_s", help=described("How long a new machine counts against --max-step.", "5m")
        ),
        option(
            "--only-empty/--move-tasks",
            "termination_protection",
            default=None,
            callback=_switch,
            help=described("Give up only empty machines, or move tasks to empty one.", "move-tasks"),
        ),
    )


def _settings(given: Json) -> Json:
    settings = {name: value for name, value in given.items() if value is not None}
    if "warmup_s" in settings:
        settings["warmup_s"] = round(settings["warmup_s"])
    if settings.get("termination_protection") == "DISABLED":
        settings["draining"] = "ENABLED"
    return settings


@click.group(epilog=examples("synod pool create batch --max 20", "synod pool show batch"))
def pool() -> None:
    """Grow and shrink pools of machines with the work.

    A pool is ECS's capacity provider. Its machines are started and stopped by the program that is named in
    `synod scheduler --provider`; `synod up` has one built in. See docs/guides/pools.md.
    """


@pool.command(
    epilog=examples("synod pool create batch --max 20 --idle 10m", "synod pool create gpu --no-default")
)
@workload_options
@click.argument("name")
@settings_options(is_new=True)
@option(
    "--default/--no-default",
    default=None,
    help="Grow it for work that names no pool.  [default: if the cluster has no default]",
)
def create(target: AnyTarget, cluster_name: str, name: str, default: bool | None, **settings: Any) -> None:
    """Create a pool that follows demand, and add it to a cluster."""
    params = {"cluster": cluster_name, "name": name, "default": default, "settings": _settings(settings)}
    _report(target, call(target, "synod", "CreatePool", params))


@pool.command(
    epilog=examples(
        "synod pool scale batch 4              4 machines, whatever waits",
        "synod pool scale batch auto           follow demand again",
        "synod pool scale batch --max 50",
    )
)
@workload_options
@click.argument("name")
@click.argument("size", required=False, metavar="[SIZE|auto]")
@settings_options(is_new=False)
def scale(target: AnyTarget, cluster_name: str, name: str, size: str | None, **given: Any) -> None:
    """Set a pool's size by hand, or change how it scales.

    Options that you omit keep their values.
    A size overrides demand, --min and --max until you give `auto`. Machines are drained first, and stay if
    their tasks fit nowhere else or if they hold data.
    """
    settings, size = _settings(given), size and size.strip().lower()
    if size is None and not settings:
        raise misuse(f"expected a size, {AUTOMATIC}, or an option to change")
    is_number = bool(size and size.isascii() and size.isdecimal() and len(size) <= 5)
    if size not in (None, AUTOMATIC) and not is_number:
        raise misuse(f"SIZE: expected 0 to {SIZE_MAX} or {AUTOMATIC}, got {str(size)[:60]!r}")
    mode = {"size": int(size or 0)} if is_number else {"automatic": size == AUTOMATIC}
    params = {"cluster": cluster_name, "name": name, "settings": settings, **mode}
    _report(target, call(target, "synod", "ScalePool", params))


def _report(target: AnyTarget, row: Json) -> None:
    emit(target.as_json, row, _heading(row))
    for obstacle in row["obstacles"]:
        warn(f"warning: {obstacle}")


@pool.command("list", epilog=examples("synod pool list", "synod pool list --json | jq '.pools[].needed'"))
@workload_options
def list_pools(target: AnyTarget, cluster_name: str) -> None:
    """List a cluster's pools, with the machines they have and need."""
    result = call(target, "synod", "ListPools", {"cluster": cluster_name})
    emit_table(target.as_json, result, COLUMNS, map(_cells, result["pools"]), right=COLUMNS[2:-1])


def _cells(row: Json) -> tuple[object, ...]:
    notes = ["default"] * row["is_default"] + row["obstacles"][:1]
    mode = f"fixed at {row['size']}" if row["mode"] == "fixed" else row["mode"]
    bounds = ("-" if mode == "deleted" else row["settings"][it] for it in ("minimum", "maximum"))
    return row["name"], mode, *bounds, *(row[it] for it in COLUMNS[4:-1]), "; ".join(notes) or "-"


@pool.command(epilog=examples("synod pool show batch"))
@workload_options
@click.argument("name")
def show(target: AnyTarget, cluster_name: str, name: str) -> None:
    """Show a pool's decisions, and why each machine stays."""
    row = call(target, "synod", "DescribePool", {"cluster": cluster_name, "name": name})
    if target.as_json:
        emit_json(row)
        return
    counts = ", ".join(f"{row[it]} {it}" for it in ("running", "requested", "draining", "needed", "desired"))
    shape = ", ".join(f"{name}={value}" for name, value in (row["shape"] or {}).items())
    emit(
        False,
        row,
        _heading(row),
        f"machines: {counts}",
        shape and f"a new machine has {shape}",
        row["waiting"] and f"tasks that wait for a new machine: {row['waiting']}",
        *(f"warning: {it}" for it in row["obstacles"]),
        *(f"not counted: {it}" for it in row["not_counted"]),
    )
    if row["machines"]:
        rows = (
            (it["name"], it["state"], clock(it["since"]), it["instance"][:8] or "-", it["tasks"], it["why"])
            for it in row["machines"]
        )
        next_table(("machine", "state", "since", "instance", "tasks", "why"), rows, right=("tasks",))
    if decisions := row["decisions"][-DECISIONS_SHOWN:]:
        lines = ((clock(it["at"]), it["act"], _some(it["machines"]), it["message"]) for it in decisions)
        next_table(("time", "decision", "machines", "reason"), lines)


def _some(names: list[str]) -> str:
    return names[0] if len(names) == 1 else f"{len(names)} machines"


def _heading(row: Json) -> str:
    settings, name, target = row["settings"], row["name"], row["settings"]["target_percent"]
    bounds = f"{settings['minimum']} to {settings['maximum']} machines"
    how = {
        "automatic": f"follows demand: {bounds}, target {target}%, idle {settings['idle_s']:g} s",
        "fixed": f"has its size set to {row['size']}; `synod pool scale {name} {AUTOMATIC}` undoes that",
        "bounded": f"keeps {bounds}, and does not follow demand",
        "deleted": "was deleted",
    }[row["mode"]]
    default = " (the cluster's default)" if row["is_default"] else ""
    return f"pool {name}{default} {how}"


@pool.command(epilog=examples("synod pool release batch batch-0a1b2c3d4e --force"))
@workload_options
@click.argument("name")
@click.argument("machines", nargs=-1, required=True, metavar="MACHINE...")
@option("--force", is_flag=True, help="Destroy them even if they run tasks or may hold data.")
def release(target: AnyTarget, cluster_name: str, name: str, machines: tuple[str, ...], force: bool) -> None:
    """Destroy machines that a pool keeps.

    Their logs are moved first, unless forced, but not their tasks. The pool starts others if it needs them.
    """
    params = {"cluster": cluster_name, "name": name, "machines": list(machines), "force": force}
    result = call(target, "synod", "ReleaseFromPool", params)
    emit(target.as_json, result, *(f"machine {it} was released" for it in result["released"]))


@pool.command(epilog=examples("synod pool delete batch"))
@workload_options
@click.argument("name")
@option("--force", is_flag=True, help="Delete it even if a service or a job names it.")
def delete(target: AnyTarget, cluster_name: str, name: str, force: bool) -> None:
    """Take a pool out of a cluster, and delete it.

    No task is stopped: its machines go once they are empty. A pool that another cluster has stays there.
    """
    result = call(target, "synod", "DeletePool", {"cluster": cluster_name, "name": name, "force": force})
    left, others = result["machines_left"], ", ".join(result["other_clusters"])
    emit(
        target.as_json,
        result,
        f"pool {name} was taken out of cluster {cluster_name}; it stays in {others}"
        if others
        else f"pool {name} was deleted",
        left and f"machines that go once they are empty: {left} (`synod pool show {name}`)",
    )
