"""Metadata of secrets and parameters. Values are stored separately, encrypted (``keys.sealed``). PURE."""

from cluster.codec import Record
from cluster.records.common import Tag
from journal.util.lazy import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class SecretVersion(Record):
    """One value that a secret has, or had."""

    id: str
    stages: tuple[str, ...] = ()
    """Such as AWSCURRENT, each of one version only. A version without any is kept for a while."""
    created_at: float = 0.0
    current_at: float = 0.0
    """When it became the one that is used, AWSCURRENT."""
    is_binary: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredSecret(Record):
    """A secret as Secrets Manager has it."""

    name: str
    suffix: str = ""
    """Six letters and digits that end its ARN, so that another secret of the same name has another one."""
    description: str = ""
    tags: tuple[Tag, ...] = ()
    versions: tuple[SecretVersion, ...] = ()
    """The oldest first."""
    created_at: float = 0.0
    changed_at: float = 0.0
    deleted_at: float | None = None
    """When it was said that it is to go. Until it goes it can be brought back, and not be read."""
    goes_at: float | None = None
    accessed_at: float | None = None
    """The start of the last day, in UTC, on which the API returned a value."""
    token: str = ""
    """The client token of the call that created it."""
    kms_key_id: str = ""
    type: str = ""
    policy: str = ""
    """Its resource policy: see ``cluster.secrets.policies``."""

    def version(self, *, id: str = "", stage: str = "") -> SecretVersion | None:
        """Return the version with this id or stage, None where there is none."""
        return next(
            (one for one in self.versions if (one.id == id if id else stage in one.stages)),
            None,
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class ParameterVersion(Record):
    """One value that a parameter has, or had, and what was said of it then."""

    version: int
    type: str
    labels: tuple[str, ...] = ()
    modified_at: float = 0.0
    description: str = ""
    allowed_pattern: str = ""
    key_id: str = ""
    data_type: str = "text"
    tier: str = "Standard"


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredParameter(Record):
    """A parameter as Parameter Store has it."""

    name: str
    tags: tuple[Tag, ...] = ()
    versions: tuple[ParameterVersion, ...] = ()
    """The oldest first, one at least."""

    @property
    def latest(self) -> ParameterVersion:
        return self.versions[-1]

    def version(self, selector: str) -> ParameterVersion | None:
        """Return the version with this number or label; the latest one for an empty ``selector``."""
        if not selector:
            return self.latest
        return next(
            (one for one in self.versions if selector == str(one.version) or selector in one.labels), None
        )

    def problem(self) -> str | None:
        return None if self.versions else "a parameter must have at least one version"
