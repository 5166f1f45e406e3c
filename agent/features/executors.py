"""Runs Mesos's executors (``agent.executors``, loaded with the first of them)."""

import os
from collections.abc import Mapping
from functools import cached_property

from agent.features import Feature
from agent.runtime import Runtime
from cluster.records.frameworks import EXECUTORS
lazy from agent.executors.host import Host
lazy from agent.executors.keeper import ExecutorKeeper


class Executors(Feature):
    def attributes(self) -> Mapping[str, str]:
        """Only root can tell a container's processes from other callers."""
        return {EXECUTORS: ""} if self.context.runtimes.processes or os.geteuid() == 0 else {}

    def runtime_for(self, task: str) -> Runtime | None:
        local = self.context.agent.local.get(task)
        return self._keeper if local and local.task.framework and local.task.framework.executor_id else None

    @cached_property
    def _keeper(self) -> Runtime:
        context = self.context
        host = Host(
            agent=context.agent,
            runtime=context.agent.machine.runtime,
            engine=context.engine,
            stats=context.stats,
            folder=context.folder,
            journal=context.journal,
            nursery=context.nursery,
            log=context.log,
        )
        return ExecutorKeeper(host)
