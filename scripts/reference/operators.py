"""Make ``docs/reference/options.md``: all options, metrics, limits and keys, as the code has them.

Commands are asked for their options. Metrics, and what limits mean, are read from the source: a
metric is whatever is made with a name that begins with ``synod_``. Tests compare the metrics with what
processes serve.
"""

import ast
import importlib
import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from itertools import compress, pairwise
from pathlib import Path
from typing import Any

import click

from cluster.kinds import Kind
from synod.cli.app import SECTIONS, app
from synod.cli.options import Duration, Size

ROOT = Path(__file__).resolve().parents[2]

INTRODUCTION = """# Options, metrics, limits and keys

`make reference` writes this page from the code.
"""

CONNECTION = (
    "--endpoints",
    "--dir",
    "--cluster",
    "--identity",
    "--tls",
    "--transport",
    "--timeout",
    "--json",
)
GROUPS = {
    "ECS": (*CONNECTION, "--profile", "--endpoint-url", "--cluster-name"),
    "API": (*CONNECTION, "--profile", "--endpoint-url"),
    "connection": CONNECTION,
    "program": ("--join-token", "--join-endpoints", "--http-listen", "--log-level", "--log-format"),
    "server": ("--region", "--account", "--auth", "--user-rate", "--audit-log"),
}
"""Names for the shared options that come together. A group stands before those that it includes."""
SHARED_MIN = 4
"""An option that so many commands have, in the same words, is described at the top."""
REFERRED_WORDS_MIN = 15
"""A command refers to an earlier one for the options that they share, if those take so many words."""

PROGRAMS = {
    "a node": ("journal/program/node_metrics.py",),
    "every other process": ("journal/program/monitoring.py",),
    "a scheduler or the API": ("cluster/reports/metrics.py", "cluster/controller/metrics.py"),
    "a scheduler": ("schedulers/metrics.py",),
    "the API": ("synod/server/metrics.py", "synod/api/events/dispatcher.py"),
    "a balancer": ("balancer/metrics.py",),
    "an agent": ("agent/serve/metrics.py",),
}
"""Who serves metrics, and where they are made."""

LIMITS = (
    (
        "What all nodes agree on",
        "These decide verdicts, so they are part of the journal's format.",
        "journal/limits.py",
        "",
    ),
    (
        "What a node takes in",
        "An error names the limit that it ran into. `journal/limits.py` also has a node's internal bounds.",
        "journal/limits.py",
        "Limits",
    ),
    ("Connections and streams of a node", "", "journal/rpc/server/edge.py", "EdgeLimits"),
    ("The AWS API", "", "synod/api/core/settings.py", "ApiSettings"),
)
"""A table's title, introduction, file and class; without a class: the constants of the file."""

TUNING = {
    *("entry_work_max", "turn_work_max", "arrivals_work_max", "turn_answers_max", "reply_bytes_max"),
    *("lease_ends_max", "lease_end_keys_max", "learn_bytes_max", "learned_bytes_max", "log_trim_step_slots"),
    *("snapshot_chunk_bytes_max", "snapshot_step_records", "scrub_records_per_step", "scrub_step_ms"),
    *("entry_offers_max", "entry_bytes_max", "late_bytes", "log_reach_bytes", "tail_recent_bytes_max"),
    *("lease_looks_max", "peer_queue_bytes_max", "write_queue_bytes_max", "space_cache_records_max"),
    *("scrub_interval_s", "scrub_pass_s_max", "progress_ms"),
}
"""The portions in which a node does its work. No user sets one or runs into one, so they are not listed."""
OPTION_DEFAULTS = {
    *("user_requests_per_s", "heartbeat_s", "requests_inflight_max", "sweep_interval_s"),
    *("token_keep_s", "stopped_keep_s", "deleted_keep_s", "log_slots_retained", "log_bytes_retained"),
    "disk_reserve_bytes",
}
"""Settings that are listed as the options that set them."""

DESCRIBED_KEYS = ("cluster/", "taskdef/", "pool/")
"""Prefixes of the keys that a scheduler decides from. The others are internal to a service."""

Row = tuple[str, str, str]
"""An option's names with its value, its default and its description."""


def reference() -> str:
    """Return the whole page."""
    parts = (_options(), _metrics(), _limits(), _keys())
    return "\n".join([INTRODUCTION, *(line for part in parts for line in part)]).rstrip() + "\n"


# -- keys ---------------------------------------------------------------------------------


def _keys() -> Iterator[str]:
    def key(kind: Kind) -> str:
        return f"`{kind.declared.pattern}`{'' if kind.declared.reset else ' †'}"

    def record(kind: Kind) -> str:
        return f"`{kind.record.__name__}`" if kind.record else ""

    def listed(kinds: list[Kind], *, with_records: bool) -> Iterator[str]:
        by_root: dict[str, list[str]] = defaultdict(list)
        for kind in kinds:
            text = f"{key(kind)} ({record(kind)})" if with_records else key(kind)
            by_root[kind.declared.pattern.partition("/")[0]].append(text)
        yield "".join(f"- {', '.join(keys)}\n" for keys in by_root.values())

    replicated = [kind for kind in Kind if kind.declared.replicated]
    described = [kind for kind in replicated if kind.declared.pattern.startswith(DESCRIBED_KEYS)]
    yield "## Keys\n"
    yield "[Security](security.md#keys) says who may write them. The API's `POST /_synod/reset` deletes all"
    yield "but those marked †. `cluster/kinds.py` describes each, also those that are only listed here.\n"
    yield "### Replicated in `ClusterState`\n"
    yield from _table(
        ("key", "record"), [(key(it), f"{record(it)}: {it.declared.holds}") for it in described]
    )
    yield from listed([kind for kind in replicated if kind not in described], with_records=True)
    yield "### Read on demand\n"
    yield from listed([kind for kind in Kind if kind not in replicated], with_records=False)


# -- options ------------------------------------------------------------------------------


def _options() -> Iterator[str]:
    sections = {
        title: {usage: command for name in names for usage, command in _commands(name)}
        for title, names in SECTIONS.items()
    }
    rows = {
        usage: list(_rows(command)) for section in sections.values() for usage, command in section.items()
    }
    often = Counter(row for options in rows.values() for row in options)
    shared = [row for row, count in often.items() if count >= SHARED_MIN]
    yield "## Options\n"
    yield (
        "A duration is `500ms`, `90s`, `10m`, `1h30m` or `2d`, and a size `64K`, `512M` or `1.5G` (powers of"
        " 1024), as in [job files](jobs.md). A bare number is in the unit that the option shows. A size is"
        " rounded to the nearest MiB (in jobs and quotas: up). An option that counts whole seconds or days"
        " refuses a fraction; one that counts hours or days refuses `6M`, which could mean months.\n"
    )
    yield (
        "An option that is followed by … can be repeated, and lists with commas (`--members`, `--roles`,"
        " `--runtime`) are joined. Two different values for any other option, or for one NAME in"
        " `NAME=VALUE`, are a usage error. So is an empty value, as from an unset variable, unless it clears"
        " a setting.\n"
    )
    yield "`synod COMMAND --help` has examples.\n"
    yield "### Shared options\n"
    yield from _table(("option", "default", "what"), shared)
    yield "They come in these groups:\n"
    for group, members in sorted(GROUPS.items(), key=lambda item: len(item[1])):
        yield f"- The *{group}* options are {_grouped(members, but=group)}."
    yield ""
    described: dict[Row, str] = {}
    for title, commands in sections.items():
        differences = {
            group: {usage: _difference(rows[usage], shared, group) for usage in commands}
            for group in ((), *GROUPS.values())
        }
        usual = min(differences, key=lambda group: len("".join(differences[group].values())))
        yield f"### {title}\n"
        yield f"These commands take {_grouped(usual) or 'no shared options'}, except as noted.\n"
        for usage, command in commands.items():
            yield f"#### `synod {usage}`\n"
            own = [row for row in rows[usage] if row not in shared]
            referred = _referred(own, described)
            sentences = [_line(command.get_short_help_str(300)), differences[usual][usage]]
            for earlier, same in referred.items():
                name = re.sub(r" [^a-z].*", "", earlier)
                anchor = re.sub(r"[^\w -]", "", earlier.lower()).replace(" ", "-")
                sentences.append(f"As in [`{name}`](#synod-{anchor}): {_grouped([*map(_name, same)])}.")
                own = [row for row in own if row not in same]
            yield f"{' '.join(filter(None, sentences))}\n"
            if len(own) == 1:
                [(option, default, text)] = own
                note = " (required)" if default == "required" else f" (default: {default})" if default else ""
                yield f"- {option}{note}: {text}\n"
            elif own:
                yield from _table(("option", "default", "what"), own)
            described = dict.fromkeys(own, usage) | described


def _name(row: Row) -> str:
    """Return the longest name of an option."""
    return re.split(r"[ ,`]", row[0].removeprefix("`"))[0]


def _referred(rows: list[Row], described: dict[Row, str]) -> dict[str, list[Row]]:
    """Return the rows that are left to the table of an earlier command, by that command."""
    without_defaults = {(option, "", text): usage for (option, _, text), usage in described.items()}
    if without_defaults.keys() >= set(rows):  # a command that changes what another has created
        described = without_defaults | described
    earlier: dict[str, list[Row]] = defaultdict(list)
    for row in rows:
        if row in described:
            earlier[described[row]].append(row)
    return {
        usage: same
        for usage, same in earlier.items()
        if sum(len(cell.split()) for row in same for cell in row) >= REFERRED_WORDS_MIN
    }


def _difference(rows: list[Row], shared: list[Row], usual: Sequence[str]) -> str:
    """Return how a command's shared options differ from the usual ones of its section."""
    taken = [_name(row) for row in rows if row in shared]
    more = [option for option in taken if option not in usual]
    fewer = [option for option in usual if option not in map(_name, rows)]
    also = "Also takes" if usual else "Takes"
    changes = [f"{verb} {_grouped(it)}." for verb, it in ((also, more), ("Does not take", fewer)) if it]
    return min(" ".join(changes), f"Shared options: {_grouped(taken) or 'none'}.", key=len)


def _grouped(options: Sequence[str], but: str = "") -> str:
    """Return the names of the ``GROUPS`` that ``options`` include whole, and then the other options."""
    groups = []
    for group, members in GROUPS.items():
        if group != but and set(members) <= set(options):
            groups.append(f"the {group} options")
            options = [option for option in options if option not in members]
    names = [*groups, *(f"`{option}`" for option in options)]
    return (" and " if len(names) == 2 else ", ").join(names)


def _commands(name: str, command: click.Command | None = None) -> Iterator[tuple[str, click.Command]]:
    command = command or app.commands[name]
    arguments = [_argument(each) for each in command.params if isinstance(each, click.Argument)]
    if not isinstance(command, click.Group) or command.invoke_without_command:
        yield " ".join([name, *arguments]), command
    if isinstance(command, click.Group):
        for part, below in command.commands.items():
            yield from _commands(f"{name} {part}", below)


def _argument(argument: click.Argument) -> str:
    if argument.metavar and argument.metavar.startswith("["):
        return argument.metavar
    name = argument.metavar or argument.human_readable_name + ("…" if argument.nargs == -1 else "")
    return name if argument.required else f"[{name}]"


def _rows(command: click.Command) -> Iterator[Row]:
    for option in command.params:
        if isinstance(option, click.Option) and not option.hidden:
            names = ", ".join([*sorted(option.opts, key=len, reverse=True), *option.secondary_opts])
            value = "" if option.is_flag else f" {_value(option)}"
            text, _, told = (option.help or "").partition("  [")
            default = told.removesuffix("]").removeprefix("default").lstrip(": ")
            if option.required:
                default = "required"
            elif option.show_default is True and option.secondary_opts:
                default = f"`{(option.opts if option.default else option.secondary_opts)[0]}`"
            elif option.show_default is True and option.default != "":
                default = _shown(option.default[0] if isinstance(option.default, list) else option.default)
            text = re.sub(r"[;.] [Rr]epeatable\.$", ".", _line(text))
            yield f"`{names}{value}`{'…' if option.multiple else ''}", default, text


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
    yield "`python_gc_…`. Labels are in braces. A name that ends in `_total` is a counter, and any other"
    yield "a gauge, unless it is marked as a histogram, which has `_bucket`, `_sum` and `_count`.\n"
    for program, paths in PROGRAMS.items():
        yield f"### Of {program}\n"
        yield from _table(("metric", "what"), [row for path in paths for row in _made(path)])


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


def _made(path: str) -> Iterator[tuple[str, str]]:
    """Yield the name with its labels, and the text, of each metric that a module makes, in their order."""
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
        braces = f"{{{','.join(names)}}}" if (names := _labels(labels, known)) else ""
        yield f"`{full}{braces}`{' (histogram)' if kind == 'histogram' else ''}", _line(text)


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
    module = importlib.import_module(path.removesuffix(".py").replace("/", "."))
    if name:
        [found] = [each for each in body if isinstance(each, ast.ClassDef) and each.name == name]
        body = found.body
    for each, after in pairwise([*body, ast.Pass()]):
        if not isinstance(each, ast.AnnAssign | ast.Assign) or each.value is None:
            continue
        target = ast.unparse(each.target if isinstance(each, ast.AnnAssign) else each.targets[0])
        said = after.value if isinstance(after, ast.Expr) else None
        text = str(said.value) if isinstance(said, ast.Constant) else ""
        value = getattr(getattr(module, name)() if name else module, target)
        is_listed = not target.startswith("_") and target not in TUNING | OPTION_DEFAULTS
        if is_listed and type(value) in (int, float):  # else it is a setting, and no limit
            yield f"`{target}`", _number(target, value), _line(text)


def _number(name: str, value: float) -> str:
    """Return a limit's value; one of bytes in the largest unit that it is whole in."""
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
    """Yield a table, without the columns that are empty."""
    used = [any(column) for column in zip(*rows, strict=True)]
    yield f"| {' | '.join(compress(head, used))} |"
    yield "|---" * sum(used) + "|"
    for row in rows:
        yield f"| {' | '.join(cell.replace('|', chr(92) + '|') for cell in compress(row, used))} |"
    yield ""
