"""Entry point of the schedulers: ``run(options)``. Expected errors produce one log line and an exit code.

It keeps nothing: whatever it knows is in the journal, so it may be killed and started at any time,
and any number of copies may run at once.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import field

lazy from prometheus_client import Metric

from cluster.controller import Controller, program
from cluster.controller.runtime import Runtime
from journal.program.skeleton import ProgramOptions
from journal.util.lazy import dataclass
from schedulers.job.controller import JobController
from schedulers.job.quotas import QuotaController
from schedulers.losses import GRACE_S_DEFAULT
from schedulers.marathon.controller import MarathonController
from schedulers.members import MemberController
from schedulers.mesos.controller import FrameworkController
from schedulers.names.controller import AliasController, NameController
from schedulers.pools.controller import PoolController
from schedulers.pools.provider import ProviderController
from schedulers.scaling.controller import ScalingController
from schedulers.schedule.backups import BackupController
from schedulers.schedule.controller import ScheduleController
from schedulers.service.absences import AbsenceController
from schedulers.service.bounds import HEALTHY_AFTER_S_DEFAULT
from schedulers.service.controller import ServiceController
from schedulers.service.secrets import SecretController
lazy from schedulers.metrics import metrics_of

SERVICE = "service"
QUEUE = "queue"
SCHEDULE = "schedule"
KINDS = (SERVICE, QUEUE, SCHEDULE)


@dataclass(frozen=True, slots=True, kw_only=True)
class SchedulerOptions(ProgramOptions):
    """What a scheduler process is started with. ``validate`` checks it."""

    kinds: tuple[str, ...] = KINDS
    grace_s: float = GRACE_S_DEFAULT
    """How long an agent may be away before the tasks of services and jobs are replaced elsewhere."""
    healthy_after_s: float = HEALTHY_AFTER_S_DEFAULT
    """After how long a task without a health check that is RUNNING counts as healthy."""
    providers: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """By pool, or ``*`` for all others: the command that starts and stops its machines."""

    def validate(self) -> None:
        """Raise ``ValueError`` that names the option that is wrong."""
        ProgramOptions.validate(self)
        if self.grace_s < 0:
            raise ValueError(f"grace_s must not be negative, but is {self.grace_s}")
        if self.healthy_after_s < 0:
            raise ValueError(f"healthy_after_s must not be negative, but is {self.healthy_after_s}")
        unknown = set(self.kinds) - set(KINDS)
        if unknown or not self.kinds:
            raise ValueError(f"kinds must be some of {', '.join(KINDS)}, not {', '.join(sorted(unknown))!r}")


def controllers(
    kinds: Collection[str] = KINDS,
    *,
    grace_s: float = GRACE_S_DEFAULT,
    healthy_after_s: float = HEALTHY_AFTER_S_DEFAULT,
) -> list[Controller]:
    """Return new controllers for these kinds of scheduler."""
    by_kind: dict[str, list[Controller]] = {
        SERVICE: [
            ServiceController(grace_s=grace_s, healthy_after_s=healthy_after_s),
            AbsenceController(),
            SecretController(),
            MarathonController(),
            NameController(),
            AliasController(),
            MemberController(),
            ScalingController(),
        ],
        QUEUE: [
            JobController(grace_s=grace_s),
            QuotaController(),
            FrameworkController(grace_s=grace_s),
            PoolController(),
        ],
        SCHEDULE: [ScheduleController(), BackupController()],
    }
    return [controller for kind in by_kind if kind in kinds for controller in by_kind[kind]]


def run(options: SchedulerOptions) -> int:
    """Run the schedulers until SIGTERM or SIGINT; return the exit code."""
    made = controllers(options.kinds, grace_s=options.grace_s, healthy_after_s=options.healthy_after_s)
    if options.providers:
        made.append(ProviderController(options.providers))
    return program.run(options, made, name="scheduler", metrics=_metrics)


def _metrics(runtime: Runtime) -> Iterable[Metric]:
    return metrics_of(runtime)
