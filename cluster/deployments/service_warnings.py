"""A service's settings that were accepted, and do not have the effect that they have on AWS. PURE.

They cannot be refused: files written for AWS give ids that exist only at AWS, and what a setting names
may come or go later. So the service scheduler announces each as an event. A team reads those, so they name
nothing of other owners. They avoid the word "unable", which ecs-deploy takes for a failed deployment.
A record that is read here belongs in ``schedulers.service.references``, so that its change is noticed.
"""

import re
from collections.abc import Iterator
from itertools import chain, islice

from cluster.kinds import Kind
from cluster.network.aliases import connect_of, namespace_of
from cluster.network.memberships import is_group, network_ids
from cluster.network.names import registries_of
from cluster.network.targets import group_of_arn, has_group
from cluster.records import InstanceStatus, Listener, Service
from cluster.records.balancing import certificate_trouble, is_ssl_policy
from cluster.records.logs import AWSLOGS, group_of
from cluster.records.names import DNS_ATTRIBUTE, DnsMode, ServiceConnect, namespace_id
from cluster.records.tasks import NO_CREDENTIALS
from cluster.state import ClusterState

WARNINGS_MAX = 10
SHOWN_MAX = 120
_SUBNET_ID = re.compile(r"subnet-[0-9a-f]{17}")
"""Any such id may be a default subnet's: those have no record, and depend on the caller's region."""
_NO_DNS = {
    DnsMode.OFF: "runs without --dns; for a local cluster, run `synod up --dns 8600` as root and redeploy",
    DnsMode.UNPRIVILEGED: "does not run as root",
    DnsMode.FAILED: "cannot serve them on port 53; dns.not_for_containers in its log says why",
}


def warnings_of(state: ClusterState, cluster: str, service: Service) -> tuple[str, ...]:
    """Return sentences without their full stop."""
    warnings = chain(
        _network(state, service),
        _names(state, cluster, service),
        _balancing(state, service),
        _logs(state, service),
    )
    return tuple(islice(dict.fromkeys(warnings), WARNINGS_MAX))


def missing_roles(state: ClusterState, cluster: str, name: str) -> list[str]:
    """Return why running tasks have no keys. It reads every task, so the scheduler does not announce it."""
    statuses = (task.status for task in state.service_tasks(cluster, name) if not task.stopped)
    reasons = {it.reason or "" for status in statuses if status for it in status.containers}
    return sorted(it for it in reasons if it.startswith(NO_CREDENTIALS))[:WARNINGS_MAX]


def _logs(state: ClusterState, service: Service) -> Iterator[str]:
    definition = state.definition(service.task_definition)
    for container in definition.record.container_definitions if definition else ():
        logs = container.log_configuration
        if logs and logs.log_driver == AWSLOGS and not group_of(container):
            yield f"container {_quoted(container.name)} has no awslogs-group, so no log group has its output"


def _network(state: ClusterState, service: Service) -> Iterator[str]:
    membership = service.primary.membership if service.primary else None
    for group in network_ids(service, "securityGroups"):
        if membership is None or group not in membership.groups:
            why = "redeploy the service" if is_group(state, group) else "no group has that id"
            yield f"security group {_quoted(group)} is not enforced: {why}"
    for subnet in network_ids(service, "subnets"):
        if subnet not in state.records(Kind.SUBNET) and not _SUBNET_ID.fullmatch(subnet):
            yield f"subnet {_quoted(subnet)} does not exist, and is ignored"


def _names(state: ClusterState, cluster: str, service: Service) -> Iterator[str]:
    connect = connect_of(service)
    needs_dns = connect is not None
    for entry in registries_of(service):
        if registry := state.names.registries.get(entry.registry):
            needs_dns |= bool(registry.record.ttls)
        else:
            yield f"Cloud Map has no service {_quoted(entry.registry_arn)}, so no task is registered there"
    if connect:
        yield from _connect(state, cluster, connect)
    if needs_dns:
        yield from _dns(state, cluster, service)


def _dns(state: ClusterState, cluster: str, service: Service) -> Iterator[str]:
    """Once some agent of the cluster serves DNS, only those that run the service's tasks count."""
    modes = {mode.value for mode in DnsMode if _has_agent(state, cluster, mode)}
    if DnsMode.ON in modes and len(modes) > 1:
        tasks = state.service_tasks(cluster, service.service_name)
        hosts = (state.instance(cluster, task.instance) for task in tasks if not task.stopped)
        modes &= {host.attributes.get(DNS_ATTRIBUTE) for host in hosts if host}
    for mode, why in _NO_DNS.items():
        if mode in modes:
            yield f"Service Connect and Cloud Map names do not resolve in tasks whose agent {why}"


def _has_agent(state: ClusterState, cluster: str, mode: DnsMode) -> bool:
    views = (state.instance(cluster, it) for it in state.instance_ids_with(cluster, DNS_ATTRIBUTE, mode))
    return any(view and view.status is not InstanceStatus.INACTIVE for view in views)


def _connect(state: ClusterState, cluster: str, connect: ServiceConnect) -> Iterator[str]:
    namespace = namespace_of(state, cluster, connect)
    if not namespace:
        yield "Service Connect has no effect: its namespace is missing or unknown"
        return
    is_default = namespace == namespace_of(state, cluster, ServiceConnect())  # ECS creates that one itself
    if not is_default and namespace_id(namespace) not in state.names.namespaces:
        yield f"Cloud Map has no namespace {_quoted(namespace)}; Service Connect uses that name as given"
    if any(port.extra.get("tls") for port in connect.services):
        yield "Service Connect's tls has no effect: connections are forwarded unchanged"
    if not state.balancer_processes and any(port.client_aliases for port in connect.services):
        yield "its Service Connect aliases need a `synod balancer`, and none is running"


def _balancing(state: ClusterState, service: Service) -> Iterator[str]:
    for arn in filter(None, (entry.target_group_arn for entry in service.load_balancers)):
        if not has_group(state, arn):
            yield f"target group {_quoted(arn)} does not exist"
            continue
        group = group_of_arn(arn)
        listeners = [at.record for at in state.forwarding.get(group, {}).values()]
        if not listeners:
            yield f"no listener forwards to target group {group}"
        for listener in sorted(listeners, key=lambda it: (it.port, it.id)):
            yield from (f"the listener on port {listener.port} {it}" for it in _listener(state, listener))


def _listener(state: ClusterState, listener: Listener) -> Iterator[str]:
    if listener.ssl_policy and not is_ssl_policy(listener.ssl_policy):
        yield "has an unknown SslPolicy, and accepts TLS 1.2 and later"
    prefixes = tuple(map(certificate_trouble, listener.certificates))
    if any(it.startswith(prefixes) for at in state.balancer_processes.values() for it in at.record.troubles):
        yield "has a certificate whose secret is missing or unusable; `synod lb list` says why"
    balancer = state.balancers.get(listener.balancer)
    if balancer and not all(is_group(state, it) for it in balancer.record.security_groups):
        yield "is not restricted by one of its load balancer's security groups: no group has that id"


def _quoted(text: str) -> str:
    return repr(text[:SHOWN_MAX])
