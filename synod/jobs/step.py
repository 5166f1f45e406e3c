"""One entry under ``tasks:``: when, where and how often it runs. Every function raises ``Unfit``. PURE."""

import difflib
from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Any

from cluster.batch.submission import SubmittedStep
from cluster.fit.strategies import read_items
from cluster.keys import PRIORITY_MAX
from cluster.query import QueryInvalid, compiled
from cluster.records import QueuedRun, Sandbox, TaskOverride
from cluster.records.bundles import FilesUse
from cluster.records.jobs import ATTEMPTS_MAX, Dependency, Outcome, RetryRule, Step, When
from cluster.syntax import numbers
from cluster.syntax.index_sets import COUNT_MAX
from synod.files.shape import Unfit, flag, said, text
from synod.jobs import definition, values
from synod.jobs.launch import Script
from synod.jobs.values import Fields, between, several, string
lazy from schedulers.placement import StrategyInvalid, strategy_of

KEYS = (
    *definition.KEYS,
    *("count", "parallel", "sequential", "gang", "after", "after_each", "when", "priority", "preemptible"),
    *("attempts", "retry_on", "no_retry_on", "retry_delay", "timeout", "grace"),
    *("values", "stop_after_failures", "max_memory", "max_wait", "files", "checkpoint_every"),
    *("constraints", "strategy", "pool", "tags", "disk"),
)
ELSEWHERE = {
    written: key
    for key, others in {
        "command": "cmd run script args",
        "environment": "env",
        "memory": "mem",
        "disk": "storage ephemeralstorage",
        "count": "replicas completions ntasks",
        "values": "array items foreach withitems matrix",
        "stop_after_failures": "failfast maxfailures",
        "after": "dependson depends dependencies needs requires",
        "attempts": "retries retry maxretries",
        "timeout": "time",
        "files": "file include includes upload transfer",
        "working_directory": "cwd workdir chdir",
        "pool": "pools partition capacityprovider",
        "tasks": "steps jobs",
        "name": "jobname",
    }.items()
    for written in others.split()
}
"""What other tools call the keys."""
EXIT_CODES_MAX = 32


def read_step(
    name: str,
    task: Fields,
    names: Collection[str],
    directory: str,
    script: Script | None,
    *,
    files: bool | None = None,
) -> SubmittedStep:
    """``names``: of all tasks of the job. ``files``: whether the job asks for its files, if it says."""
    files = task.get("files", _wants_files, files)
    use = FilesUse.DEFAULT if files is None and definition.starts_beside_file(task) else None
    count, array = array_of(task)
    priority = task.get("priority", read_priority, 0)
    overrides = TaskOverride(**task.read(disk=values.mib)) if "disk" in task else None
    step = Step(
        name=name,
        run=QueuedRun(task_definition="", count=count, priority=priority, overrides=overrides),
        after=_dependencies(task, names),
        retry_rules=_retry_rules(task),
        retry_delay_s=task.get("retry_delay", values.duration, 1.0),
        timeout_s=task.get("timeout", values.timeout, None),
        grace_s=task.get("grace", values.duration, None),
        max_wait_s=task.get("max_wait", values.timeout, None),
        directories=True,
        files=FilesUse.ASKED if files else use,
        script=definition.script_name(task, script),
        checkpoint_every_s=task.get("checkpoint_every", _interval, None),
        **array,
        **task.read(stop_after_failures=read_failures, max_memory=values.mib),
        **task.read(when=values.one_of(When), attempts=between(1, ATTEMPTS_MAX), gang=flag, sequential=flag),
        **task.read(parallel=between(0, COUNT_MAX), preemptible=flag),
    )
    if problem := step.problem():
        raise Unfit(f"{task.place('gang')}: {problem}")
    if step.when is not When.SUCCESS and not step.after:
        raise Unfit(f"{task.place('when')}: it needs after, to say which tasks it is about")
    if step.attempts == 1:
        task.refuse(
            ("retry_on", "no_retry_on", "retry_delay", "max_memory"),
            "it has no effect unless attempts is above 1",
        )
    tags = [{"key": key, "value": value} for key, value in task.get("tags", definition.variables, {}).items()]
    run: dict[str, Any] = {
        "placementConstraints": task.get("constraints", _constraints, []),
        "placementStrategy": task.get("strategy", _strategy, []),
        "capacityProviderStrategy": task.get("pool", _pools, []),
        "tags": tags,
    }
    run = {key: value for key, value in run.items() if value}
    if "task_definition" in task:
        if script is not None:
            raise Unfit(f"{task.place('task_definition')}: a script cannot run in an existing definition")
        return SubmittedStep(step=step, run=run | definition.of_existing(task))
    sandbox = definition.sandbox_of(task)
    if sandbox is not None and step.timeout_s is None:
        step = replace(step, timeout_s=float(Sandbox().timeout))
    params = definition.of_new(
        task, directory, script, is_sandboxed=sandbox is not None, has_files=bool(step.files)
    )
    return SubmittedStep(step=step, run=run, definition=params, sandbox=sandbox)


read_priority = between(0, PRIORITY_MAX)
read_failures = between(1, values.AMOUNT_MAX)


def _wants_files(value: Any, where: str) -> bool:
    if isinstance(value, list):
        raise Unfit(f"{where}: expected true or false; the list goes beside tasks, at the top of the file")
    return flag(value, where)


def _interval(value: Any, where: str) -> float:
    return 0.0 if value is False or str(value).strip().lower() == "never" else values.timeout(value, where)


def array_of(task: Fields) -> tuple[int, dict[str, Any]]:
    """Return how many tasks a step has, and the fields of ``Step`` that give them their values."""
    if "values" not in task:
        return task.get("count", between(1, COUNT_MAX), 1), {}
    task.refuse(("count",), "it cannot be combined with values, which have a task each")
    count, array = task.get("values", _values, None)
    if not 1 <= count <= COUNT_MAX:
        raise Unfit(f"{task.place('values')}: expected 1 to {COUNT_MAX} values, got {count}")
    return count, array


def _values(value: Any, where: str) -> tuple[int, dict[str, Any]]:
    if isinstance(value, list):
        return len(value), {"values": tuple(definition.arguments(value, where))}
    written = string(value, where).strip()
    try:
        return numbers.count(written), {"numbers": written}
    except ValueError as error:
        raise Unfit(f"{where}: {error}; other values go in a list") from None


def named(task: Fields, key: str) -> list[tuple[str, str]]:
    """Return the tasks that ``after`` or ``after_each`` names, each after its place."""
    return [(place, text(item, place).strip()) for place, item in task.get(key, several, [])]


def _dependencies(task: Fields, names: Collection[str]) -> tuple[Dependency, ...]:
    dependencies: dict[str, Dependency] = {}
    for key in ("after", "after_each"):
        for place, other in named(task, key):
            if other not in names:
                close = difflib.get_close_matches(other[:300], names, n=1)
                meant = f": did you mean {close[0]}?" if close else ""
                raise Unfit(f"{place}: there is no task {said(other)}{meant}")
            if other in dependencies:
                raise Unfit(f"{place}: {other} is named twice")
            dependencies[other] = Dependency(step=other, each=key == "after_each")
    return tuple(dependencies.values())


def _retry_rules(task: Fields) -> tuple[RetryRule, ...]:
    if "retry_on" not in task:
        return task.get("no_retry_on", lambda value, where: _rules(value, where, retry=False), ())
    task.refuse(("no_retry_on",), "it cannot be combined with retry_on")
    return *task.get("retry_on", lambda value, where: _rules(value, where, retry=True), ()), RetryRule(
        retry=False
    )


def _rules(value: Any, where: str, *, retry: bool) -> tuple[RetryRule, ...]:
    """Return a rule for each exit code, and for the word ``timeout``."""
    if len(given := several(value, where)) > EXIT_CODES_MAX:
        raise Unfit(f"{where}: expected at most {EXIT_CODES_MAX} exit codes, got {len(given)}")
    return tuple(
        RetryRule(retry=retry, outcome=Outcome.TIMED_OUT)
        if text(item, place).strip().lower() == "timeout"
        else RetryRule(retry=retry, outcome=Outcome.FAILED, exit_code=str(between(1, 255)(item, place)))
        for place, item in given
    )


def _constraints(value: Any, where: str) -> list[Mapping[str, str]]:
    constraints: list[Mapping[str, str]] = []
    for place, item in several(value, where):
        expression = string(item, place).strip()
        if values.folded(expression) == "distinctinstance":
            constraints.append({"type": "distinctInstance"})
            continue
        try:
            compiled(expression)
        except QueryInvalid as error:
            raise Unfit(f"{place}: {error}") from None
        constraints.append({"type": "memberOf", "expression": expression})
    return constraints


def _pools(value: Any, where: str) -> list[Mapping[str, Any]]:
    texts = [string(item, place) for place, item in several(value, where)]
    try:
        items = read_items(texts)
    except ValueError as error:
        raise Unfit(f"{where}: {error}") from None
    return [item.to_map() for item in items]


def _strategy(value: Any, where: str) -> list[Mapping[str, str]]:
    strategies: list[Mapping[str, str]] = []
    for place, item in several(value, where):
        try:
            strategies.append(strategy_of(string(item, place).strip()).to_map())
        except StrategyInvalid as error:
            raise Unfit(f"{place}: {error}") from None
    return strategies
