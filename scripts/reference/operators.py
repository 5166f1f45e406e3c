"""Make ``docs/reference/options.md``: all options, metrics, limits and keys, as the code has them.

Commands are asked for their options. Metrics and limits are read from the source, without running it: a
metric is whatever is made with a name that begins with ``synod_``. Tests compare the metrics with what
processes serve.
"""

from __future__ import annotations

import ast
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import pairwise
from pathlib import Path
from typing import Any

import click

from cluster.kinds import Kind
from synod.cli.app import SECTIONS, app
from synod.cli.options import Duration, Size

ROOT = Path(__file__).resolve().parents[2]

INTRODUCTION = """# Options, metrics, limits and keys

`make reference` writes this page from the code. For help with an error or an alarm, see
[Troubleshooting](../guides/troubleshooting.md).
"""

GROUPS = {
    "connection": (
        "--endpoints",
        "--dir",
        "--cluster",
        "--identity",
        "--tls",
        "--transport",
        "--timeout",
        "--json",
    ),
}
SHARED_MIN = 4
"""An option that so many commands have, in the same words, is described once."""

PROGRAMS = (
    ("all", "journal/program/monitoring.py"),
    ("scheduler, api", "cluster/reports/metrics.py"),
    ("scheduler, api", "cluster/controller/metrics.py"),
    ("scheduler", "schedulers/metrics.py"),
    ("api", "api/metrics.py"),
    ("api", "api/events/dispatcher.py"),
    ("balancer", "balancer/metrics.py"),
    ("agent", "agent/serve/metrics.py"),
)
"""Where metrics of processes other than nodes are made, and who serves them."""

LIMITS = (
    (
        "What all nodes agree on",
        "These decide verdicts, so they are part of the journal's format.",
        "journal/limits.py",
        "",
    ),
    ("What a node takes in", "An error names the limit that it ran into.", "journal/limits.py", "Limits"),
    ("Connections and streams of a node", "", "journal/rpc/server/edge.py", "EdgeLimits"),
    ("The AWS API", "", "api/core/settings.py", "ApiSettings"),
)
"""A table's title, introduction, file and class; without a class: the constants of the file."""


def reference() -> str:
    """Return the whole page."""
    parts = (_options(), _metrics(), _limits(), _keys())
    return "\n".join([INTRODUCTION, *(line for part in parts for line in part)]).rstrip() + "\n"


# -- keys ---------------------------------------------------------------------------------


def _keys() -> Iterator[str]:
    def row(kind: Kind) -> tuple[str, ...]:
        declared = kind.declared
        record = f"`{kind.record.__name__}`: " if kind.record else ""
        writers = [role for role in ("api", "scheduler", "agent", "balancer") if getattr(declared, role)]
        reset = "deletes" if declared.reset else "keeps"
        return f"`{declared.pattern}`", record + declared.holds, ", ".join(writers), reset

    yield "## Keys\n"
    yield "Operators may write every key; [Security](security.md) says what the other roles may do."
    yield "The last column is about the API's `POST /_synod/reset`.\n"
    for title, replicated in (("Replicated in `ClusterState`", True), ("Read on demand", False)):
        yield f"### {title}\n"
        rows = [row(kind) for kind in Kind if kind.declared.replicated is replicated]
        yield from _table(("key", "record", "other writers", "reset"), rows)


# -- options ------------------------------------------------------------------------------


def _options() -> Iterator[str]:
    commands = [found for names in SECTIONS.values() for name in names for found in _commands(name)]
    rows = {name: list(_rows(command)) for name, command in commands}
    often = Counter(row for found in rows.values() for row in found)
    shared = [row for row, count in often.items() if count >= SHARED_MIN]
    yield "## Options\n"
    yield (
        "A duration is `500ms`, `90s`, `10m`, `1h30m` or `2d`, and a size `64K`, `512M` or `1.5G` (powers of"
        " 1024), as in [job files](jobs.md). A bare number is in the unit that the option shows. A size is"
        " rounded to the nearest MiB (in jobs and quotas: up). An option that counts whole seconds or days"
        " refuses a fraction; one that counts hours or days refuses `6M`, which could mean months.\n"
    )
    yield (
        "A repeatable option takes effect each time, and lists with commas (`--members`,"
        " `--roles`, `--runtime`) are joined. Of `--endpoints`, of any other option, and of one NAME in"
        " `NAME=VALUE`, only the last counts, with a warning. Quotas and `--provider` refuse the same NAME"
        " twice.\n"
    )
    yield "`synod COMMAND --help` has examples. Many commands share these:\n"
    yield from _table(("option", "default", "what"), shared)
    for group, members in GROUPS.items():
        yield f"The *{group}* options are {', '.join(f'`{option}`' for option in members)}.\n"
    for name, command in commands:
        yield f"### `synod {name}`\n"
        yield f"{_line(command.get_short_help_str(300))}\n"
        own = [row for row in rows[name] if row not in shared]
        if own:
            yield from _table(("option", "default", "what"), own)
        also = [row[0].partition(" ")[0].strip("`") for row in rows[name] if row in shared]
        if also:
            yield f"{'Also' if own else 'Options:'} {', '.join(_grouped(also))}.\n"


def _grouped(options: list[str]) -> list[str]:
    """Return the names of the ``GROUPS`` that ``options`` include whole, and then the other options."""
    groups = []
    for group, members in GROUPS.items():
        if set(members) <= set(options):
            groups.append(f"the {group} options")
            options = [option for option in options if option not in members]
    return [*groups, *(f"`{option}`" for option in options)]


def _commands(name: str, command: click.Command | None = None) -> Iterator[tuple[str, click.Command]]:
    command = command or app.commands[name]
    arguments = [
        f"[{each.human_readable_name}]" if not each.required else each.human_readable_name
        for each in command.params
        if isinstance(each, click.Argument)
    ]
    if not isinstance(command, click.Group) or command.invoke_without_command:
        yield " ".join([name, *arguments]), command
    if isinstance(command, click.Group):
        for part, below in command.commands.items():
            yield from _commands(f"{name} {part}", below)


def _rows(command: click.Command) -> Iterator[tuple[str, str, str]]:
    for option in command.params:
        if isinstance(option, click.Option) and not option.hidden:
            names = ", ".join(sorted(option.opts + option.secondary_opts, key=len, reverse=True))
            value = "" if option.is_flag else f" {_value(option)}"
            text, _, told = (option.help or "").partition("  [")
            default = told.removesuffix("]").removeprefix("default: ")
            if option.required:
                default = "required"
            elif option.show_default is True and option.default != "":
                default = _shown(option.default[0] if isinstance(option.default, list) else option.default)
            yield f"`{names}{value}`", default, _line(text)


def _shown(value: Any) -> str:
    return (
        f"{value:g}" if isinstance(value, float) else f"`{value}`" if isinstance(value, str) else str(value)
    )


def _value(option: click.Option) -> str:
    if isinstance(option.type, click.Choice):
        return "|".join(map(str, option.type.choices))
    if option.metavar:
        return option.metavar
    if isinstance(option.type, Duration | Size):
        return option.type.name.upper()
    return "PATH" if isinstance(option.type, click.Path) else "N" if _is_number(option.type) else "TEXT"


def _is_number(kind: object) -> bool:
    return isinstance(kind, click.IntRange | click.FloatRange) or kind in (click.INT, click.FLOAT)


# -- metrics ------------------------------------------------------------------------------


def _metrics() -> Iterator[str]:
    yield "## Metrics\n"
    yield "`--http-listen` serves them at `/metrics`, for Prometheus, with the usual `process_…` and"
    yield "`python_gc_…`. Histograms have `_bucket`, `_sum` and `_count`.\n"
    yield "### Of a node\n"
    yield from _table(("metric", "kind", "labels", "what"), list(_made("journal/program/node_metrics.py")))
    yield "### Of agents, schedulers and the API\n"
    rows = [(row[0], by, *row[1:]) for by, path in PROGRAMS for row in _made(path)]
    yield from _table(("metric", "served by", "kind", "labels", "what"), rows)


KINDS = {
    "gauge": ("gauge", None),
    "gauge_by": ("gauge", 2),
    "gauge_table": ("gauge", 2),
    "counter_table": ("counter", 2),
    "GaugeMetricFamily": ("gauge", None),
    "counter": ("counter", None),
    "counter_by": ("counter", 2),
    "histogram": ("histogram", None),
    "HistogramMetricFamily": ("histogram", None),
}
"""What makes a metric, its kind, and which argument has the labels, if they are not ``labels=``."""


def _made(path: str) -> Iterator[tuple[str, str, str, str]]:
    """Yield name, kind, labels and text of each metric that a module makes, in their order."""
    module = _parsed(path)
    known = {
        ast.unparse(each.targets[0]): each.value for each in ast.walk(module) if isinstance(each, ast.Assign)
    }
    calls = [each for each in ast.walk(module) if isinstance(each, ast.Call)]
    for call in sorted(calls, key=lambda each: each.lineno):
        name = call.args[0].value if call.args and isinstance(call.args[0], ast.Constant) else None
        if not (isinstance(name, str) and name.startswith("synod_")):
            continue
        kind, place = KINDS[ast.unparse(call.func)]
        labels = next((each.value for each in call.keywords if each.arg == "labels"), None)
        if place is not None:
            labels = call.args[place]
        full = f"{name}_total" if kind == "counter" else name
        text = ast.literal_eval(call.args[1]).rstrip(".")
        yield f"`{full}`", kind, ", ".join(f"`{label}`" for label in _labels(labels, known)), _line(text)


def _labels(node: ast.expr | None, known: dict[str, ast.expr]) -> Sequence[str]:
    """Return the labels that an expression stands for."""
    if node is None:
        return ()
    if isinstance(node, ast.Call):  # list(info)
        node = node.args[0]
    node = known.get(ast.unparse(node), node)
    if isinstance(node, ast.Dict):
        return [ast.literal_eval(key) for key in node.keys if key is not None]
    found = ast.literal_eval(node)
    return [found] if isinstance(found, str) else found


# -- limits -------------------------------------------------------------------------------


def _limits() -> Iterator[str]:
    yield "## Limits\n"
    for title, introduction, path, name in LIMITS:
        yield f"### {title}\n"
        if introduction:
            yield f"{introduction}\n"
        yield from _table(("name", "value", "what"), list(_constants(path, name)))


def _constants(path: str, name: str) -> Iterator[tuple[str, str, str]]:
    body: list[ast.stmt] = _parsed(path).body
    if name:
        [found] = [each for each in body if isinstance(each, ast.ClassDef) and each.name == name]
        body = found.body
    for each, after in pairwise([*body, ast.Pass()]):
        if not isinstance(each, ast.AnnAssign | ast.Assign) or each.value is None:
            continue
        target = ast.unparse(each.target if isinstance(each, ast.AnnAssign) else each.targets[0])
        said = after.value if isinstance(after, ast.Expr) else None
        text = str(said.value) if isinstance(said, ast.Constant) else ""
        expression = ast.unparse(each.value)
        if set(expression) <= set("0123456789_.*+- "):  # else it is a setting, and no limit
            yield f"`{target}`", _number(target, expression), _line(text)


def _number(name: str, expression: str) -> str:
    """Return what a limit's expression comes to, in the largest unit of bytes that it is whole in."""
    value: Any = eval(expression, {"__builtins__": {}})  # digits and signs of our own source
    if "byte" in name.lower():
        for unit, size in (("MiB", 1 << 20), ("KiB", 1 << 10)):
            if value >= size and value % size == 0:
                return f"{value // size:,} {unit}"
    return f"{value:,.10g}" if isinstance(value, float) else f"{value:,}"


# -- Markdown -----------------------------------------------------------------------------


def _parsed(path: str) -> ast.Module:
    return ast.parse((ROOT / path).read_text(encoding="utf-8"))


def _line(text: str) -> str:
    return " ".join(text.replace("``", "`").split())


def _table(head: Sequence[str], rows: Sequence[Sequence[str]]) -> Iterator[str]:
    yield f"| {' | '.join(head)} |"
    yield "|---" * len(head) + "|"
    for row in rows:
        yield f"| {' | '.join(cell.replace('|', chr(92) + '|') for cell in row)} |"
    yield ""
