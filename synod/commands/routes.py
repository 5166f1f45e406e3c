"""The operation of ``synod lb list``: where requests go, and the balancers that serve them."""

from collections import Counter
from collections.abc import Iterator

from cluster.network.targets import forwarded_to
from cluster.state import ClusterState
from cluster.status.health import State, balancer_health, balancer_names, process_health
from synod.api.console.viewer import BALANCERS
from synod.api.elbv2.lookup import default_rule
from synod.api.elbv2.targets import health_in
from synod.commands.session import Json, Session


async def list_routes(session: Session, *, port: int | None = None) -> Json:
    await session.permissions.require_all(BALANCERS)
    state = (await session.feed()).state
    return {"routes": list(_routes(state, port)), "balancers": list(_balancers(state))}


def _routes(state: ClusterState, port: int | None) -> Iterator[Json]:
    for listener in sorted((at.record for at in state.listeners.values()), key=lambda one: one.port):
        for rule in (*listener.rules, default_rule(listener)) if port in (None, listener.port) else ():
            groups = [to.group for action in rule.actions for to in action.forward]
            states = {
                name: Counter(one["State"] for one in health_in(state, name).values()) for name in groups
            }
            weighted = {name: states[name] for name in forwarded_to(rule.actions)}
            health = balancer_health(state, [listener.port], weighted)
            yield {
                "port": listener.port,
                "protocol": listener.protocol,
                "requests": " ".join("|".join(each.values) for each in rule.conditions) or "*",
                "to": " ".join(groups or (str(action.config.get("StatusCode")) for action in rule.actions)),
                "targets": sum(states.values(), Counter[str]()),
                "health": str(health.state),
                "health_reason": health.reason,
            }


def _balancers(state: ClusterState) -> Iterator[Json]:
    for name in balancer_names(state):
        at, health = state.balancer_processes.get(name), process_health(state, name)
        yield {
            "name": name,
            "state": str(
                State.SERVING if health.state is State.DEGRADED else health.state
            ),  # scripts test for it
            "at": at.record.reached_at if at else "",
            "holds": len(state.holds.get(name, ())),
            "trouble": health.reason,
            "health": str(health.state),
        }
