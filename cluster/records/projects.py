"""Compose projects. PURE."""

from cluster.codec import Record
from cluster.records.services import Deployment
from journal.util.lazy import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class ProjectMember(Record):
    name: str
    """As in the file."""
    service: str
    stated: tuple[str, ...] = ()
    """The service's parameters that the file set. One that it no longer sets returns to its default."""
    settings: str = ""
    """What else the file said of it, as JSON."""
    before: tuple[str, ...] = ()
    """The command before each of its releases."""
    release: Deployment | None = None
    """In ``Project.earlier``, what it ran."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProjectRelease(Record):
    """What a project ran until it was changed."""

    number: int
    previous: int = 0
    """The release that it replaced; 0: none is known."""
    applied_at: float = 0.0
    """0: not known."""
    members: tuple[ProjectMember, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Project(Record):
    """What was last applied. It is written in one offer with its services, so two applies cannot mix.

    Whether a service belongs to a project is said by ``Service.project``: names can change hands.
    """

    name: str
    members: tuple[ProjectMember, ...] = ()
    earlier: tuple[ProjectMember, ...] = ()
    """The release to roll back to."""
    releases: tuple[ProjectRelease, ...] = ()
    """Those that can be returned to, by ascending number. Read them with ``synod.apply.history.numbered``."""
    present: ProjectRelease | None = None
    """Without its members, which may yet change."""
    last_number: int = 0
    before_pull: tuple[ProjectMember, ...] = ()
    """What ran when an apply last only looked for newer images. If it found one, this is ``earlier``."""
    is_taken_over: bool = False
    """Whether ``apply --take-over`` has replaced containers of Docker Compose."""
    secrets: tuple[str, ...] = ()
    """The names of the secrets that its applies have stored. They are deleted with it."""
    team: str = ""
    created_at: float = 0.0
    updated_at: float = 0.0
