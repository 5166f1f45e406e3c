"""Every kind of record, declared once. PURE.

From these follow ``cluster.keys.parse``, the tables of ``ClusterState``, the permissions in
``cluster.access.roles``, what the API's reset deletes, and the tables in ``docs/reference/options.md``.
"""

import hashlib
import re
from enum import StrEnum
from functools import cached_property
from importlib import import_module
from typing import Any, Self

from journal.util.lazy import dataclass
lazy from cluster.codec import Record

NAME = re.compile(r"[A-Za-z0-9_-]{1,255}")
"""Names never hold a slash, so a key splits in one way only."""
PLACEHOLDER = re.compile(r"<([^>]+)>")


class NameInvalid(ValueError):
    """A name that ECS would refuse, and that could not be a part of a key."""


def check_name(name: str, what: str) -> str:
    """Return ``name``. Raises ``NameInvalid`` unless it is 1 to 255 letters, digits, ``-`` and ``_``."""
    if not NAME.fullmatch(name):
        raise NameInvalid(f"{what} {name!r} is not 1 to 255 letters, digits, hyphens and underscores")
    return name


def digest(text: str) -> str:
    return hashlib.sha256(text.encode("utf-8", "surrogatepass")).hexdigest()


@dataclass(frozen=True)
class Declaration:
    """One kind of record. Nodes and operators may write every kind, and all roles but agents may read it."""

    pattern: str
    """Of its keys. ``<digest>`` stands for the hash of any text, every other placeholder for a name."""
    record: str
    """Its class, below the package ``cluster``; empty if it has none. A string, so that a command that only
    builds keys does not import every record."""
    holds: str
    named_by: str = ""
    """The field of the record that must equal the last name in its key."""
    replicated: bool = True
    """Whether it is part of ``ClusterState``. Other kinds are read on demand (``cluster.update.Table``)."""
    reset: bool = True
    """Whether ``POST /_synod/reset`` deletes it."""
    api: bool = True
    """Whether the API may write it, along with all other keys of the same first segment."""
    scheduler: str = ""
    agent: str = ""
    balancer: str = ""
    """How each role may write it: ``put delete``, or several rules, ``delete; create, as taken in`` (see
    ``cluster.access.roles.Write``). An agent writes its own ``<instance>``, a balancer its ``<process>``."""
    agent_reads: str = ""
    """The pattern of ``cluster.access.roles`` by which agents may read it."""


def _on_demand(pattern: str, record: str, holds: str, **options: Any) -> Declaration:
    return Declaration(pattern, record, holds, replicated=False, **options)


class Kind(StrEnum):
    """The kinds of records."""

    declared: Declaration

    def __new__(cls, value: str, declared: Declaration) -> Self:
        kind = str.__new__(cls, value)
        kind._value_, kind.declared = value, declared
        return kind

    # fmt: off
    # Clusters and container instances
    CLUSTER = "cluster", Declaration(
        "cluster/<cluster>", "records.Cluster", "status, settings, tags", agent="create, as a bare name",
        agent_reads="cluster/*")
    INSTANCE = "instance", Declaration(
        "cluster/<cluster>/instance/<instance>", "records.ContainerInstance",
        "the agent's registration; operators set its status", agent="put",
        scheduler="put, of a pool machine's status", agent_reads="cluster/*/instance/**")
    SETTINGS = "settings", Declaration(
        "cluster/<cluster>/settings/<instance>", "records.InstanceSettings", "custom attributes and tags",
        agent_reads="cluster/*/settings/{self}")
    CAPACITY = "capacity", Declaration(
        "cluster/<cluster>/capacity/<instance>", "records.Capacity",
        "unclaimed resources and taken ports; put at registration, then only adjusted", scheduler="change",
        agent="put change", agent_reads="cluster/*/capacity/{self}")
    ALIVE = "alive", Declaration(
        "cluster/<cluster>/alive/<instance>", "records.Alive", "the agent is connected; bound to its lease",
        agent="put", agent_reads="cluster/*/alive/{self}")
    AWAY = "away", Declaration(
        "cluster/<cluster>/away/<instance>", "records.Away", "since when the agent is disconnected",
        scheduler="put delete")
    INVENTORY = "inventory", Declaration(
        "cluster/<cluster>/inventory/<instance>", "records.VolumeInventory",
        "the named volumes on the machine", agent="put", agent_reads="cluster/*/inventory/{self}")
    VOLUME = "volume", Declaration(
        "cluster/<cluster>/volume/<volume>", "records.VolumeHome",
        "where a pinned volume lives; written with its first task", scheduler="put",
        agent_reads="cluster/*/volume/**")
    BACKUP_PLAN = "backup plan", Declaration(
        "cluster/<cluster>/backup/<volume>", "records.backups.BackupPlan",
        "how and when a volume is backed up")
    BACKUP_RUN = "backup run", Declaration(
        "cluster/<cluster>/backuprun/<instance>/<backup run>", "records.backups.BackupRun",
        "an agent is to save, restore or list a volume's snapshots; and the outcome", scheduler="put delete",
        agent_reads="cluster/*/backuprun/{self}/**")
    BACKUP_REPORT = "backup report", Declaration(
        "cluster/<cluster>/backupreport/<instance>/<backup run>", "records.backups.BackupReport",
        "how far the agent is with that", scheduler="delete", agent="put",
        agent_reads="cluster/*/backupreport/{self}/**")

    # Tasks, and what starts them
    TASK = "task", Declaration(
        "cluster/<cluster>/task/<instance>/<task>", "records.Task", "a task's desired state and its claim",
        scheduler="put", agent="delete; create, as taken in", agent_reads="cluster/*/task/{self}/**")
    STATUS = "status", Declaration(
        "cluster/<cluster>/status/<instance>/<task>", "records.TaskStatus", "a task's observed state",
        agent="put delete", agent_reads="cluster/*/status/{self}/**")
    SERVICE = "service", Declaration(
        "cluster/<cluster>/service/<service>", "records.Service", "a service's desired state",
        named_by="service_name", scheduler="put", agent_reads="cluster/*/service/*")
    ROLLOUT = "rollout", Declaration(
        "cluster/<cluster>/service/<service>/rollout", "records.Rollout",
        "the progress of its deployments, and its events", scheduler="put")
    SERVICE_TASK = "service task", Declaration(
        "cluster/<cluster>/service/<service>/task/<task>", "records.ServiceTask",
        "the index of its tasks; put with a task, deleted with the report that it stopped",
        scheduler="put delete", agent="delete, of its own tasks", agent_reads="cluster/*/service/*/task/*")
    PREPARATION = "preparation", Declaration(
        "cluster/<cluster>/prepare/<instance>/<service>", "records.preparations.Preparation",
        "a machine is to get what the service's next task needs", scheduler="put delete",
        agent_reads="cluster/*/prepare/**")
    PREPARED = "prepared", Declaration(
        "cluster/<cluster>/prepared/<instance>/<service>", "records.preparations.Prepared",
        "how far it is with that", scheduler="delete", agent="put")
    SCALING = "scaling", Declaration(
        "cluster/<cluster>/scaling/<service>", "records.scaling.Scaling",
        "a service's bounds, scaling policies and scheduled actions", scheduler="put delete")
    SCALING_STATUS = "scaling status", Declaration(
        "cluster/<cluster>/scaling/<service>/status", "records.scaling.ScalingStatus",
        "its cooldowns and latest scaling activities", scheduler="put delete")
    PROJECT = "project", Declaration(
        "cluster/<cluster>/project/<project>", "records.projects.Project",
        "the services of a Compose project", named_by="name")
    TOKEN = "token", Declaration(
        "cluster/<cluster>/token/<digest>", "records.Token",
        "the result of the request with this `clientToken`")
    QUEUE = "queue", Declaration(
        "cluster/<cluster>/queue/<queued run>", "records.QueuedRun",
        "tasks that wait for capacity; names sort by priority and age", scheduler="put delete")
    SLOT = "slot", Declaration(
        "cluster/<cluster>/slot/<scheduler>/<slot>", "records.Slot",
        "a place that a third-party scheduler fills with one task", scheduler="put delete")
    SCHEDULE = "schedule", Declaration(
        "cluster/<cluster>/schedule/<schedule>", "records.Schedule", "what to run, and when",
        scheduler="delete")
    SCHEDULE_PROGRESS = "schedule progress", Declaration(
        "cluster/<cluster>/schedule/<schedule>/progress", "records.ScheduleProgress",
        "up to when its runs are decided", scheduler="put delete")
    SCHEDULED_RUN = "scheduled run", Declaration(
        "cluster/<cluster>/schedule/<schedule>/run/<scheduled run>", "records.ScheduledRun",
        "the outcome of one run, named by its due time", scheduler="put delete")
    TASK_DEFINITION = "taskdef", Declaration(
        "taskdef/<family>/<revision>", "records.TaskDefinition", "a task definition",
        named_by="revision",
        agent="create, as INACTIVE", agent_reads="taskdef/**")
    ACCOUNT = "account", Declaration(
        "account/<account setting>", "records.AccountSetting",
        "the default; a principal's own is at `/<digest>` below it")
    ACCEPTANCE = "acceptance", Declaration(
        "unenforced/<protection>", "records.protections.Acceptance",
        "an operator has accepted that this protection is not enforced", reset=False)

    # Jobs, and teams that share a cluster
    JOB = "job", Declaration(
        "cluster/<cluster>/job/<job>", "records.jobs.Job", "a graph of steps, as it was submitted",
        scheduler="put delete", agent_reads="cluster/*/job/**")
    JOB_STATUS = "job status", Declaration(
        "cluster/<cluster>/job/<job>/status", "records.jobs.JobStatus", "the state of the whole job",
        scheduler="put")
    STEP = "step", Declaration(
        "cluster/<cluster>/job/<job>/step/<step>", "records.jobs.StepProgress",
        "which tasks of a step have begun and ended, as ranges", scheduler="put")
    OPEN_ATTEMPT = "open attempt", Declaration(
        "cluster/<cluster>/job/<job>/open/<task>", "records.jobs.Attempt",
        "an attempt that runs, or a retry that waits", named_by="task", scheduler="put")
    JOB_DATA = "job data", Declaration(
        "cluster/<cluster>/job/<job>/data/<instance>", "records.jobs.JobData",
        "a pool's machine has an output or a checkpoint", scheduler="put")
    ATTEMPT = "attempt", _on_demand(
        "attempt/<cluster>/<job>/<step>/<index>/<number>", "records.jobs.Attempt",
        "the outcome of an attempt; written once", scheduler="create", agent_reads="attempt/**")
    JOB_TEMPLATE = "job template", Declaration(
        "cluster/<cluster>/template/<job template>", "records.jobs.Job", "a job that event rules submit")
    BUNDLE = "bundle", Declaration(
        "cluster/<cluster>/bundle/<team>/<bundle>", "records.bundles.Bundle",
        "which agents have the files of jobs and projects; named by hashes", named_by="digest",
        agent_reads="cluster/*/bundle/**")
    CHECKPOINT = "checkpoint", Declaration(
        "cluster/<cluster>/checkpoint/<instance>/<task>", "records.bundles.Bundle",
        "the same for the checkpoint of a running task", agent="put", agent_reads="cluster/*/checkpoint/**")
    RESULTS = "results", Declaration(
        "cluster/<cluster>/results/<job>/<results>", "records.bundles.Bundle",
        "the same for the results of a step that one agent saved and one other copied; named by a hash",
        scheduler="put", agent_reads="cluster/*/results/**")
    SHARE = "share", Declaration(
        "cluster/<cluster>/share/<team>", "records.shares.Share", "a team's weight, guarantee and maximum",
        agent_reads="cluster/*/share/*")
    USAGE = "usage", Declaration(
        "cluster/<cluster>/usage/<month>/<team>", "records.usage.Usage",
        "what the deleted jobs of a team took; named by a hash", scheduler="put change")
    QUOTA = "quota", Declaration(
        "cluster/<cluster>/quota/<team>", "records.shares.Quota",
        "what a team may still claim; only adjusted", scheduler="put change", agent="change")
    CHARGE = "charge", Declaration(
        "cluster/<cluster>/charge/<instance>/<task>", "records.shares.Charge",
        "what a task took from a quota; deleted when that is given back", scheduler="put delete",
        agent="delete")
    HOLD = "hold", Declaration(
        "cluster/<cluster>/hold/<instance>/<hold>", "records.shares.Hold",
        "room that is kept for waiting tasks, until a deadline", scheduler="put delete")
    HOLD_GUARD = "hold guard", Declaration(
        "cluster/<cluster>/guard/<guard>", "records.shares.HoldGuard",
        "written with new holds, so that two schedulers do not both take them", scheduler="put")

    # Pools of machines
    POOL = "pool", Declaration(
        "pool/<pool>", "records.pools.CapacityProvider", "a capacity provider: its bounds and how it scales",
        named_by="name")
    POOL_STATUS = "pool status", Declaration(
        "cluster/<cluster>/pool/<pool>", "records.pools.PoolStatus",
        "the latest decisions on a pool; each is conditional on it", scheduler="put delete")
    MACHINE = "machine", Declaration(
        "cluster/<cluster>/pool/<pool>/machine/<machine>", "records.pools.Machine",
        "a host that was requested from the pool's provider", named_by="name", scheduler="put delete")

    # Mesos frameworks
    FRAMEWORK = "framework", Declaration(
        "cluster/<cluster>/framework/<framework>", "records.frameworks.Framework", "a Mesos framework",
        scheduler="put delete")
    SUBSCRIPTION = "subscription", Declaration(
        "cluster/<cluster>/subscription/<framework>", "records.frameworks.Subscription",
        "the framework is connected; bound to a lease", scheduler="delete")
    FRAMEWORK_NOTICE = "framework notice", Declaration(
        "cluster/<cluster>/notice/<framework>/<number>", "records.frameworks.Notice",
        "replies on their way to the process that serves its stream; bound to that lease")
    OFFER_FILTER = "offer filter", Declaration(
        "cluster/<cluster>/filter/<framework>/<instance>", "records.frameworks.OfferFilter",
        "room that it has declined", scheduler="put delete")
    LAUNCHED_TASK = "launched task", Declaration(
        "cluster/<cluster>/launched/<framework>/<digest>", "records.frameworks.LaunchedTask",
        "its task of this id, until the end is acknowledged", scheduler="delete")
    LAUNCHED_EXECUTOR = "launched executor", Declaration(
        "cluster/<cluster>/executor/<framework>/<digest>", "records.frameworks.LaunchedExecutor",
        "its executor of this instance and id", scheduler="delete")
    LAUNCH = "launch", _on_demand(
        "launch/<cluster>/<instance>/<task>", "records.frameworks.Launch",
        "a task or an executor, as the framework described it", scheduler="delete",
        agent_reads="launch/*/{self}/**")
    EXECUTOR_EVENT = "executor event", Declaration(
        "cluster/<cluster>/outbox/<instance>/<task>/<number>", "records.frameworks.ExecutorEvent",
        "an executor's update or message, on its way to the framework", scheduler="delete",
        agent="create; delete", agent_reads="cluster/*/outbox/{self}/**")
    FRAMEWORK_MESSAGE = "framework message", Declaration(
        "cluster/<cluster>/inbox/<instance>/<task>/<number>", "records.frameworks.FrameworkMessage",
        "a message on its way to an executor", scheduler="delete", agent="delete",
        agent_reads="cluster/*/inbox/{self}/**")

    # Marathon
    APP = "app", Declaration(
        "cluster/<cluster>/marathon/app/<service>", "records.marathon.App", "the service is a Marathon app",
        scheduler="delete")
    APP_VERSION = "app version", Declaration(
        "cluster/<cluster>/marathon/app/<service>/<number>", "records.marathon.AppVersion",
        "the app as it was described at one time", scheduler="delete")
    APP_GROUP = "app group", Declaration(
        "cluster/<cluster>/marathon/group/<app group>", "records.marathon.AppGroup",
        "a group's dependencies", scheduler="delete")
    APP_DEPLOYMENT = "app deployment", Declaration(
        "cluster/<cluster>/marathon/deployment/<app deployment>", "records.marathon.AppDeployment",
        "a change of apps, in steps", scheduler="put delete")

    # AWS Batch
    JOB_DEFINITION = "job definition", Declaration(
        "batch/definition/<job definition>", "records.batch.JobDefinition",
        "one revision of a job definition, as `NAME-REVISION`", named_by="id")
    COMPUTE_ENVIRONMENT = "compute environment", Declaration(
        "batch/environment/<compute environment>", "records.batch.ComputeEnvironment",
        "the cluster, limit and network of its queues' jobs", named_by="name")
    JOB_QUEUE = "job queue", Declaration(
        "batch/queue/<job queue>", "records.batch.JobQueue", "the cluster and priority of a queue's jobs")
    SCHEDULING_POLICY = "scheduling policy", Declaration(
        "batch/policy/<scheduling policy>", "records.batch.SchedulingPolicy",
        "makes a queue's share identifiers take turns")

    # CloudWatch's alarms
    ALARM = "alarm", Declaration("alarm/rule/<digest>", "records.alarms.Alarm", "an alarm on a metric")
    COMPOSITE_ALARM = "composite alarm", Declaration(
        "alarm/composite/<digest>", "records.alarms.CompositeAlarm", "an alarm on other alarms")
    ALARM_STATE = "alarm state", Declaration(
        "alarm/state/<digest>", "records.alarms.AlarmState", "its state; written when that changes")
    ALARM_HISTORY = "alarm history", _on_demand(
        "alarmhistory/<digest>/<number>", "records.alarms.AlarmHistoryItem", "one of its latest changes")

    # Load balancers
    SEEN_TARGETS = "target", Declaration(
        "cluster/<cluster>/target/<instance>/<task>/<process>", "records.SeenTargets",
        "a balancer's hold on a task, and the task's health", balancer="put delete",
        agent_reads="cluster/*/target/{self}/**")
    BALANCER = "lb", Declaration("balancer/lb/<load balancer>", "records.Balancer", "a load balancer")
    LISTENER = "listener", Declaration(
        "balancer/listener/<listener>", "records.Listener", "a port and its rules", named_by="id")
    TARGET_GROUP = "group", Declaration(
        "balancer/group/<target group>", "records.TargetGroup", "a target group", named_by="name")
    REGISTERED_TARGET = "registered target", Declaration(
        "balancer/group/<target group>/target/<digest>", "records.RegisteredTarget",
        "a target that is not a task")
    SEEN_REGISTERED = "seen target", Declaration(
        "balancer/group/<target group>/seen/<process>", "records.SeenTargets",
        "a balancer's hold on those targets", balancer="put delete")
    BALANCER_PROCESS = "process", Declaration(
        "balancer/process/<process>", "records.BalancerProcess", "a live balancer; bound to its lease",
        balancer="put delete")
    ACME_SETTINGS = "acme settings", Declaration(
        "balancer/acme/<name>", "records.certificates.AcmeSettings", "which CA issues certificates",
        reset=False)
    CERTIFICATE = "certificate", Declaration(
        "balancer/certificate/<digest>", "records.certificates.Certificate",
        "the dates of a host's certificate, and its order")
    ORDER_LOCK = "order lock", _on_demand(
        "acmeorder/<digest>/line/<lease>", "", "the lock of the API process that orders a certificate",
        reset=False)

    # The network
    VPC = "vpc", Declaration("network/vpc/<vpc>", "records.vpcs.Vpc", "a VPC", named_by="id")
    SUBNET = "subnet", Declaration(
        "network/subnet/<subnet>", "records.vpcs.Subnet", "a subnet", named_by="id")
    INTERNET_GATEWAY = "internet gateway", Declaration(
        "network/gateway/<internet gateway>", "records.vpcs.InternetGateway", "a VPC's name for the way out",
        named_by="id")
    NAT_GATEWAY = "NAT gateway", Declaration(
        "network/nat/<NAT gateway>", "records.vpcs.NatGateway", "a subnet's name for the way out",
        named_by="id")
    ELASTIC_IP = "elastic IP", Declaration(
        "network/address/<elastic IP>", "records.vpcs.Address", "a NAT gateway's name for its address",
        named_by="id")
    NETWORK_ACL = "network ACL", Declaration(
        "network/acl/<network ACL>", "records.vpcs.NetworkAcl", "a VPC's ACL, which allows everything",
        named_by="id")
    ROUTE_TABLE = "route table", Declaration(
        "network/routes/<route table>", "records.vpcs.RouteTable", "a route table and its subnets",
        named_by="id")
    SECURITY_GROUP = "security group", Declaration(
        "network/group/<security group>", "records.vpcs.SecurityGroup", "a security group and its rules",
        named_by="id", agent_reads="network/**")
    TASK_MEMBER = "task member", Declaration(
        "network/task/<cluster>/<task>", "records.memberships.Member",
        "a task's address, security groups and subnet", scheduler="put delete", agent_reads="network/**")
    BALANCER_MEMBER = "balancer member", Declaration(
        "network/balancer/<process>", "records.memberships.Member", "the same of a balancer process",
        scheduler="put delete", agent_reads="network/**")
    BALANCER_USER = "balancer user", Declaration(
        "network/user/<process>", "records.memberships.BalancerUser", "the user that such a process runs as",
        scheduler="put delete", agent_reads="network/**")

    # Providers of pools' machines
    PROVIDER = "provider", Declaration(
        "provider/<pool>/<scheduler>", "records.providers.Provider",
        "a live scheduler has a program for the pool; bound to its lease", api=False, reset=False,
        scheduler="put delete")

    # Service discovery
    NAMESPACE = "namespace", Declaration(
        "names/namespace/<namespace>", "records.Namespace", "a Cloud Map namespace", agent_reads="names/**")
    REGISTRY = "registry", Declaration(
        "names/registry/<registry>", "records.Registry", "a name in a namespace", agent_reads="names/**")
    ENDPOINT = "endpoint", Declaration(
        "names/endpoint/<registry>/<endpoint>", "records.Endpoint", "a manually registered endpoint",
        agent_reads="names/**")
    TASK_ENDPOINT = "task endpoint", Declaration(
        "names/task/<cluster>/<task>/<owner>", "records.Endpoint",
        "a task's address, port and health in the registry `owner`, or its names in networks",
        scheduler="put delete", agent_reads="names/**")
    ALIASES = "aliases", Declaration(
        "names/aliases/<cluster>", "records.Aliases", "a cluster's Service Connect aliases",
        scheduler="put delete", agent_reads="names/**")

    # Logs, secrets and the API's own
    LOG_GROUP = "log group", _on_demand(
        "loggroup/<digest>", "records.logs.LogGroup", "a log group", agent_reads="loggroup/*")
    LOG_GROUP_DELETION = "log group deletion", _on_demand(
        "loggroup/<digest>-deleted", "records.logs.LogGroupDeletion", "when it was last deleted",
        agent_reads="loggroup/*")
    LOG_STREAM = "log stream", _on_demand(
        "logstream/<digest>/<digest>", "records.logs.PushedStream",
        "which machines have a stream of PutLogEvents", agent_reads="logstream/**")
    LOG_CURSOR = "log cursor", _on_demand(
        "logcursor/<digest>/<digest>", "records.logs.LogCursor",
        "how far a group's metric filters have counted on a machine")
    LOG_MOVER = "log mover", _on_demand(
        "logmover/<digest>/line/<lease>", "", "the lock of the API process that moves a machine's logs",
        reset=False)
    LOG_POLICY = "log policy", _on_demand(
        "logpolicy/<digest>", "records.logs.LogPolicy", "a resource policy of CloudWatch Logs")
    SCHEDULE_GROUP = "schedule group", _on_demand(
        "schedulegroup/<digest>", "records.schedules.ScheduleGroup", "a schedule group")
    SECRET = "secret", _on_demand(
        "secret/named/<digest>", "records.secrets.StoredSecret", "a secret, without its values",
        agent_reads="secret/**")
    PARAMETER = "parameter", _on_demand(
        "secret/parameter/<digest>", "records.secrets.StoredParameter", "a parameter, without its values",
        agent_reads="secret/**")
    SECRET_VALUE = "secret value", _on_demand(
        "secret/value/<record>/<version>", "", "one encrypted value of either", agent_reads="secret/**")
    ENVIRONMENT = "environment", _on_demand(
        "blox/environment/<environment>", "records.environments.Environment", "a Blox environment")
    SIGNATURE = "signature", _on_demand(
        "signature/<time>/<request>", "", "a signed request, so that its replay is refused", reset=False)

    # Message queues
    MESSAGE_QUEUE = "message queue", _on_demand(
        "sqs/queue/<queue>", "messages.records.Queue", "a queue's settings, and the name of its store")
    STORE_SIZE = "store size", _on_demand(
        "sqs/size/<store>", "messages.records.Size",
        "messages and bytes in a store, or in `all`; only adjusted", scheduler="change")
    ENVELOPE = "envelope", _on_demand(
        "sqs/envelope/<store>/<message>", "messages.records.Envelope",
        "when a message is visible, and how often it was received", scheduler="create")
    MESSAGE = "message", _on_demand(
        "sqs/body/<store>/<message>", "messages.records.Message", "a message's body and attributes",
        scheduler="create")
    UPLOAD = "upload", _on_demand(
        "sqs/upload/<upload>", "messages.records.Upload", "which large message some parts belong to")
    MESSAGE_PART = "message part", _on_demand(
        "sqs/part/<upload>/<offset>", "messages.records.Part", "a part of a large message")
    SENT = "sent", _on_demand(
        "sqs/sent/<store>/<digest>", "messages.records.Sent", "a deduplication id of a FIFO queue")

    # Users' metrics
    METRIC = "metric", _on_demand(
        "metric/series/<series>", "measure.buckets.StoredMetric", "a user's metric, and its unit")
    METRIC_BUCKETS = "metric buckets", _on_demand(
        "metric/points/<time>/<resolution>/<series>", "measure.buckets.Buckets",
        "some of its values, aggregated; the key begins with when they expire")

    # Events
    RULE = "rule", _on_demand("events/rule/<rule>", "records.events.Rule", "a rule and its targets")
    BUS = "bus", _on_demand("events/bus/<bus>", "records.events.Bus", "an event bus")
    BUS_RULE = "bus rule", _on_demand(
        "events/rule-on/<bus>/<rule>", "records.events.Rule", "a rule of a custom bus")
    CONNECTION = "connection", _on_demand(
        "events/connection/<connection>", "records.events.Connection", "how API destinations authenticate")
    DESTINATION = "destination", _on_demand(
        "events/destination/<destination>", "records.events.Destination", "an API destination")
    EVENT_SECRET = "event secret", _on_demand(
        "events/sealed/<kind>/<name>", "", "the encrypted password or URL of either")
    FIRED = "fired", _on_demand(
        "events/fired/<rule>", "records.events.Fired", "when its schedule was last due")
    DELIVERY = "delivery", _on_demand(
        "events/outbox/<rule>/<target>/<position>", "records.events.Delivery",
        "an event on its way to a target")
    DEAD_LETTER = "dead letter", _on_demand(
        "events/dead/<position>/<rule>/<target>", "records.events.Delivery", "a delivery that was given up")
    PUBLISHED = "published", _on_demand(
        "events/published", "records.events.Published",
        "the latest published events; the history has the others", reset=False)
    PUBLISHED_TO = "published to", _on_demand(
        "events/published-to", "records.events.Published", "the same for custom buses and for schedules",
        reset=False, scheduler="put")
    ROUTED = "routed", _on_demand(
        "events/routed", "records.events.Routed", "up to which revision rules were applied", reset=False)
    DISPATCHER = "dispatcher", _on_demand(
        "events/dispatcher/line/<lease>", "", "the election of the API process that delivers events",
        reset=False)

    # IAM
    MANAGED_POLICY = "managed policy", _on_demand(
        "iam/policy/<digest>", "records.policies.ManagedPolicy", "a policy and its versions", reset=False)
    API_PROCESS = "api process", _on_demand(
        "iam/api/<lease>", "records.api_processes.ApiProcess",
        "an API process to which agents relay tasks' calls; bound to its lease", reset=False,
        agent_reads="iam/api/**")

    # Written by operators only; task roles also by the API (``cluster.access.roles``)
    WEBHOOK = "webhook", _on_demand(
        "webhook/<webhook>", "records.events.Webhook", "an address that events may be sent to", api=False,
        reset=False)
    SUCCESSION = "succession", _on_demand(
        "succession/<digest>", "records.succession.Succession", "which journal replaces the one with this id",
        api=False, reset=False, agent_reads="succession/*")
    USER = "user", _on_demand(
        "identity/user/<user>", "", "an API user or a task role, with its policies", api=False, reset=False)
    ROLE_SECRET = "role secret", _on_demand(
        "identity/user/<user>/role", "", "the encrypted secret from which a role's task keys derive",
        api=False, reset=False, agent_reads="identity/user/*/role")
    REVOCATION = "revocation", _on_demand(
        "identity/revoked/<role>/<name>", "", "a revoked identity", api=False, reset=False,
        agent_reads="identity/revoked/**")
    # fmt: on

    @cached_property
    def record(self) -> type[Record] | None:
        module, _, name = self.declared.record.rpartition(".")
        return getattr(import_module(f"cluster.{module}"), name) if name else None

    @cached_property
    def placeholders(self) -> tuple[str, ...]:
        return tuple(PLACEHOLDER.findall(self.declared.pattern))

    @cached_property
    def area(self) -> bytes:
        """The first segment of its keys, with the slash."""
        return f"{self.declared.pattern.partition('/')[0]}/".encode()

    @cached_property
    def _parts(self) -> list[str]:
        return PLACEHOLDER.split(self.declared.pattern)

    def key(self, *names: str) -> bytes:
        """Return the key of these names; of fewer, the prefix up to the next. Raises ``NameInvalid``."""
        parts = self._parts[: 2 * len(names) + 1]
        parts[1::2] = (
            digest(name) if what == "digest" else check_name(name, _NOUNS.get(what, what))
            for name, what in zip(names, parts[1::2], strict=True)
        )
        return "".join(parts).encode()


_NOUNS = {"instance": "container instance", "process": "balancer process"}

REPLICATED = tuple(kind for kind in Kind if kind.declared.replicated)


def reset_prefixes() -> list[bytes]:
    """Return what a reset deletes: whole areas, so also kinds of later versions, unless a kind must stay."""
    shared = {kind.area for kind in Kind if not kind.declared.reset}
    deleted = (kind for kind in Kind if kind.declared.reset)
    return list(dict.fromkeys(kind.key() if kind.area in shared else kind.area for kind in deleted))
