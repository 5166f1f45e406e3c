"""Marathon's apps, groups and deployments. PURE.

An app is an ordinary service. These records hold only what a service cannot: the app as it was described,
its earlier versions, and the order in which a change reaches several services.
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import Any

from cluster.codec import Record, empty_map
from cluster.kinds import NAME
from cluster.records.common import PlacementConstraint, PlacementStrategy
from journal.util.lazy import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class App(Record):
    """Marks the service of the same name as an app."""

    id: str
    service_created_at: float
    """Tells its service from a later one of that name."""
    first_version: int = 0
    removed: bool = False
    """It was deleted. The service stays, without tasks, until that deployment ends."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AppVersion(Record):
    """An app as it was described at one time, and what its service is to be for that."""

    version: int
    """Milliseconds since the epoch; also the last name in its key."""
    config_version: int
    """The latest version that replaced the tasks."""
    spec: Mapping[str, Any] = empty_map()
    """The app's JSON with all defaults, without ``instances``."""
    instances: int
    task_definition: str
    placement_constraints: tuple[PlacementConstraint, ...] = ()
    placement_strategy: tuple[PlacementStrategy, ...] = ()
    minimum_healthy_percent: int
    maximum_percent: int
    confined: bool = False

    def problem(self) -> str | None:
        return "instances must not be negative" if self.instances < 0 else None


@dataclass(frozen=True, slots=True, kw_only=True)
class AppGroup(Record):
    """A group that was described. Others exist only as a part of their apps' ids."""

    id: str
    dependencies: tuple[str, ...] = ()
    version: int = 0


class Verb(StrEnum):
    START = "StartApplication"
    SCALE = "ScaleApplication"
    RESTART = "RestartApplication"
    STOP = "StopApplication"


@dataclass(frozen=True, slots=True, kw_only=True)
class AppAction(Record):
    """What a deployment does to one app."""

    verb: Verb
    app: str
    service: str
    version: int = 0
    """To apply; 0 for ``STOP``."""
    previous_version: int = 0
    """What a rollback restores; 0: there was no such app."""
    previous_instances: int = 0

    def problem(self) -> str | None:
        return None if NAME.fullmatch(self.service) else "service must be a name"


@dataclass(frozen=True, slots=True, kw_only=True)
class AppStep(Record):
    actions: tuple[AppAction, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class AppDeployment(Record):
    """A change of some apps. A step is applied when the services of the one before it are ready."""

    version: int
    steps: tuple[AppStep, ...] = ()
    step: int = 0
    """The index of the last step that was applied; past the end once all are ready."""
    new_groups: tuple[str, ...] = ()
    previous_groups: tuple[AppGroup, ...] = ()
    """A rollback deletes the former, and restores the latter."""

    @property
    def has_succeeded(self) -> bool:
        return self.step >= len(self.steps)

    @property
    def actions(self) -> list[AppAction]:
        return [action for step in self.steps for action in step.actions]

    @property
    def current(self) -> tuple[AppAction, ...]:
        return () if self.has_succeeded else self.steps[self.step].actions

    @property
    def pending(self) -> list[AppAction]:
        """Return the actions that have not been applied."""
        return [action for step in self.steps[self.step + 1 :] for action in step.actions]

    def problem(self) -> str | None:
        return "step must not be negative" if self.step < 0 else None
