"""The specification of a Compose project: the output of ``translate`` and input of ApplyProject. PURE."""

from collections.abc import Mapping
from dataclasses import field
from typing import Any

from cluster.codec import Record
from cluster.records.bundles import ProjectFiles
from cluster.records.services import Dependency, Restart
from journal.util.lazy import dataclass

GRACE, GRACE_S = "healthCheckGracePeriodSeconds", 600
"""Compose never stops an unhealthy container, so many files have a check that gives up before their program
has started. Such a task would be replaced again and again. A value that was set by hand goes first."""
FEATURES = frozenset({"before", "https", "secrets"})
"""Fields that a command names if it uses them, so that an API that would drop one refuses the call."""
OWN_SECRET = "project-secret:"
"""Before a key of ``ProjectSpec.secrets``, it refers to that secret in a definition's ``secret_files``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Member(Record):
    """One service of a Compose file."""

    name: str
    """As in the file."""
    definition: Mapping[str, Any] = field(hash=False)
    """Parameters of RegisterTaskDefinition."""
    service: Mapping[str, Any] = field(hash=False)
    """Parameters of CreateService."""
    starts_after: tuple[Dependency, ...] = ()
    """By the names of the cluster's services, such as ``shop-db``."""
    restart: Restart | None = None
    """None: a task is replaced however it ends."""
    restarts_with: tuple[str, ...] = ()
    """Services whose update restarts this one: ``depends_on`` with ``restart: true``."""
    pulls: bool | None = None
    """``pull_policy: always``"""
    files: ProjectFiles | None = None
    before: tuple[str, ...] = ()
    """The command of a job that each of its releases runs first."""
    https: str | None = None
    """Its label that asks for routes: see ``synod.compose.https``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProjectSpec(Record):
    name: str
    members: tuple[Member, ...]
    """Each after those that it depends on."""
    inactive: tuple[str, ...] = ()
    """Services that the file has in profiles that are not active. As in Compose, they are left alone."""
    former_names: tuple[str, ...] = ()
    """Data of 0.2.0: other names that it gave to this project. Empty if the user named the project."""
    start_first: tuple[str, ...] = ()
    """Services of the file that have ``order: start-first``, whether or not that can hold."""
    secrets: Mapping[str, str] = field(default_factory=dict, hash=False, repr=False)
    """Values in Base64, by their names in the file. ``synod.apply.secrets`` encrypts them."""

    @property
    def features(self) -> list[str]:
        """Return those of ``FEATURES`` that it uses."""
        used = {
            "before": any(member.before for member in self.members),
            "https": any(member.https for member in self.members),
            "secrets": self.secrets,
        }
        return [name for name, is_used in used.items() if is_used]
