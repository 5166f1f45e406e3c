"""Intermediate state of one Compose service while it is translated to a container definition. PURE."""

from dataclasses import field, replace
from typing import Any

from cluster.records.container_options import NO_OPTIONS, ContainerOptions
from journal.util.lazy import dataclass
from synod.compose.translate.section import Section
from synod.files.shape import said

Constraints = set[str]
"""Expressions of the query language, all of which a task's machine must satisfy."""
NEEDS_CONTAINER = "not supported: it needs a container, and the service runs as a process"


def container_name(service: str) -> str:
    """ECS allows no dot. The service's name in its networks keeps it."""
    return service.replace(".", "-")


@dataclass(slots=True)
class Draft:
    name: str
    given: Section
    is_process: bool
    container: dict[str, Any] = field(default_factory=dict)
    options: ContainerOptions = NO_OPTIONS
    of_task: dict[str, Any] = field(default_factory=dict)
    """Fields of the task definition."""
    volumes: dict[str, dict[str, Any]] = field(default_factory=dict)
    """Of the task definition, by name."""
    constraints: Constraints = field(default_factory=Constraints)
    before: tuple[str, ...] = ()
    https: str | None = None

    def set(self, **fields: Any) -> None:
        """Set the container's fields that have a value."""
        self.container.update({name: value for name, value in fields.items() if value})

    def set_linux(self, **fields: Any) -> None:
        if given := {name: value for name, value in fields.items() if value not in (None, [], {})}:
            self.container.setdefault("linuxParameters", {}).update(given)

    def set_option(self, where: Section, key: str, **options: Any) -> None:
        """Set the options that have a value, for the key of a section."""
        given = {name: value for name, value in options.items() if value}
        if given and self.is_process:
            raise where.refuse(key, NEEDS_CONTAINER)
        if given:
            self.options = replace(self.options, **given)
            if problem := self.options.problem():
                raise where.refuse(key, problem)

    @property
    def container_name(self) -> str:
        return container_name(self.name)

    @property
    def deploy(self) -> Section:
        return self.given.part("deploy")

    @property
    def is_global(self) -> bool:
        modes = ("replicated", "global", "replicated-job", "global-job")
        return self.deploy.choice("mode", modes).startswith("global")

    @property
    def replicas(self) -> int | None:
        scale, replicas = self.given.integer("scale"), self.deploy.integer("replicas")
        return scale if replicas is None else replicas

    @property
    def is_single(self) -> bool:
        return not self.is_global and (self.replicas or 0) <= 1


class Drafts(dict[str, Draft]):
    """A project's, by their services' names."""

    def named_by(self, where: Section, key: str, name: str) -> Draft:
        if name not in self:
            raise where.refuse(key, f"there is no service {said(name)}")
        return self[name]
