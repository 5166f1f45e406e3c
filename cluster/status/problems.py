"""The one list of problems, which feeds ``synod status``, the console and built-in alarms. PURE.

Metrics, events and webhooks follow from the alarms. ``synod status`` imports this, so it imports little.
"""

from collections.abc import Iterable, Mapping
from enum import Enum, auto
from typing import NamedTuple

BUILT_IN = "synod:"
"""As in ``cluster.records.alarms``, which is too slow to import."""
BROKEN_S = 45.0
"""How long a problem may last before its alarm is raised, unless its judge says otherwise."""
CLEAR_AFTER_S = 20.0
"""Longer than API processes take to look again: one must not clear what another has just raised."""


class Source(Enum):
    """What a problem is judged from."""

    NODES = auto()
    """The nodes' statuses, which need no leader."""
    RECOVERY = auto()
    """The records of the journal's backups."""
    FLEET = auto()
    """The records of agents and balancers."""
    STATE = auto()
    """The whole state. Only API processes judge it, and ``synod status`` reads their alarms."""


class Declaration(NamedTuple):
    alarm: str
    """Its alarm's name after ``synod:``, where capitals stand for any text. Empty: it raises none."""
    source: Source
    warning: str = ""
    """Its name in ``synod status --json``, if that is not its alarm's."""
    advice: str = ""
    is_grave: bool = False
    """Data or keys are at risk."""
    has_figures: bool = False
    """Its text keeps changing. Each change would be a commit, so its alarm keeps the first text."""
    clear_after_s: float = CLEAR_AFTER_S


class ProblemType(Declaration, Enum):
    """Every problem that Synod reports. The manual's table has a row for each.

    Upgrade from 1.1.0: its API rewrites the texts of its own alarms, and deletes all others that begin with
    ``service/``, ``schedule/``, ``machine/``, ``journal/``, ``backup/`` or ``certificate/``.
    """

    MORE = Declaration("GROUP/more", Source.STATE)
    SERVICE = Declaration("service/CLUSTER/NAME", Source.STATE)
    SCHEDULE = Declaration("schedule/CLUSTER/NAME", Source.STATE)
    VOLUME_BACKUP = Declaration("backup/CLUSTER/VOLUME", Source.STATE, clear_after_s=0)
    CERTIFICATE = Declaration("certificate/HOST", Source.STATE, clear_after_s=0)

    AGENT_NOT_READY = Declaration("machine/CLUSTER/ID", Source.FLEET, "agent_not_ready")
    AGENT_AWAY = Declaration(
        "machine/CLUSTER/ID", Source.FLEET, "agent_away", "Start it, or remove the instance if it is gone"
    )
    AGENT_DISK = Declaration("machine/CLUSTER/ID/disk", Source.FLEET, "agent_degraded")
    AGENT_DEGRADED = Declaration("agent/CLUSTER/ID", Source.FLEET, "agent_degraded")
    NO_AGENT = Declaration(
        "", Source.FLEET, "no_agent", "Start its agents, or deregister the instances that are gone"
    )
    BALANCER = Declaration("balancer/NAME/errors", Source.FLEET, "balancer")
    NO_BALANCER = Declaration("balancer/none", Source.FLEET, "no_balancer", "Start one with `synod balancer`")
    EXPOSED_KEYS = Declaration("", Source.FLEET, "exposed_keys", is_grave=True)
    FLEET_UNKNOWN = Declaration("", Source.FLEET, "agents_unknown")

    QUORUM = Declaration("journal/quorum", Source.NODES)
    NODE_DISK = Declaration("journal/NODE/disk", Source.NODES)
    NODE_CLOCK = Declaration("node/NODE/clock", Source.NODES, "clock", has_figures=True)
    NODE_DIVERGED = Declaration("node/NODE/diverged", Source.NODES, is_grave=True)
    NODE_DISPUTED = Declaration(
        "node/NODE/disputed",
        Source.NODES,
        advice="If a voter is down, start it: a majority settles this. If there is a leader, replace the node"
        " that differs. If all run and none leads, stop them and keep every directory. Save the history that"
        " you choose, with `synod snapshot save FILE --from-folder DIR`, and restore that file like any"
        " backup (docs/guides/troubleshooting.md#diverged-nodes)",
        is_grave=True,
        has_figures=True,
    )
    NODES_CLOCKS = Declaration("node/clocks", Source.NODES, "clock", has_figures=True)
    NODE = Declaration("node/NODE/ALARM", Source.NODES, has_figures=True)
    QUOTA = Declaration("quota/APP", Source.NODES, has_figures=True)
    OWN_CLOCK = Declaration("", Source.NODES, "clock")
    CLOCK = Declaration("process/PROGRAM/NAME/clock", Source.NODES, "clock", has_figures=True)
    CONTROLLER = Declaration("process/PROGRAM/NAME/controller", Source.NODES, "controller", has_figures=True)
    OUTDATED = Declaration("", Source.NODES, "outdated")
    NO_SCHEDULER = Declaration(
        "process/no-scheduler", Source.NODES, "no_scheduler", "Start one with `synod scheduler`"
    )
    NO_API = Declaration("", Source.NODES, "no_api", "Start one with `synod api`")
    UNSAFE = Declaration("", Source.NODES, "unsafe")
    OPEN_NODES = Declaration("", Source.NODES, "open_nodes", is_grave=True)
    PLAINTEXT = Declaration("", Source.NODES, "plaintext")
    NO_RETENTION = Declaration("", Source.NODES, "no_retention", is_grave=True)

    BACKUP_LATE = Declaration("recovery/backup/SERVER", Source.RECOVERY, is_grave=True, has_figures=True)
    BACKUP_COPY = Declaration("recovery/copy", Source.RECOVERY, is_grave=True)
    RECOVERY_KEY = Declaration("recovery/key", Source.RECOVERY, is_grave=True)
    RECOVERY_UNKNOWN = Declaration("", Source.RECOVERY, "recovery_unknown", is_grave=True)

    def of(
        self, *parts: object, text: str | None, patience_s: float = BROKEN_S, is_outage: bool = False
    ) -> Problem:
        """Return a verdict on one subject. ``parts`` replace the capitals in the alarm's name."""
        values = (str(part).replace("/", "-") for part in parts)
        subject = "/".join(next(values) if word.isupper() else word for word in self.alarm.split("/"))
        return Problem(self, subject, text, patience_s, is_outage)


class Problem(NamedTuple):
    """A verdict on one subject, which may also be that all is well."""

    type: ProblemType
    subject: str
    """Its alarm's name after ``synod:``. Empty: it raises none."""
    text: str | None
    """Empty: there is no problem. None: nobody knows, so its alarm stays as it is."""
    patience_s: float = 0.0
    """How long it may last before its alarm is raised."""
    is_outage: bool = False
    """Lesser problems must not crowd it out."""

    @property
    def alarm(self) -> str:
        return self.subject and BUILT_IN + self.subject

    @property
    def name(self) -> str:
        return self.type.warning or self.alarm

    @property
    def message(self) -> str:
        """Its text, with the advice."""
        return ". ".join(filter(None, (self.text, self.type.advice)))

    def __str__(self) -> str:
        return f"{self.message} ({self.alarm})" if self.alarm else self.message


def of_alarm(name: str, text: str) -> Problem:
    """Return the problem that a built-in alarm stands for, with the first type that has such a name."""
    subject = name.removeprefix(BUILT_IN)
    words = subject.split("/")
    for problem_type in ProblemType:
        pattern = problem_type.alarm.split("/")
        if len(pattern) == len(words) and all(
            expected.isupper() or expected == word for expected, word in zip(pattern, words, strict=True)
        ):
            return Problem(problem_type, subject, text)
    return Problem(ProblemType.MORE, subject, text)  # a later release's, or a name that was shortened


def current(judged: Mapping[Source, Iterable[Problem]], raised: Mapping[str, str]) -> list[Problem]:
    """Return the problems to show: those just judged, and the raised alarms about whatever was not.

    ``raised`` has the text of each alarm by name. An alarm is late, and stale if no API process runs.
    """
    verdicts = [verdict for verdicts in judged.values() for verdict in verdicts]
    unknown = {verdict.subject for verdict in verdicts if verdict.text is None}
    alarms = (of_alarm(name, text) for name, text in sorted(raised.items()))
    return [
        *(verdict for verdict in verdicts if verdict.text),
        *(alarm for alarm in alarms if alarm.type.source not in judged or alarm.subject in unknown),
    ]
