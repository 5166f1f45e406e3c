"""Records of pinned volumes: each volume's home instance, and each machine's inventory. PURE."""

from collections.abc import Mapping

from cluster.codec import Record, empty_map
from journal.util.lazy import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeHome(Record):
    """The one instance on which tasks may mount a volume. Every placement is conditional on it."""

    name: str
    instance: str
    moving_to: str = ""
    """The instance that it is being copied to. No task mounts it meanwhile."""
    moved_from: str = ""
    """The instance that still has the copy from before a move."""
    removing: bool = False
    """Its data is being deleted. No task mounts it meanwhile."""
    family: str = ""
    """Of an anonymous volume, whose it is."""
    replaces: str = ""
    """The task-scoped volume, of other revisions of ``family``, whose place it takes."""
    has_predecessor: bool = False
    """It is created with the data of such a volume on ``instance``, or not at all."""
    starts_from: str = ""
    """Or with that of this anonymous volume of Docker Compose's, likewise."""
    awaits_restore: bool | None = None
    """A restore created this record, so no task may create the volume empty."""


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeCopy(Record):
    """A volume as one machine has it."""

    id: str = ""
    """Drawn when an agent creates it, so that another one of the same name is noticed. "": it has none."""
    missing: bool = False
    """It was here, it is pinned here, and now it is gone or replaced."""
    store: str = ""
    """Only if it is not the inventory's: an agent with both runtimes has volumes in its directory too."""
    unclaimed: bool = False
    """It is a Docker volume that no cluster has created or claimed, so it may be anybody's."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ComposeContainer(Record):
    """A container that Docker Compose has created on a machine."""

    id: str
    name: str = ""
    project: str = ""
    service: str = ""
    is_running: bool = False
    image: str = ""
    image_digest: str = ""
    anonymous_volumes: Mapping[str, str] = empty_map()
    """By path in the container."""


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeInventory(Record):
    """The volumes on an instance that outlive tasks. Its agent reports one before a task writes to it."""

    store: str = ""
    """The same for agents that share a Docker engine: what they report is one copy, not two."""
    volumes: Mapping[str, VolumeCopy] = empty_map()
    truncated: bool = False
    """The machine has more volumes than one record lists."""
    partial: tuple[str, ...] = ()
    """Volumes whose copying has begun here and was not verified. They are not among ``volumes``."""
    of_images: Mapping[str, tuple[str, ...]] = empty_map()
    """By family, the volumes that were created for the ``VOLUME`` of its images."""
    of_compose: tuple[ComposeContainer, ...] = ()
    """What `synod apply` can take over."""
