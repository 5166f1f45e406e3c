"""The input of ``agent.decide.reconcile``: what an agent knows of the journal and of its machine. PURE."""

from collections.abc import Callable, Collection, Mapping, Set
from dataclasses import field

from agent.decide.admission import Room
from agent.decide.inspections import Inspections
from agent.decide.machine_end import Boots
from agent.decide.model import ContainerState, Given, LocalTask, Signalled
from agent.decide.post_start import Progress
from cluster.containers.confinement import Confinement
from cluster.records import Task, TaskDefinition, TaskStatus
from cluster.state import At
from journal.types import Revision
from journal.util.lazy import dataclass

KEEP_STOPPED_S_DEFAULT = 3 * 3600.0


@dataclass(frozen=True, slots=True, kw_only=True)
class View:
    desired: Mapping[str, At[Task]] | None
    """By task. None: the journal was not heard since this agent started."""
    unreadable: frozenset[str] = frozenset()
    """Tasks whose record in the journal breaks its form: left as they are."""
    definitions: Mapping[str, TaskDefinition | None] = field(default_factory=dict)
    """By ``family:revision``; None: it does not exist. Absent: not asked for yet."""
    reported: Mapping[str, At[TaskStatus]] = field(default_factory=dict)
    unreadable_reports: Mapping[str, Revision] = field(default_factory=dict)
    """Tasks whose status in the journal cannot be decoded, with the revision of that."""
    given: Mapping[str, Given] = field(default_factory=dict)
    """By task: its secrets and environment files. Absent: not asked for yet."""
    needs_preparing: Callable[[LocalTask], bool] = lambda _local: False
    """Says whether a task waits for ``given`` even if it has neither."""
    local: Mapping[str, LocalTask] = field(default_factory=dict)
    containers: Mapping[tuple[str, str], ContainerState] = field(default_factory=dict)
    """By (task, container); absent: CREATED."""
    signalled: Mapping[tuple[str, str], Signalled] = field(default_factory=dict)
    unseen: Collection[tuple[str, str]] = ()
    """Containers from before the agent's start that were not looked at yet. They count as STARTING."""
    inspections: Inspections = field(default_factory=Inspections)
    is_engine_away: bool = False
    is_unwritable: bool = False
    drained: Set[tuple[str, str]] = frozenset()
    """Containers whose drain step and ``pre_stop`` commands are over."""
    post_start: Mapping[tuple[str, str], Progress] = field(default_factory=dict)
    idle: Mapping[tuple[str, str], bool] = field(default_factory=dict)
    """What containers' idle probes have decided."""
    refused: Mapping[str, str] = field(default_factory=dict)
    """By task: why the machine does not start it, or say what there is of it."""
    gone: frozenset[str] = frozenset()
    """Tasks that a consistent read did not find in the journal."""
    unsettled: Set[str] | None = None
    """The tasks to look at; None: all. An earlier decision found the others settled or steady, and nothing
    is new about them. They are many: every task of the last hours."""
    steady: Collection[LocalTask] = ()
    """Those of the others that start or run."""
    young: Set[str] = frozenset()
    """Tasks that have just been started, and may be short: only their end is reported."""
    in_turn: Set[str] = frozenset()
    resting: Set[str] = frozenset()
    """The tasks of open relays."""
    deregistered: bool = False
    """Whether the instance was deregistered, so that the agent is never connected again."""
    evicted: Mapping[str, str] = field(default_factory=dict)
    """Tasks to kill for the disk space that they take, with the reason."""
    unwritten_stops: Set[str] = frozenset()
    """Tasks whose stop an earlier agent could not write down: they wait for the journal."""
    draining: Mapping[str, float] = field(default_factory=dict)
    """Tasks that are to stop and that a balancer still holds: until when to wait at most (monotonic)."""
    starting: Mapping[str, float] = field(default_factory=dict)
    """Services that have a container starting here: until when their stops wait at most (monotonic)."""
    boots: Boots = field(default_factory=Boots)
    kill_at: float = float("inf")
    """In a shutdown, when all stop timeouts end (monotonic)."""
    room: Room = field(default_factory=Room)
    now: float = 0.0
    wall: float = 0.0
    keep_stopped_s: float = KEEP_STOPPED_S_DEFAULT
    surplus: Set[str] = frozenset()
    """Stopped tasks to forget before their time: ``agent.decide.retention``."""
    confinement: Confinement | None = None
    confines: str = ""
    """The runtimes in which it can confine single tasks, separated by commas."""
    runtimes: tuple[str, ...] = ("",)
    ignores_images: bool = False
