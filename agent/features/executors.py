"""Connects the parts of this package to an agent, without loading them."""

from __future__ import annotations

import os
from collections.abc import Awaitable
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from functools import cache
from typing import Any

from agent.control.loop import Agent
from agent.logs.lines import Lines, Wanted
from agent.logs.serve import Read
from agent.runtime import Runtime
from agent.sessions import command
from cluster.records.frameworks import EXECUTORS


def executor_attributes(*, is_docker: bool) -> dict[str, str]:
    """Only root can tell a container's processes from other callers."""
    return {} if is_docker and os.geteuid() != 0 else {EXECUTORS: ""}


def keep_executors(agent: Agent, **parts: Any) -> None:
    """Give executors and their tasks a runtime of their own. ``parts``: the rest of a ``Host``."""
    plain = agent.machine.runtime

    @cache
    def keeper() -> Runtime:
        from agent.executors.host import Host
        from agent.executors.keeper import ExecutorKeeper

        return ExecutorKeeper(Host(agent=agent, runtime=plain, **parts))

    def runtime_of(task: str) -> Runtime:
        framework = agent.local[task].task.framework if task in agent.local else None
        return keeper() if framework is not None and framework.executor_id else plain

    agent.machine.runtime_of = runtime_of


def with_executors_logs(agent: Agent, read: Read) -> Read:
    """Return what reads, for a task inside an executor, the executor's log."""

    def lead(task: str, container: str, wanted: Wanted) -> Awaitable[Lines]:
        return read(_process_of(agent, task), container, wanted)

    return lead


def in_executors(agent: Agent, start: command.Start) -> command.Start:
    """Return what runs a command for a task inside an executor in that executor."""

    def lead(wanted: command.Wanted) -> AbstractAsyncContextManager[command.Command]:
        return start(replace(wanted, task=_process_of(agent, wanted.task)))

    return lead


def _process_of(agent: Agent, task: str) -> str:
    local = agent.local.get(task)
    return (local and local.executor) or task
