"""Data types for the facts gathered about a machine. PURE."""

from agent.decide.firewall import Block
from journal.util.lazy import dataclass


@dataclass(frozen=True, slots=True)
class Taken:
    """A port that is needed, and cannot be bound."""

    port: int
    holder: str = ""
    """Such as "nginx (pid 12)"; "" if this user cannot see it."""
    is_synod: bool = False
    is_privileged: bool = False
    """Nobody listens there, but this user may not."""


@dataclass(frozen=True, slots=True)
class Program:
    """A program such as Docker or HAProxy: what was found, or else the problem and its fix."""

    found: str = ""
    problem: str = ""
    fix: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Disk:
    directory: str
    sync_ms: tuple[float, ...] = ()
    free_mib: int = 0
    error: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    is_root: bool
    ports: tuple[int, ...]
    asked: tuple[int, ...] = ()
    """Of ``ports``, those of ``--port``: for the balancer, not for `synod up`."""
    taken: tuple[Taken, ...]
    has_cluster: bool
    """Whether ``ports`` are those of a local cluster. Then what it holds itself is not ``taken``."""
    address: str = ""
    """Of a machine of a cluster: ``ports`` are then those of its programs."""
    has_address: bool = True
    docker: Program
    has_live_restore: bool
    haproxy: Program
    restic: Program
    missing_tools: tuple[tuple[str, str], ...] = ()
    """Programs that tasks' networks need, each with its package."""
    broken_iptables: Program | None = None
    """Set if it is installed, but refuses an agent's rules."""
    wireguard_problem: str = ""
    """With its remedy. Only root can find one."""
    cgroups_problem: str
    blocks: tuple[tuple[str, Block], ...] | None
    """Chains that drop tasks' packets, each with the bridge. None: the rules cannot be read."""
    is_clock_synchronized: bool | None
    disk: Disk
    open_files: int
    """The hard limit: processes raise the soft one themselves."""
    serves_dns: bool | None = None
    """Whether the local cluster's agents have ``--dns``. None: there is no such cluster."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Trial:
    """What became of one trial task."""

    kind: str
    """Such as "a container in network mode bridge"."""
    not_placed: str = ""
    not_started: str = ""
    not_entered: str = ""
    """Why its network could not be tried."""
    resolvers: tuple[str, ...] = ()
    outside: int | None = None
    """The code of the reply to an outside name; None: no resolver responded."""
    unknown_namespace: str = ""
    """One of the cluster's that its resolver does not know."""
    unreachable: str = ""
    """Where a balancer would connect to it, and the error."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Work:
    """How the programs of a running cluster are on this machine."""

    programs: tuple[tuple[str, str], ...]
    """Each with "ok", or what it says of itself, or why it says nothing."""
    log: str
    """Where a program's log is, with ``PROGRAM`` for its name."""
    agent: str = "agent"
    """The program that was given the trial tasks."""
    untried: tuple[str, str] | None = None
    """Why no task was tried, and the fix."""
    journal_error: str = ""
    """Why the journal took no trial task. Then it takes no other task either."""
    trials: tuple[Trial, ...] = ()
    serves_dns: bool = False
    no_sandbox: str = ""
