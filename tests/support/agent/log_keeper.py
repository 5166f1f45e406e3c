"""A machine with a log keeper, and containers that write to it."""

import errno
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import structlog
import trio

from agent.decide.model import ContainerState, LocalTask, Phase
from agent.logs.collect import Source
from agent.logs.keeper import LogKeeper
from agent.logs.lines import Wanted
from agent.logs.retention import Limits
from agent.supervision.output import Spool
from cluster.records import LogConfiguration
from cluster.records.logs import GroupRules
from tests.support.agent.log_files import Wrote
from tests.support.agent.processes import local_task

RUNNING = ContainerState(phase=Phase.RUNNING, started_at=5.0)
STOPPED = replace(RUNNING, phase=Phase.STOPPED, stopped_at=9.0)


def awslogs(**options: str) -> LogConfiguration:
    given = {"awslogs-group": "g", "awslogs-stream-prefix": "web", **options}
    return LogConfiguration(log_driver="awslogs", options=given)


class Machine:
    """What an agent's keeper sees. Each ``life`` knows only what the one before left in the directory."""

    def __init__(self, folder: Path, local: LocalTask, source: Source | None = None) -> None:
        self.folder, self.local, self.source = folder, local, source
        self.tasks, self.states = {local.id: local}, {(local.id, "main"): RUNNING}
        self.limits = Limits(days=30, bytes_max=1 << 30, plain_bytes_max=1 << 25)
        self.rules, self.now = GroupRules(), 1000.0
        self.place = 0

    async def adopted(self, _key: tuple[str, str]) -> None:
        pass

    async def read_rules(self, groups: list[str]) -> dict[str, GroupRules]:
        return dict.fromkeys(groups, self.rules)

    @asynccontextmanager
    async def life(self) -> AsyncIterator[LogKeeper]:
        known = self.folder, self.source, lambda: self.tasks, self.states, self.limits, self.adopted
        keeper = LogKeeper(*known, wall=lambda: self.now, log=structlog.get_logger())
        async with trio.open_nursery() as nursery:
            await nursery.start(keeper.run, self.read_rules)
            yield keeper
            nursery.cancel_scope.cancel()

    async def new(self, keeper: LogKeeper) -> list[str]:
        """Return the lines that were not returned yet."""
        found: list[str] = []
        while True:
            page = await keeper.read(self.local.id, "main", Wanted(after=self.place, limit=997))
            found += [line.data.decode() for line in page.lines]
            self.place = page.next
            if not page.more:
                return found

    async def remove_task(self, keeper: LogKeeper) -> None:
        self.states[self.local.id, "main"] = STOPPED
        await keeper.leave(self.local)
        self.tasks.clear()
        self.states.clear()


class Spooled(Wrote):
    def restart(self) -> None:
        self.log = Spool(str(self.container / "spool"), self.size, self.files)


def process(folder: Path, **options: str) -> Machine:
    return Machine(folder, local_task("true", task="t", log_configuration=awslogs(**options)))


def no_room(*_arguments: object, **_options: object) -> None:
    raise OSError(errno.ENOSPC, "No space left on device")
