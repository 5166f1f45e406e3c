"""EC2, as far as programs ask it where machines and tasks are."""

from __future__ import annotations

from api.auth.policy.builtin import Permissions
from api.auth.policy.needs import by_action
from api.aws import errors
from api.aws.arns import Arns
from api.core.calls import Service
from api.ec2.instances import describe_instances
from api.ec2.interfaces import describe_network_interfaces

_HANDLERS = {
    "DescribeInstances": describe_instances,
    "DescribeNetworkInterfaces": describe_network_interfaces,
}

SERVICE = Service(
    name="ec2",
    version="2016-11-15",
    handlers=_HANDLERS,
    arns=Arns,
    permissions=Permissions(
        read=[f"ec2:{name}" for name in _HANDLERS], shared=["ec2:DescribeNetworkInterfaces"]
    ),
    rights=dict.fromkeys(_HANDLERS, by_action("ec2")),
    errors={errors.DENIED: "UnauthorizedOperation"},
)
