"""Permissions for each ELBv2 operation: its action on each resource it names. Reading is all or nothing."""

from collections.abc import Iterator

from synod.api.auth.policy.builtin import Permissions
from synod.api.auth.policy.needs import Need
from synod.api.ec2.rights import to_join
from synod.api.ecs.rights import to_read
from synod.api.elbv2.lookup import SERVICE, Call, resource_of, subnets_in


def needs(call: Call) -> Iterator[Need]:
    action = f"{SERVICE}:{call.operation}"
    if call.operation.startswith("Describe"):
        yield Need(action)
        return
    for resource in [resource_of(arn) for arn in _named(call) if arn] or ["*"]:
        yield Need(action, call.arns.arn(SERVICE, resource))
    if call.operation == "RegisterTargets":  # a balancer reaches every cluster, and its own loopback
        yield Need("synod:RegisterAddress")
    yield from to_join(call, call.get("SecurityGroups", []), subnets_in(call))
    for certificate in call.get("Certificates", []):
        yield from to_read(call.arns, certificate.get("CertificateArn", ""))


def _named(call: Call) -> Iterator[str | None]:
    if call.operation == "CreateLoadBalancer":
        yield f"loadbalancer/{call.get('Type', 'application')[:3]}/{call.get('Name')}/*"
    if call.operation == "CreateTargetGroup":
        yield f"targetgroup/{call.get('Name')}/*"
    yield from map(call.get, ("LoadBalancerArn", "ListenerArn", "RuleArn", "TargetGroupArn"))
    yield from call.get("ResourceArns", [])
    yield from (pair.get("RuleArn") for pair in call.get("RulePriorities", []))
    # Who forwards to a group opens it to the world.
    for action in call.get("Actions") or call.get("DefaultActions", []):
        for forward in (action, *action.get("ForwardConfig", {}).get("TargetGroups", [])):
            yield forward.get("TargetGroupArn")


_OF_BALANCERS = (
    f"{what}/{kind}/" for what in ("loadbalancer", "listener", "listener-rule") for kind in ("app", "net")
)
PERMISSIONS = Permissions(
    read=["elasticloadbalancing:Describe*"],
    shared=["elasticloadbalancing:Describe*"],
    named={"elasticloadbalancing:*": ["targetgroup/", *_OF_BALANCERS]},
)
