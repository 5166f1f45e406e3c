"""IAM's managed policies. PURE."""

from collections.abc import Mapping

from cluster.codec import Record, empty_map
from journal.util.lazy import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class PolicyVersion(Record):
    id: str
    text: str
    """The document, in JSON."""
    created_at: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class ManagedPolicy(Record):
    """Each role that it is attached to holds a copy of its default version."""

    name: str
    versions: tuple[PolicyVersion, ...]
    """Oldest first."""
    default: str = "v1"
    versions_created: int = 1
    """The id of a deleted version is not used again."""
    path: str = "/"
    description: str = ""
    tags: Mapping[str, str] = empty_map()
    created_at: float = 0.0
    is_of_aws: bool = False

    @property
    def reference(self) -> str:
        """What a role calls it."""
        return f"{'aws' if self.is_of_aws else ''}:policy{self.path}{self.name}"

    @property
    def text(self) -> str:
        return next(version.text for version in self.versions if version.id == self.default)

    def problem(self) -> str | None:
        return (
            None if any(it.id == self.default for it in self.versions) else "its default version is missing"
        )
