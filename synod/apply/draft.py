"""Data types of a Compose project's apply: its options, its resulting plan, and its stages' shared draft."""

from collections.abc import Mapping
from dataclasses import field
from typing import NamedTuple

from cluster.deployments.projects import projects_of, service_name
from cluster.records import Deployment, Service, TaskDefinition
from cluster.state import ServiceView
from journal.offers import Offer
from journal.util.lazy import dataclass
from synod.apply import takeover
from synod.apply.rehearsal import Rehearsal
from synod.apply.steps import Step
from synod.apply.trials import Trial
from synod.compose.project import ProjectSpec


@dataclass(slots=True)
class Plan:
    offer: Offer | None = None
    steps: list[Step] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    definitions: list[TaskDefinition] = field(default_factory=list)
    own_secrets: set[str] = field(default_factory=set)
    """Their references to the values that this apply brings."""
    givers: set[str] = field(default_factory=set)
    """The other writers of members' data, which must stop first."""
    trials: list[Trial] = field(default_factory=list)
    """What must succeed before the offer is made."""


class Wishes(NamedTuple):
    """What an apply asks for beyond its file."""

    team: str = ""
    pull: bool = False
    take_over: bool = False
    is_administrator: bool = False
    """Only such a caller may have containers from outside stopped, and their data copied."""
    releases: Mapping[str, Deployment] = frozendict()
    """Of a rollback: by service, what it is to run again."""
    back_to: int = 0
    """Of a rollback: the number of that release."""


class Draft:
    """A plan in progress, with what is known about its project so far."""

    def __init__(self, rehearsal: Rehearsal, spec: ProjectSpec, wishes: Wishes) -> None:
        self.rehearsal, self.spec, self.wishes, self.team = rehearsal, spec, wishes, wishes.team
        self.taken: dict[str, takeover.Predecessor] = {}
        """By service, what it takes over from Docker Compose."""
        self.state, self.cluster = rehearsal.state, rehearsal.cluster
        self.members = {service_name(spec.name, member.name): member for member in spec.members}
        self.record = projects_of(self.state, self.cluster).get(spec.name)
        self.plan = Plan()
        self.wanted: dict[str, TaskDefinition] = {}
        self.views: list[ServiceView] = []
        """The services that the file replaces, also deleted ones."""
        self.idle: list[ServiceView] = []
        """Those of profiles that are not active."""
        self.outgoing: dict[str, dict[str, str]] = {}
        """By service: see ``synod.apply.routes``."""
        self.deployed: dict[str, Service] = {}
        self.secrets: tuple[str, ...] = ()
        """The new ``Project.secrets``."""
