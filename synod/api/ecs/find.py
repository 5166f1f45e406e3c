"""Finds what a call names: its cluster, instances, tasks, a task definition. Raises ECS's errors."""

from collections.abc import Callable, Iterable, Sequence
from functools import partial

from cluster.pools.provisioning import any_task
from cluster.records import ClusterStatus, DefinitionStatus, Tag, TaskDefinition
from cluster.state import At, ClusterState
from journal.util.lazy import dataclass
from synod.api.auth.policy.needs import Need
from synod.api.auth.policy.tenants import CLUSTER
from synod.api.aws import tags
from synod.api.aws.errors import ApiError
from synod.api.ecs.arns import EcsArns
from synod.api.ecs.calls import Call
from synod.api.ecs.errors import client, cluster_not_found, invalid, service_not_found

Failure = dict[str, str]
type FailureOf[V] = Callable[[V], Failure | None]
"""Says why something that exists is one of a batch call's ``failures`` all the same."""


def cluster_of(call: Call) -> str:
    """Return the name of the call's cluster, which is ACTIVE. Raises ``ApiError``."""
    name = call.arns.read_cluster(call.get("cluster"))
    require_cluster(call.state, name)
    return name


def require_cluster(state: ClusterState, name: str) -> None:
    """Raise ``ClusterNotFoundException`` unless there is an ACTIVE cluster of that name."""
    at = state.cluster(name)
    if at is None:
        raise cluster_not_found(subject=name)
    if at.record.status is not ClusterStatus.ACTIVE:
        raise cluster_not_found("The referenced cluster was inactive.", subject=name)


def only_teams(call: Call, cluster: str, resource: str = "*") -> tuple[str, ...] | None:
    """Return the teams to whose work a tenant's call is limited; None if policies allow it more."""
    own = call.who.tenant_of(cluster)
    if not own:
        return None
    need = Need(f"ecs:{call.operation}", resource, {CLUSTER: call.arns.cluster(cluster)})
    return None if call.who._replace(live=None).may(need) else own


@dataclass(frozen=True, slots=True)
class Finder[V]:
    """Finds one kind of resource in a cluster, by name or ARN. INACTIVE ones are found too."""

    read: Callable[[EcsArns, str, str], str | None]
    arn: Callable[[EcsArns, str, str], str]
    view: Callable[[ClusterState, str, str], V | None]
    not_found: Callable[[], ApiError]
    team: Callable[[V], str] | None = None
    """Another team's is not found: a name may have changed hands since the call was authorized."""

    def get(self, call: Call, cluster: str, given: str) -> V | None:
        name = self.read(call.arns, given, cluster)
        view = self.view(call.state, cluster, name) if name else None
        if name and view is not None and self.team is not None:
            teams = only_teams(call, cluster, self.arn(call.arns, cluster, name))
            return view if teams is None or self.team(view) in teams else None
        return view

    def require(self, call: Call, cluster: str, given: str) -> V:
        if (view := self.get(call, cluster, given)) is None:
            raise self.not_found()
        return view

    def each(
        self, call: Call, cluster: str, named: Sequence[str], failure_of: FailureOf[V] | None = None
    ) -> tuple[list[V], list[Failure]]:
        arns = {given: self.arn(call.arns, cluster, given.rpartition("/")[2]) for given in named}
        return found_and_missing(((arns[it], self.get(call, cluster, it)) for it in named), failure_of)


INSTANCES = Finder(
    EcsArns.read_instance,
    EcsArns.instance,
    ClusterState.instance,
    partial(invalid, "Could not find container instance."),
)
TASKS = Finder(
    EcsArns.read_task,
    EcsArns.task,
    any_task,
    partial(invalid, "The referenced task was not found."),
    lambda view: view.task.team,
)
SERVICES = Finder(
    EcsArns.read_service,
    EcsArns.service,
    ClusterState.service,
    service_not_found,
    lambda view: view.service.team,
)


def found_and_missing[V](
    results: Iterable[tuple[str, V | None]], failure_of: FailureOf[V] | None = None
) -> tuple[list[V], list[Failure]]:
    """Split what a batch call looked up, by ARN, into what it can use and ``failures``."""
    usable, failures = [], []
    for arn, found in results:
        if found is None:
            failures.append({"arn": arn, "reason": "MISSING"})
        elif failure := failure_of and failure_of(found):
            failures.append({"arn": arn, **failure})
        else:
            usable.append(found)
    return usable, failures


def definition_at(call: Call, given: str) -> At[TaskDefinition] | None:
    """Return any revision, ACTIVE or not; of a bare family, the latest ACTIVE one."""
    return call.state.definition(call.arns.read_definition(given))


def definition_of(state: ClusterState, arns: EcsArns, given: str) -> TaskDefinition:
    """Return the ACTIVE task definition of ``family``, ``family:revision`` or an ARN, to run it."""
    at = state.definition(arns.read_definition(given))
    if at is None:
        raise client("TaskDefinition not found.", subject=given)
    if at.record.status is not DefinitionStatus.ACTIVE:
        raise client("TaskDefinition is inactive", subject=given)
    return at.record


def tags_of(call: Call, before: tuple[Tag, ...] = ()) -> tuple[Tag, ...]:
    """Return ``before`` with the call's ``tags`` added and its ``tagKeys`` removed. Raises ``ApiError``."""
    return tags.merge(before, call.get("tags", ()), call.get("tagKeys", ()), allow_duplicates=False)
