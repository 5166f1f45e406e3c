"""Charges new work in a cluster to a team, and decides who may see a team's work. PURE.

Whatever starts tasks, now or later, calls ``payer_of`` and has the payer ``check`` each task definition::

    payer = payer_of(who, state, cluster, asked_for_team)
    run = payer.run(QueuedRun(...), definition)
"""

from collections.abc import Callable, Iterable
from dataclasses import replace
from fnmatch import fnmatchcase
from functools import cache
from itertools import chain
from typing import NamedTuple

from cluster.arn import Arn
from cluster.containers.confinement import owner_of, tenant_refusal
from cluster.iam.documents import Need
from cluster.records import QueuedRun, Service, Tag, TaskDefinition
from cluster.records.events import TargetPayer
from cluster.records.jobs import Job
from cluster.records.shares import TEAM_TAG as TEAM_TAG
from cluster.records.tasks import FAMILY_GROUP, TAKEN_IN
from cluster.state import ClusterState
from synod.api.auth.policy.builtin import NAME_ENDINGS
from synod.api.auth.policy.principals import Principal, as_owner_refusal
from synod.api.auth.policy.tenants import CLUSTER, TEAM
from synod.api.aws.arns import Arns
from synod.api.aws.errors import DENIED, ApiError, invalid

CHARGE_ANY = "synod:ChargeTeam"
"""The permission to charge work to a team that one is not a member of."""
OWNER = "synod:owner"
"""A condition key: the team that owns a resource, as the ARN of the cluster of that name."""
UNFINISHED_JOBS_MAX = 10_000
"""Of a tenant in a cluster. Every scheduler and API process has them all in memory."""
_DEPLOYMENT = "ecs-svc/"


class Payer(NamedTuple):
    """Who is charged for new work."""

    team: str = ""
    """Empty: the operator."""
    confined: bool = False
    """Whether a tenant submits it, whose tasks must not be able to take a machine over."""
    tenants: tuple[str, ...] = ()
    """All teams with a share: of ``web`` and ``web_2``, the longer owns the volume ``web_2_data``."""

    def check(self, definition: TaskDefinition, *, group: str = "", started_by: str = "") -> None:
        """Raise ``ApiError`` unless such tasks may run at this payer's expense."""
        if self.team and started_by == TAKEN_IN:  # it would be placed without a charge
            raise invalid(f"startedBy {TAKEN_IN} is reserved.")
        if not self.confined:
            return
        if why := tenant_refusal(definition, self.team, self.tenants):
            raise denied(f"Team {self.team} shares this cluster's machines, so its tasks cannot use {why}.")
        if started_by.startswith(_DEPLOYMENT):
            raise invalid(f"startedBy {_DEPLOYMENT}… is reserved for the tasks of services.")
        if group:
            self.check_name("group", group.removeprefix(FAMILY_GROUP))

    def check_name(self, kind: str, name: str) -> None:
        """Raise ``ApiError`` if a tenant takes a name that is not its team's."""
        if self.confined and owner_of(name, self.tenants) != self.team:
            wanted = f"{self.team} or {self.team}-*"
            raise denied(f"In a shared cluster, the {kind} {name[:100]} must be named {wanted}.")

    def run(self, run: QueuedRun, definition: TaskDefinition) -> QueuedRun:
        """Return a run, or a job's step, as this payer's. Raises ``ApiError``."""
        self.check(definition, group=run.group, started_by=run.started_by)
        return replace(run, team=self.team, confined=self.confined)


def payer_of(who: Principal, state: ClusterState, cluster: str, asked: str = "") -> Payer:
    """Return who is charged for a caller's new work. ``asked``: the team that it names. Raises ``ApiError``.

    This grants nothing: the caller still needs RunTask on each task definition.
    """
    shares, own = tuple(state.shares(cluster)), who.tenant_of(cluster)
    if not own and who.would_run_as_owner(cluster):
        raise denied(f"{as_owner_refusal(cluster)}.")
    if not asked and len(own) > 1:
        how = f"choose one with --team or the tag {TEAM_TAG}"
        raise invalid(f"Your teams {' and '.join(own)} each have a share of cluster {cluster}: {how}.")
    if not asked and not own:
        return Payer(cluster if cluster in shares and cluster in who.teams else "")
    team = asked or own[0]
    if not who.is_member(team) and (own or not who.may(Need(CHARGE_ANY))):
        raise denied(f"{who.label} is not a member of team {team[:100]}.")
    if team in shares:
        return Payer(team, bool(own), shares)
    if team == cluster and not own:  # a file that names its team runs in the team's own cluster too
        return Payer()
    raise invalid(f"Team {team[:100]} has no share of cluster {cluster}; see synod quota set.")


def stored_payer(state: ClusterState, cluster: str, team: str, confined: bool) -> Payer:
    """Return the payer that a record names, whoever acts on it now."""
    return Payer(team, confined, (team, *state.shares(cluster)))


def check_restart(who: Principal, cluster: str, runs: Iterable[QueuedRun | TargetPayer], what: str) -> None:
    """Raise ``ApiError`` if stored work is not confined, and the caller's own could not be so."""
    if (who.tenant_of(cluster) or who.would_run_as_owner(cluster)) and not all(run.confined for run in runs):
        raise denied(f"{what} is an operator's and is not confined, so only an operator can start it again.")


def check_service_change(who: Principal, cluster: str, service: Service) -> None:
    """Raise ``ApiError`` if a tenant would have more, or other, tasks of an unconfined service started."""
    if service.team in who.tenant_of(cluster) and not service.confined:
        what = f"Service {service.service_name} is an operator's and is not confined"
        raise denied(f"{what}: members can scale it down, delete it, or deploy another task definition.")


def tenant_owning(state: ClusterState, cluster: str, name: str) -> str:
    """Return the tenant that a name belongs to; "" if none. A cluster's own team is no tenant."""
    team = owner_of(name, state.shares(cluster))
    return "" if team == cluster else team


def check_trigger(state: ClusterState, cluster: str, run: QueuedRun) -> None:
    """Raise ``ApiError`` if a schedule or a rule would run unconfined whatever a tenant registers next."""
    family, _, revision = run.task_definition.partition(":")
    if not (run.confined or revision) and (team := tenant_owning(state, cluster, family)):
        why = f"team {team} can add revisions to it, which would run unconfined"
        raise invalid(f"Name a revision of task definition {family}: {why}.")


def check_backlog(state: ClusterState, cluster: str, job: Job) -> None:
    """Raise ``ApiError`` if a tenant submits a job while its team has too many unfinished ones."""
    if job.steps[0].run.confined and len(state.unfinished_jobs(cluster, job.team)) >= UNFINISHED_JOBS_MAX:
        has = f"Team {job.team} has {UNFINISHED_JOBS_MAX} unfinished jobs in cluster {cluster}"
        raise invalid(f"{has}: wait, cancel some, or submit arrays.")


def on_work(arns: Arns, action: str, cluster: str, team: str, name: str = "*") -> Need:
    """Return the need to see or touch a job, a run or an event that is charged to ``team``.

    Policies see those as tasks: ``ecs:DescribeTasks`` sees one, ``ecs:StopTask`` cancels it.
    """
    context = {CLUSTER: arns.arn("ecs", f"cluster/{cluster}"), TEAM: team}
    resource = "*" if action.startswith("ecs:List") else arns.arn("ecs", f"task/{cluster}/{name}")
    return Need(action, resource, context)


def on_owned(arns: Arns, action: str, resource: str, team: str) -> Need:
    """Return the need to act on a resource whose record names its team; "" is the operator."""
    return Need(action, resource, {OWNER: arns.arn("ecs", f"cluster/{team}")} if team else {})


def on_new_family(arns: Arns, cluster: str, family: str) -> Need:
    """Return the need to run whatever is registered in a family."""
    context = {CLUSTER: arns.arn("ecs", f"cluster/{cluster}")}
    return Need("ecs:RunTask", arns.arn("ecs", f"task-definition/{family}:*"), context)


def on_own_work(who: Principal, arns: Arns, action: str, cluster: str, name: str = "*") -> Need:
    """Return the need to list or look up work at all. What is found must then be filtered."""
    return on_work(arns, action, cluster, next(iter(who.tenant_of(cluster)), ""), name)


def shown_families(who: Principal, state: ClusterState) -> Callable[[str], bool]:
    """Return a filter of the definitions that a caller is shown, by family.

    Definitions hold variables and scripts. So a team is shown only its own, those that a policy lets it run
    or register, and those that run in a cluster that it owns.
    """
    if not who.teams or who.may(Need("synod:DescribeJournal")):
        return lambda _family: True
    resources = (Arn.parse(resource) for statement in who.statements for resource in statement.resources)
    accounts = {"*", *(arn.account for arn in resources if arn and arn.service == "ecs")}

    @cache
    def in_own_clusters() -> set[str]:
        own = list(filter(who.is_member, state.cluster_names()))
        of_services = (view.service.task_definition for cluster in own for view in state.services(cluster))
        of_tasks = (view.task.task_definition for cluster in own for view in state.tasks(cluster))
        return {name.partition(":")[0] for name in chain(of_services, of_tasks)}

    def is_shown(family: str) -> bool:
        if any(fnmatchcase(family, own + end) for own in who.teams for end in NAME_ENDINGS):
            return True
        is_granted = any(
            who.may(Need(action, f"arn:aws:ecs:*:{account}:task-definition/{family}:*"))
            for action in ("ecs:RunTask", "ecs:RegisterTaskDefinition")
            for account in accounts
        )
        return is_granted or family in in_own_clusters()

    return is_shown


def team_in(tags: Iterable[Tag]) -> str:
    return next((tag.value for tag in tags if tag.key == TEAM_TAG), "")


def denied(message: str) -> ApiError:
    return ApiError(DENIED, message, status=403)
