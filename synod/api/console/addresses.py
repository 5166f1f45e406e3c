"""A service's addresses: load balancer listeners, or else the ports that its tasks publish."""

from collections import Counter
from collections.abc import Iterator
from itertools import islice

from cluster.network import targets
from cluster.state import ClusterState, Phase, ServiceView
from cluster.status.health import balancer_health
from synod.api.console.rows import Json
from synod.api.console.viewer import BALANCERS, Viewer
from synod.api.elbv2.lookup import default_rule
from synod.api.elbv2.targets import health_in

PUBLISHED_MAX = 6


def of_service(state: ClusterState, viewer: Viewer, view: ServiceView) -> list[Json]:
    """An empty ``host`` is the machine that the browser talks to."""
    balanced = list(_balanced(state, view)) if all(map(viewer.who.may, BALANCERS)) else []
    return balanced or list(islice(_published(state, viewer, view), PUBLISHED_MAX))


def _balanced(state: ClusterState, view: ServiceView) -> Iterator[Json]:
    own = {targets.group_of_arn(entry.target_group_arn) for entry in view.service.load_balancers}
    processes = [at.record for _, at in sorted(state.balancer_processes.items()) if at.record.serves]
    for listener in sorted((at.record for at in state.listeners.values()), key=lambda it: it.port):
        serving = [each for each in processes if listener.port in each.ports]
        for rule in (*listener.rules, default_rule(listener)):
            if groups := own & targets.forwarded_to(rule.actions):
                asked = {each.field: each.values[0] for each in rule.conditions if each.values}
                states = Counter(it["State"] for name in groups for it in health_in(state, name).values())
                yield {
                    "protocol": listener.protocol.lower(),
                    "host": asked.get("host-header") or next((it.reached_at for it in serving), ""),
                    "port": listener.port,
                    "path": asked.get("path-pattern", ""),
                    "balancer": listener.balancer,
                    "unserved": None if serving else _why_unserved(state, listener.port),
                    "states": sorted(states.items()),
                }


def _why_unserved(state: ClusterState, port: int) -> Json:
    health = balancer_health(state, [port], {})
    return {"health": health.state, "reason": health.reason}


def _published(state: ClusterState, viewer: Viewer, view: ServiceView) -> Iterator[Json]:
    for task in state.service_tasks(view.cluster, view.name):
        containers = task.status.containers if task.status and task.phase is Phase.RUNNING else ()
        ports = {(it.host_port, it.protocol): it.bind_ip for c in containers for it in c.network_bindings}
        if ports and viewer.who.may(viewer.in_state(state, "tasks", task.id)):
            machine = targets.address_of(state.instance(task.cluster, task.instance))
            for (port, protocol), bound in ports.items():
                host = machine if bound in ("", "0.0.0.0", "::") else bound
                if port:
                    yield {"protocol": str(protocol), "host": host, "port": port, "path": "", "task": task.id}
