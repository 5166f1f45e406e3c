"""The protections of AWS, Mesos and Marathon that Synod cannot give. PURE.

A request for one is refused, unless an operator has accepted it as unenforced for the whole cluster.
"""

from enum import StrEnum
from typing import Self

from cluster.codec import Record
from journal.util.lazy import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Acceptance(Record):
    """An operator's consent that the protection in its key is not enforced."""

    accepted_at: float = 0.0


class Protection(StrEnum):
    """Its value is the name that an operator accepts."""

    asked_by: str
    """The requests that ask for it, for the manual."""
    why: str
    """Why it is not enforced, and what to do instead."""

    def __new__(cls, name: str, asked_by: str, why: str) -> Self:
        protection = str.__new__(cls, name)
        protection._value_, protection.asked_by, protection.why = name, asked_by, why
        return protection

    ACCESS_LOGS = (
        "access-logs",
        "a load balancer's `*_logs.s3.enabled`",
        "balancers write no access logs; log requests in the tasks",
    )
    ACCOUNT_SETTINGS = (
        "account-settings",
        "turning on `fargateFIPSMode`, `guardDutyActivate` or `tagResourceAuthorization`",
        "there is no FIPS mode, no GuardDuty and no authorization of tags",
    )
    ALARM_ACTIONS = (
        "alarm-actions",
        "an alarm's action that names an SNS topic",
        "there is no SNS, so nobody is notified; send the alarm's events to a target with an event rule",
    )
    ALARM_METRICS = (
        "alarm-metrics",
        "an alarm on a metric in `AWS/` that Synod does not publish",
        "the metric will never have data; see `synod metric list`",
    )
    APP_MESH = "app-mesh", "", "no traffic is redirected to the proxy; use Service Connect"
    BALANCER_ATTRIBUTES = (
        "balancer-attributes",
        "[some attributes](load-balancers.md#elbv2) of load balancers and target groups",
        "balancers behave as with the attribute's default",
    )
    BATCH_CAPACITY = (
        "batch-capacity",
        "a job queue with environments in several clusters; a job that is charged to a team's own quota",
        "a job waits in one cluster, and counts against one quota; see `synod quota list`",
    )
    BATCH_MACHINES = (
        "batch-machines",
        "",
        "the pool and its provider decide on machines; see `synod pool show`",
    )
    BATCH_SECURITY_GROUPS = (
        "batch-security-groups",
        "`securityGroupIds` of an EC2 or SPOT compute environment",
        "security groups restrict only Fargate jobs",
    )
    CREDENTIAL_SPECS = "credential-specs", "", "tasks get no Active Directory credentials; use secrets"
    EXEC_LOGS = "exec-logs", "", "there is no transcript of exec; the audit log has its commands"
    FIXED_ADDRESSES = "fixed-addresses", "", "a load balancer has the addresses of the machines that serve it"
    KMS = (
        "kms",
        "a queue's `KmsMasterKeyId`",
        "there is no KMS; secrets, and queues with SqsManagedSseEnabled, have the cluster's key; for logs and"
        " tasks' files, encrypt the disks",
    )
    MARATHON_SCHEDULING = (
        "marathon-scheduling",
        "Marathon's backoff settings, `killSelection`, `unreachableStrategy`, and the number of `GROUP_BY`",
        "the scheduler has its own backoff, order of stopping, spreading and `--grace`",
    )
    MESOS_KILL_POLICY = (
        "mesos-kill-policy",
        "a KILL with a longer grace period than its task's",
        "a task gets the grace period that it was launched with",
    )
    MOUNT_SECURITY = (
        "mount-security",
        "",
        "tasks use the machine's own mount; mount it with TLS and credentials",
    )
    SERVICE_CONNECT_OPTIONS = (
        "service-connect-options",
        "",
        "Service Connect forwards TCP connections unchanged",
    )
    SERVICE_CONNECT_TLS = (
        "service-connect-tls",
        "",
        "Service Connect encrypts nothing; use `--wireguard always`",
    )
    TLS_CIPHERS = (
        "tls-ciphers",
        "an `SslPolicy` that restricts ciphers (`FS`, `FIPS`, `Res`, `PQ`)",
        "only the policy's TLS version applies; ELBSecurityPolicy-TLS13-1-3-2021-06 limits ciphers",
    )
    UNKNOWN_ALARMS = (
        "unknown-alarms",
        "a name in `deploymentConfiguration.alarms` that no alarm has",
        "no alarm has that name, so it would stop no deployment; create the alarm first",
    )
    UNKNOWN_CLOUD_MAP = (
        "unknown-cloud-map",
        "a registry, or the ARN of a Service Connect namespace, while there is no namespace or balancer",
        "Cloud Map has nothing with that id, so no task is registered",
    )
    UNKNOWN_SECURITY_GROUPS = (
        "unknown-security-groups",
        "the id of a security group that does not exist here",
        "no security group has that id, so it would restrict nothing",
    )
    UNKNOWN_TARGET_GROUPS = (
        "unknown-target-groups",
        "a service's `loadBalancers` while there is no load balancer; an unknown group in `ResourceLabel`",
        "no such target group exists, so it has no requests",
    )
    VPC_ISOLATION = (
        "vpc-isolation",
        "creating a VPC; taking a default route, a gateway or a network ACL's rule away from a subnet",
        "VPCs, subnets and routes neither isolate nor place tasks; use security groups and constraints",
    )


_SERVED = {
    "routing.http.desync_mitigation_mode": ("monitor", "defensive"),
    "preserve_client_ip.enabled": ("false",),
    "routing.http.x_amzn_tls_version_and_cipher_suite.enabled": ("false",),
    "routing.http2.enabled": ("true",),
    "target_group_health.unhealthy_state_routing.minimum_healthy_targets.count": ("1",),
    "target_group_health.unhealthy_state_routing.minimum_healthy_targets.percentage": ("off",),
}
"""The harmless values of attributes that balancers do not read, and that would change a request's result."""


def of_attribute(key: str, value: str) -> Protection | None:
    """Return what an attribute of a load balancer or a target group asks for, if Synod cannot give it."""
    if key.endswith("_logs.s3.enabled") and value == "true":
        return Protection.ACCESS_LOGS
    return None if value in _SERVED.get(key, (value,)) else Protection.BALANCER_ATTRIBUTES
