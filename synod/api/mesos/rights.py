"""Permissions on frameworks: the same as the caller's ECS permissions on their tasks.

Everything here raises ``ApiError``.
"""

from cluster.records import TaskDefinition
from cluster.records.frameworks import Framework
from synod.api.auth.policy.charging import Payer, denied, on_work, payer_of, stored_payer
from synod.api.auth.policy.needs import Need
from synod.api.auth.policy.principals import ROOT
from synod.api.auth.policy.tenants import CLUSTER
from synod.api.console.wire import call_of
from synod.api.core.routes import Visit
from synod.api.ecs import rights
from synod.api.ecs.arns import EcsArns
from synod.api.mesos.registration import family_of
from synod.api.secretsmanager.lookup import exactly


def payer_for(visit: Visit, cluster: str, role: str) -> Payer:
    """A role that names a team with a share is charged to it, any other to the caller's own team."""
    state = visit.api.live.state
    return payer_of(visit.who, state, cluster, role if role in state.shares(cluster) else "")


def family_for(visit: Visit, cluster: str, framework: Framework) -> str:
    """A team that has a cluster of its own is named like it."""
    family = family_of(framework.name, framework.team)
    is_own = framework.team or visit.may(_on_family(visit, "RegisterTaskDefinition", cluster, family))
    return family if is_own else family_of(framework.name, cluster)


def require_driving(visit: Visit, cluster: str, framework: Framework) -> None:
    """Require what it takes to subscribe as a framework and make its calls."""
    who = visit.who
    if who is ROOT:
        return
    visit.require(
        _on_family(visit, "RunTask", cluster, family_for(visit, cluster, framework)),
        on_work(visit.api.arns(EcsArns), "ecs:DescribeTasks", cluster, framework.team),
    )
    if framework.owner not in ("", who.name) or (who.tenant_of(cluster) and not framework.confined):
        raise denied(f"This framework was registered by another user than {who.label}.")


def require_stopping(visit: Visit, cluster: str, framework: Framework, task: str = "*") -> None:
    visit.require(on_work(visit.api.arns(EcsArns), "ecs:StopTask", cluster, framework.team, task))


async def require_running(
    visit: Visit, cluster: str, framework: Framework, definition: TaskDefinition
) -> None:
    """Require what RunTask does, and RegisterTaskDefinition for a definition that has no revision yet."""
    state, arns, teams = visit.api.live.state, visit.api.arns(EcsArns), visit.api.teams.names()
    stored_payer(state, cluster, framework.team, framework.confined).check(definition)
    if visit.who is ROOT:
        return
    if definition.revision:
        needs = list(rights.to_run(state, arns, cluster, definition.name, None, teams))
    else:
        register = _on_family(visit, "RegisterTaskDefinition", cluster, definition.family)
        needs = [register, *rights.to_run_new(state, arns, cluster, definition, teams)]
    visit.require(*[await exactly(call_of(visit), need) for need in needs])


def _on_family(visit: Visit, action: str, cluster: str, family: str) -> Need:
    arns = visit.api.arns(EcsArns)
    context = {CLUSTER: arns.cluster(cluster)} if action == "RunTask" else {}
    return Need(f"ecs:{action}", arns.definition(f"{family}:*"), context)
