"""Shell completion of names that only the cluster knows. A cluster that does not answer has none."""

from collections.abc import Callable, Iterable
from contextlib import redirect_stderr, suppress
from io import StringIO

import click
from click.shell_completion import CompletionItem

from synod.cli.api_client import chosen_target
from synod.cli.client import AnyTarget, Json, call

TIMEOUT_S = 1.0
TASK_CHARACTERS = 12


def services(context: click.Context, _parameter: click.Parameter, start: str) -> list[CompletionItem]:
    def ask(target: AnyTarget, params: Json) -> Iterable[tuple[str, str]]:
        rows = call(target, "synod", "ListServices", params)["services"]
        return [(row["service"], row["definition"]) for row in rows]

    return _items(context, start, ask)


def tasks(context: click.Context, _parameter: click.Parameter, start: str) -> list[CompletionItem]:
    def ask(target: AnyTarget, params: Json) -> Iterable[tuple[str, str]]:
        rows: list[Json] = []
        call(target, "synod", "ListTasks", params, on_part=lambda page: rows.extend(page["tasks"]))
        length = TASK_CHARACTERS if len(start) <= TASK_CHARACTERS else None
        return [(row["task"][:length], row["definition"]) for row in rows]

    return _items(context, start, ask)


def _items(
    context: click.Context, start: str, ask: Callable[[AnyTarget, Json], Iterable[tuple[str, str]]]
) -> list[CompletionItem]:
    with suppress(Exception), redirect_stderr(StringIO()):  # any text would land in the user's command line
        target = chosen_target({**context.params, "timeout_s": TIMEOUT_S})
        names = ask(target, {"cluster": context.params["cluster_name"]})
        return [CompletionItem(name, help=about) for name, about in names if name.startswith(start)]
    return []
