"""A cluster at work, with a record of every kind that is replicated or that a controller reads."""

from typing import Any

from cluster import keys
from cluster.kinds import Kind
from cluster.records.names import namespace_id, registry_id

NOW = 1_800_000_000.0
THEN = NOW - 600
C, INSTANCE, BALANCER = "c", "i1", "b1"
SERVING = {"web1": 32768, "daemon1": 32769}
"""The tasks that get traffic, with their host ports."""

ALIAS_GROUP = "alias_web_41643ac300c81190"
"""The target group that balancers derive from the Service Connect port of the service web."""
NAMESPACE = namespace_id("local")
REGISTRY = registry_id(NAMESPACE, "web")
OVERRIDES = {
    "cpu": 10,
    "containerOverrides": [{"name": "main", "memory": 10, "environment": [{"name": "A", "value": "b"}]}],
    "inferenceAcceleratorOverrides": [{"deviceName": "a", "deviceType": "b"}],
}
PLACEMENT = {
    "placementConstraints": [{"type": "memberOf", "expression": "attribute:rack exists"}],
    "placementStrategy": [{"type": "spread", "field": "instanceId"}],
}
RUN = {
    "taskDefinition": "web:1",
    "count": 2,
    "priority": 1,
    "group": "g",
    "overrides": OVERRIDES,
    **PLACEMENT,
}
CONTAINER = {
    "name": "main",
    "image": "web",
    "cpu": 10,
    "memory": 10,
    "command": ["serve"],
    "stopTimeout": 5,
    "secrets": [{"name": "S", "valueFrom": "s"}, {"name": "P", "valueFrom": "p"}],
    "portMappings": [{"containerPort": 80, "name": "http", "protocol": "tcp"}],
    "firelensConfiguration": {"type": "fluentbit", "options": {"a": "b"}},
}
DATA = {
    "name": "data",
    "dockerVolumeConfiguration": {
        "scope": "shared",
        "autoprovision": True,
        "labels": {"io.synod.pinned": "true"},
    },
}


def _definition(family: str, **more: Any) -> dict[str, Any]:
    fields = {"status": "ACTIVE", "networkMode": "bridge", "containerDefinitions": [CONTAINER]}
    return {"family": family, "revision": 1, **fields, **more}


def _instance(name: str, address: str) -> dict[bytes, Any]:
    sizes = [{"name": each, "type": "INTEGER", "integerValue": 1000} for each in ("CPU", "MEMORY")]
    registration = {"status": "ACTIVE", "registeredResources": sizes, "address": address, "logs": "h:1"}
    return {
        keys.instance(C, name): {**registration, "registeredAt": THEN},
        keys.settings(C, name): {"attributes": [{"name": "rack", "value": "1"}]},
        keys.capacity(C, name): {"cpu": 900, "memory": 900, "ports": [22]},
    }


def _task(name: str, service: str, last: str = "RUNNING") -> dict[bytes, Any]:
    task = {"taskDefinition": "web:1", "cpu": 10, "memory": 10, "desiredStatus": "RUNNING", "createdAt": THEN}
    binding = {"containerPort": 80, "hostPort": SERVING.get(name, 1), "protocol": "tcp"}
    container = {"name": "main", "lastStatus": last, "networkBindings": [binding]}
    status = {"lastStatus": last, "containers": [container], "startedAt": THEN}
    if last == "STOPPED":
        status |= {"stopCode": "EssentialContainerExited", "stoppedAt": NOW - 1}
    return {
        keys.task(C, INSTANCE, name): {**task, "group": f"service:{service}", "startedBy": "ecs-svc/1"},
        keys.status(C, INSTANCE, name): status,
    }


def _service(name: str, **more: Any) -> dict[bytes, Any]:
    """Return a service with one task that serves."""
    task, arn = f"{name}1", "arn:aws:elasticloadbalancing:r:0:targetgroup/web/0"
    balanced = {"loadBalancers": [{"targetGroupArn": arn, "containerName": "main", "containerPort": 80}]}
    deployment = {"id": "ecs-svc/1", "taskDefinition": "web:1", "createdAt": THEN, **balanced}
    progress = {"id": "ecs-svc/1", "rolloutState": "COMPLETED", "failedTasks": 1, "outliveS": 1.0}
    breaker = {"enable": True, "rollback": True, "thresholdConfiguration": {"type": "COUNT", "value": 5}}
    target = {"group": "web", "state": "healthy", "address": "10.0.0.1", "port": SERVING[task], "drainS": 5}
    targets = [target, {**target, "group": ALIAS_GROUP}] if name == "web" else [target]
    return {
        keys.service(C, name): {
            "serviceName": name,
            "status": "ACTIVE",
            "taskDefinition": "web:1",
            "desiredCount": 1,
            "deployments": [deployment],
            "deploymentConfiguration": {"maximumPercent": 200, "deploymentCircuitBreaker": breaker},
            "healthCheckGracePeriodSeconds": 5,
            "tags": [{"key": "synod:follow-secrets", "value": "true"}],
            "serviceRegistries": [{"registryArn": REGISTRY, "containerName": "main", "containerPort": 80}],
            **balanced,
            **more,
        },
        keys.rollout(C, name): {"deployments": [progress], "countedTo": 0, "registered": {arn: [task]}},
        keys.service_task(C, name, task): {"instance": INSTANCE, "deployment": "ecs-svc/1"},
        keys.seen_targets(C, INSTANCE, task, BALANCER): {"service": name, "targets": targets},
        keys.task_endpoint(C, task, REGISTRY): {"id": task, "address": "10.0.0.1", "health": "HEALTHY"},
        **_task(task, name),
    }


_CONNECT = {"portName": "http", "clientAliases": [{"port": 80, "dnsName": "web"}]}
_FORWARD = [{"type": "forward", "forward": [{"group": "web", "weight": 1}]}]
_RULE = {"id": "r", "priority": 1, "conditions": [{"field": "path-pattern", "values": ["/a*"]}]}
_TIMES = {"changedAt": THEN, "startDate": THEN, "endDate": NOW + 600, "startingDeadline": 900}
_PLAN = {"volume": "data", "repository": "/r", "secret": "s", "series": "a", "schedule": "@hourly"}
_MOUNTS = {**CONTAINER, "mountPoints": [{"sourceVolume": "data", "containerPath": "/data"}]}

RECORDS: dict[bytes, Any] = {
    keys.cluster(C): {"clusterName": C, "status": "ACTIVE", "serviceConnectDefaults": {"namespace": "local"}},
    keys.task_definition("web:1"): _definition("web"),
    keys.task_definition("db:1"): _definition("db", containerDefinitions=[_MOUNTS], volumes=[DATA]),
    keys.task_definition("old:1"): _definition("old", status="DELETE_IN_PROGRESS", deleteRequestedAt=1.0),
    **_instance(INSTANCE, "10.0.0.1"),
    keys.alive(C, INSTANCE): {"incarnation": "a", "connectedAt": THEN},
    **_instance("i2", "10.0.0.2"),
    keys.away(C, "i2"): {"since": THEN},
    keys.inventory(C, INSTANCE): {"store": "s", "volumes": {"data": {"id": "v", "missing": False}}},
    keys.volume(C, "data"): {"name": "data", "instance": INSTANCE},
    keys.backup_plan(C, "data"): _PLAN,
    keys.Kind.BACKUP_RUN.key(C, INSTANCE, "r"): {"action": "restore", "plan": _PLAN, "createdAt": THEN},
    keys.Kind.BACKUP_REPORT.key(C, INSTANCE, "r"): {"step": "done", "copy": "v"},
    **_service("web", serviceConnectConfiguration={"enabled": True, "services": [_CONNECT]}, **PLACEMENT),
    **_service("daemon", schedulingStrategy="DAEMON", deploymentConfiguration={}),
    **_task("ended", "web", "STOPPED"),
    keys.task(C, INSTANCE, "new"): {"taskDefinition": "db:1", "cpu": 1, "memory": 1, "overrides": OVERRIDES},
    keys.token(C, "t"): {"request": "r", "tasks": ["new"], "createdAt": 1.0},
    keys.queued(C, "q1"): {**RUN, "submittedAt": THEN, "notAfter": NOW + 60, "placed": ["x"]},
    keys.queued(C, "q2"): {"taskDefinition": "db:1", "count": 1},
    keys.job(C, "j"): {
        "name": "j",
        "team": "data",
        "priority": 5,
        "submittedAt": THEN,
        "steps": [
            {"name": "a", "run": {"taskDefinition": "web:1", "count": 4}, "attempts": 2, "timeoutS": 60.0},
            {"name": "b", "run": {"taskDefinition": "web:1", "count": 4}, "after": [{"step": "a"}]},
        ],
    },
    Kind.JOB_TEMPLATE.key(C, "t"): {
        "name": "t",
        "steps": [{"name": "a", "run": {"taskDefinition": "web:1", "count": 1}}],
    },
    keys.job_status(C, "j"): {"state": "RUNNING", "startedAt": THEN},
    Kind.STEP.key(C, "j", "a"): {"begun": "0-2", "succeeded": "0", "highestAttempt": 1, "startedAt": THEN},
    keys.open_attempt(C, "j", "t1"): {
        "step": "a",
        "index": 1,
        "number": 1,
        "task": "t1",
        "instance": INSTANCE,
    },
    keys.open_attempt(C, "j", "t2"): {"step": "a", "index": 2, "number": 2, "task": "t2", "failures": 1},
    Kind.JOB_DATA.key(C, "j", INSTANCE): {"hasOutput": True},
    Kind.SHARE.key(C, "data"): {"weight": 2.0, "guaranteed": {"cpu": 128}, "maximum": {"tasks": 9}},
    Kind.BUNDLE.key(C, "t", "a" * 64): {"digest": "a" * 64, "team": "data", "copies": ["i"], "usedAt": 1.0},
    Kind.CHECKPOINT.key(C, "i", "t"): {"digest": "a" * 64, "job": "j", "step": "s", "index": 1, "attempt": 1},
    Kind.PREPARATION.key(C, "i", "web"): {"task": {"taskDefinition": "web:1", "cpu": 1, "memory": 1}},
    Kind.PREPARED.key(C, "i", "web"): {"asked": 1, "isReady": True, "imageDigests": {"app": "sha256:0"}},
    Kind.RESULTS.key(C, "j", "r"): {"digest": "a" * 64, "job": "j", "step": "s", "savedOn": ["i", ""]},
    Kind.USAGE.key(C, "2026-12", "t"): {"attempts": 1, "cpuMs": 5, "team": "data"},
    Kind.QUOTA.key(C, "data"): {"tasks": 8 - 2**52},
    keys.charge(C, INSTANCE, "t1"): {"team": "data", "amounts": {"tasks": 1}},
    Kind.HOLD_GUARD.key(C, "holds"): {},
    Kind.HOLD.key(C, INSTANCE, "h"): {"claimant": "job/j/a", "team": "data", "cpu": 1, "heldUntil": NOW},
    Kind.FRAMEWORK.key(C, "f"): {"name": "spark", "info": "{}", "failoverTimeoutS": 5.0, "registeredAt": NOW},
    Kind.SUBSCRIPTION.key(C, "f"): {"stream": "s", "subscribedAt": NOW},
    Kind.OFFER_FILTER.key(C, "f", INSTANCE): {"refusedUntil": NOW, "amounts": {"cpu": 1}},
    Kind.LAUNCHED_TASK.key(C, "f", "a"): {"taskId": "a", "instance": INSTANCE, "task": "t1"},
    Kind.LAUNCHED_EXECUTOR.key(C, "f", "e"): {"executorId": "e", "instance": INSTANCE, "task": "t1"},
    Kind.FRAMEWORK_NOTICE.key(C, "f", "1"): {"events": ["{}"]},
    Kind.LAUNCH.key(C, INSTANCE, "t1"): {"info": "{}"},
    Kind.EXECUTOR_EVENT.key(C, INSTANCE, "t1", "1"): {"status": "{}"},
    Kind.FRAMEWORK_MESSAGE.key(C, INSTANCE, "t1", "1"): {"data": "eA=="},
    Kind.APP.key(C, "web"): {"id": "/web", "serviceCreatedAt": NOW},
    Kind.APP_VERSION.key(C, "web", "1"): {
        "version": 1,
        "configVersion": 1,
        "spec": {"id": "/web"},
        "instances": 1,
        "taskDefinition": "web:1",
        "minimumHealthyPercent": 100,
        "maximumPercent": 200,
    },
    Kind.PROJECT.key(C, "shop"): {"name": "shop", "members": [{"name": "web", "service": "shop-web"}]},
    Kind.APP_GROUP.key(C, "shop"): {"id": "/shop", "dependencies": ["/web"]},
    Kind.APP_DEPLOYMENT.key(C, "d"): {
        "version": 1,
        "steps": [{"actions": [{"verb": "ScaleApplication", "app": "/web", "service": "web", "version": 1}]}],
    },
    keys.slot(C, "mine", "s"): {"instance": INSTANCE, "task": "new", "failures": 1},
    Kind.SCALING.key(C, "web"): {
        "id": "s",
        "serviceCreatedAt": 0.0,
        "minimum": 1,
        "maximum": 4,
        "policies": [
            {"name": "cpu", "tracking": {"measure": "CPU", "target": 60.0}},
            {"name": "up", "steps": {"steps": [{"lower": 0.0, "adjustment": 1}]}},
        ],
        "actions": [{"name": "a", "schedule": "rate(1 minute)", "minimum": 3, "changedAt": THEN}],
    },
    Kind.SCALING_STATUS.key(C, "web"): {
        "id": "s",
        "scaledOutAt": THEN,
        "activities": [{"id": "a", "createdAt": THEN, "before": 1, "after": 2, "cause": "load"}],
    },
    keys.schedule(C, "s"): {"expression": "rate(1 minute)", "overlap": "REPLACE", "run": RUN, **_TIMES},
    keys.schedule(C, "m"): {
        "expression": "cron(* * * * ? *)",
        "timezone": "Asia/Tokyo",
        **_TIMES,
        "message": {"queue": "q", "body": "b", "attributes": {"a": "b"}},
    },
    keys.schedule_progress(C, "s"): {"through": NOW - 90, "open": ["r"], "missed": 1, "ranEarly": [NOW + 60]},
    keys.schedule_progress(C, "m"): {"through": NOW - 90, "futureChange": [NOW + 9000, THEN]},
    keys.scheduled_run(C, "s", "r"): {"dueAt": THEN, "state": "STARTED", "queued": "q1", "count": 2},
    Kind.JOB_DEFINITION.key("d-0000000001"): {
        "name": "d",
        "revision": 1,
        "taskDefinition": "d-batch:1",
        "settings": {
            "retryStrategy": {"attempts": 2, "evaluateOnExit": [{"action": "EXIT", "onReason": "*"}]}
        },
        "deregisteredAt": NOW - 86_400,
    },
    Kind.ALARM.key("busy"): {
        "name": "busy",
        "queries": [{"id": "m", "metric": {"namespace": "n", "name": "m"}, "stat": "Sum", "periodS": 60}],
        "comparison": "GreaterThanThreshold",
        "threshold": 1.0,
        "datapointsToAlarm": 1,
    },
    Kind.COMPOSITE_ALARM.key("bad"): {"name": "bad", "rule": "ALARM(busy) OR OK(gone)"},
    Kind.ALARM_STATE.key("busy"): {
        "value": "ALARM",
        "since": THEN,
        "datapoints": [{"startTime": THEN, "value": 2.0}],
    },
    Kind.POOL.key("p"): {
        "name": "p",
        "autoScalingGroupProvider": {"managedScaling": {"status": "ENABLED", "targetCapacity": 80}},
        "minimum": 1,
    },
    Kind.POOL_STATUS.key(C, "p"): {
        "surplusTimes": [THEN],
        "reservations": [{"since": THEN, "needed": 1, "running": 1}],
        "failures": 1,
        "retryAt": THEN,
        "decisions": [{"number": 1, "decidedAt": THEN, "act": "REQUEST", "machines": ["m"]}],
    },
    Kind.MACHINE.key(C, "p", "m"): {"name": "m", "state": "JOINED", "instance": INSTANCE, "since": THEN},
    Kind.COMPUTE_ENVIRONMENT.key("e"): {
        "name": "e",
        "cluster": C,
        "resources": {"type": "FARGATE", "maxvCpus": 4, "subnets": ["s"], "securityGroupIds": ["g"]},
    },
    Kind.JOB_QUEUE.key("q"): {"cluster": C, "priority": 1, "schedulingPolicy": "p"},
    Kind.SCHEDULING_POLICY.key("p"): {"tags": {"a": "b"}},
    keys.account_setting("a"): {"name": "a", "value": "b"},
    keys.balancer("lb"): {"name": "lb", "id": "0", "attributes": {"idle_timeout.timeout_seconds": "5"}},
    keys.listener("l"): {
        "id": "l",
        "balancer": "lb",
        "port": 80,
        "protocol": "HTTP",
        "defaultActions": _FORWARD,
        "rules": [{**_RULE, "actions": [{"type": "redirect", "config": {"Port": "443"}}]}],
    },
    keys.target_group("web"): {
        "name": "web",
        "id": "0",
        "targetType": "instance",
        "healthyThresholdCount": 2,
    },
    keys.registered_target("web", "i2", 80): {"id": "i2", "port": 80},
    keys.seen_registered("web", BALANCER): {
        "targets": [{"group": "web", "state": "healthy", "address": "10.0.0.2", "port": 80}]
    },
    keys.balancer_process(BALANCER): {"serves": True, "ports": [80], "answers": [], "secures": []},
    Kind.ACCEPTANCE.key("kms"): {"acceptedAt": 1.0},
    Kind.ACME_SETTINGS.key("default"): {"contact": "ops@shop.example", "httpPort": 80},
    Kind.CERTIFICATE.key("shop.example"): {"host": "shop.example", "validFrom": THEN, "expiresAt": NOW + 60},
    Kind.INTERNET_GATEWAY.key("igw-1"): {"id": "igw-1", "vpcId": "vpc-1"},
    Kind.BALANCER_USER.key("p"): {"uid": 998},
    Kind.NAT_GATEWAY.key("nat-1"): {
        "id": "nat-1",
        "vpcId": "vpc-1",
        "subnetId": "subnet-1",
        "allocationId": "eipalloc-1",
    },
    Kind.ELASTIC_IP.key("eipalloc-1"): {"id": "eipalloc-1"},
    Kind.NETWORK_ACL.key("acl-1"): {"id": "acl-1", "vpcId": "vpc-1", "rules": [{"number": 100}]},
    Kind.ROUTE_TABLE.key("rtb-1"): {"id": "rtb-1", "vpcId": "vpc-1", "subnets": {"rtbassoc-1": "subnet-1"}},
    Kind.VPC.key("vpc-1"): {"id": "vpc-1", "cidrBlock": "10.0.0.0/16"},
    Kind.SUBNET.key("subnet-1"): {
        "id": "subnet-1",
        "vpcId": "vpc-1",
        "zone": "a",
        "cidrBlock": "10.0.1.0/24",
    },
    Kind.SECURITY_GROUP.key("sg-1"): {
        "id": "sg-1",
        "name": "web",
        "rules": [
            {"id": "sgr-1", "protocol": "tcp", "fromPort": 80, "toPort": 80, "cidrIpv4": "10.0.0.0/16"}
        ],
    },
    Kind.PROVIDER.key("p", "s"): {"cpu": 1024, "memory": 2048, "machinesMax": 4},
    keys.namespace(NAMESPACE): {"name": "local", "negativeTtl": 5},
    keys.registry(REGISTRY): {"name": "web", "namespace": NAMESPACE, "ttls": {"A": 5}},
    Kind.ENDPOINT.key(REGISTRY, "e"): {"id": "e", "address": "10.0.0.9", "port": 80},
    Kind.TASK_MEMBER.key(C, "gone"): {"membership": {"groups": ["sg-1"]}, "address": "10.0.0.9"},
    Kind.BALANCER_MEMBER.key("gone"): {"membership": {"subnets": ["subnet-1"]}, "machine": "10.0.0.1"},
    keys.aliases(C): {"numbers": {"web": 5}},
    keys.secret("s"): {
        "name": "s",
        "versions": [{"id": "v", "stages": ["AWSCURRENT"], "currentAt": 1.0}],
        "goesAt": NOW + 60,
    },
    keys.parameter("p"): {"name": "p", "versions": [{"version": 1, "type": "String", "modifiedAt": 1.0}]},
    Kind.MESSAGE_QUEUE.key("q"): {"name": "q", "store": "s", "delaySeconds": 1, "maximumMessageSize": 1024},
    Kind.ENVELOPE.key("s", "m"): {"group": "g", "size": 1, "sentAt": THEN, "visibleAt": THEN, "receives": 1},
    Kind.SENT.key("s", "d"): {"id": "m", "position": 0, "sentAt": THEN},
    Kind.METRIC.key("s"): {"metric": {"namespace": "n", "name": "m"}, "unit": "Count", "writtenAt": THEN},
    Kind.METRIC_BUCKETS.key("0", "1", "s"): {"packed": b""},
    Kind.RULE.key("r"): {
        "name": "r",
        "schedule": "rate(1 minute)",
        "targets": {"t": {"Id": "t", "Arn": "arn:aws:sqs:r:0:q"}},
        "createdAt": THEN,
        "scheduledAt": THEN,
    },
    Kind.FIRED.key("r"): {"dueAt": NOW - 120},
}
"""By key, as maps under their names on the journal."""
