"""Collects and serves what containers write (``agent.logs``)."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Self

import trio

from agent.decide.model import LocalTask
from agent.features import Context, Feature
from agent.logs.engine import of_engine
from agent.logs.handover import Handover
from agent.logs.intake import Intake
from agent.logs.keeper import LogKeeper
from agent.logs.lines import Lines, Wanted
from agent.logs.preface import with_preface
from agent.logs.retention import Limits
from agent.logs.rules import read_rules
from agent.logs.serve import PATHS, answering
from agent.serve.listener import Route
from cluster.records.logs import GroupRules


class Logs(Feature):
    def __init__(self, context: Context, keeper: LogKeeper) -> None:
        super().__init__(context)
        self._keeper = keeper
        handover = Handover(
            keeper=keeper,
            read=self._read,
            read_rules=partial(read_rules, context.journal),
            others=answering(self._read, self.knows, keeper.kept),
            instance=context.agent.instance,
            is_secure=context.access is not None,
            keeps_logs=context.options.kept_logs_bytes_max > 0,
        )
        self._intake = Intake(
            parts=keeper.parts,
            others=handover.respond,
            instance=handover.instance,
            is_secure=handover.is_secure,
            keeps_logs=handover.keeps_logs,
        )

    @classmethod
    async def open(cls, context: Context) -> Self:
        options, agent, folder = context.options, context.agent, context.folder.path
        limits = Limits(
            days=options.keep_logs_days,
            bytes_max=options.kept_logs_bytes_max,
            plain_bytes_max=options.log_bytes_max * options.log_files_max,
        )
        source = None if context.engine is None else with_preface(folder, of_engine(context.engine))
        states, adopted, log = agent.machine.containers, agent.machine.adopted, context.log
        create = partial(LogKeeper, folder, source, lambda: agent.local, states, limits, adopted, log=log)
        keeper = await trio.to_thread.run_sync(partial(create, wall=context.watched.clock.earliest))
        await context.nursery.start(keeper.run, partial(_rules, context))  # reads and removals need it
        return cls(context, keeper)

    async def run(self) -> None:
        await self._intake.run(self.context.journal, self.context.log)

    def routes(self) -> Mapping[str, Route]:
        return dict.fromkeys(PATHS, Route(self._intake.respond))

    async def before_removal(self, local: LocalTask) -> None:
        await self._keeper.leave(local)

    def knows(self, task: str, name: str) -> bool:
        """Say whether a container is, or was, of a task here."""
        if (local := self.context.agent.local.get(task)) is None:
            return self._keeper.has(task, name)
        return any(container.name == name for container in local.definition.container_definitions)

    async def _read(self, task: str, container: str, wanted: Wanted) -> Lines:
        return await self._keeper.read(self.context.agent.host_of(task), container, wanted)


async def _rules(context: Context, groups: list[str]) -> Mapping[str, GroupRules]:
    await context.watched.clock.compared.wait()  # nothing expires by a clock that may be wrong
    return await read_rules(context.journal, groups)
