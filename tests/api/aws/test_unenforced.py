"""A protection that Synod cannot give is refused by name, unless an operator has accepted it."""

import json
import re
from unittest.mock import AsyncMock

import pytest
from structlog.testing import capture_logs

from cluster.kinds import Kind
from cluster.records.protections import Protection
from cluster.status import unenforced
from journal.offers import Delete, Offer
from tests.agent.world import world
from tests.api.virtual import Client, Failed, api_process
from tests.api.world import run_synod
from tests.support.api.batch import client_of, definition
from tests.support.api.unenforced import accept
from tests.support.waiting import until

ACCOUNT = "us-east-1:123456789012"
MAIN = {"name": "main", "image": "x", "memory": 4, "portMappings": [{"containerPort": 80, "name": "http"}]}
DEFINITION = {"family": "f", "networkMode": "awsvpc", "containerDefinitions": [MAIN]}
ALARM = {
    "AlarmName": "a",
    "Namespace": "shop",
    "MetricName": "m",
    "Statistic": "Sum",
    "Period": 60,
    "EvaluationPeriods": 1,
    "Threshold": 1,
    "ComparisonOperator": "GreaterThanThreshold",
}
CLUSTER_ARN, ROLE = f"arn:aws:ecs:{ACCOUNT}:cluster/default", "arn:aws:iam::123456789012:role/any"


def network(*groups):
    return {"networkConfiguration": {"awsvpcConfiguration": {"subnets": ["a"], "securityGroups": [*groups]}}}


def service(**params):
    created = {"serviceName": "web", "taskDefinition": "f", "desiredCount": 0, **network(), **params}
    return ("ecs:CreateService", created), (
        "ecs:UpdateService",
        {"service": "web", "desiredCount": 1, **params},
    )


def twice(call, **params):
    return (call, params), (call, params)


def efs(encryption):
    return [
        {"name": "v", "efsVolumeConfiguration": {"fileSystemId": "fs-1", "transitEncryption": encryption}}
    ]


def environment(kind="EC2", **resources):
    given = {"type": kind, "maxvCpus": 1, "subnets": ["a"], **resources}
    return (
        (
            "batch:CreateComputeEnvironment",
            {"computeEnvironmentName": "e", "type": "MANAGED", "computeResources": given},
        ),
        (
            "batch:UpdateComputeEnvironment",
            {"computeEnvironment": "e", "computeResources": {**given, "maxvCpus": 2}},
        ),
    )


def cluster(**configuration):
    return (
        ("ecs:CreateCluster", {"clusterName": "c", "configuration": configuration}),
        ("ecs:UpdateCluster", {"cluster": "c", "configuration": configuration}),
    )


def attribute(key, value):
    return twice(
        "elbv2:ModifyLoadBalancerAttributes", LoadBalancerArn=None, Attributes=[{"Key": key, "Value": value}]
    )


TASK = {
    "TaskDefinitionArn": "f",
    "NetworkConfiguration": {"awsvpcConfiguration": {"Subnets": ["a"], "SecurityGroups": ["sg-1"]}},
}
SCHEDULE = {
    "Name": "s",
    "ScheduleExpression": "rate(1 day)",
    "FlexibleTimeWindow": {"Mode": "OFF"},
    "Target": {"Arn": CLUSTER_ARN, "RoleArn": ROLE, "EcsParameters": TASK},
}
ORDER = {
    "computeEnvironmentOrder": [
        {"order": n, "computeEnvironment": it} for n, it in enumerate(("default", "other"))
    ]
}
CONNECT = {"enabled": True, "namespace": "n", "services": [{"portName": "http"}]}
TIMED = {**CONNECT, "services": [{"portName": "http", "timeout": {"perRequestTimeoutSeconds": 1}}]}
ENCRYPTED = {**CONNECT, "services": [{"portName": "http", "tls": {"issuerCertificateAuthority": {}}}]}
TARGET_GROUP = f"arn:aws:elasticloadbalancing:{ACCOUNT}:targetgroup/g/1"
IN_STATUS = {
    *("access-logs", "app-mesh", "balancer-attributes", "credential-specs", "exec-logs", "kms"),
    "mount-security",
}
CASES = [
    ("access-logs", *attribute("access_logs.s3.enabled", "true")),
    ("account-settings", *twice("ecs:PutAccountSettingDefault", name="fargateFIPSMode", value="enabled")),
    (
        "alarm-actions",
        *twice("cloudwatch:PutMetricAlarm", **ALARM, AlarmActions=[f"arn:aws:sns:{ACCOUNT}:t"]),
    ),
    ("alarm-metrics", *twice("cloudwatch:PutMetricAlarm", **ALARM | {"Namespace": "AWS/RDS"})),
    (
        "app-mesh",
        *twice("ecs:RegisterTaskDefinition", **DEFINITION, proxyConfiguration={"containerName": "main"}),
    ),
    ("balancer-attributes", *attribute("routing.http.desync_mitigation_mode", "strictest")),
    (
        "batch-capacity",
        ("batch:CreateJobQueue", {"jobQueueName": "q", "priority": 1, **ORDER}),
        ("batch:UpdateJobQueue", {"jobQueue": "q", "priority": 2, **ORDER}),
    ),
    ("batch-machines", *environment(instanceTypes=["optimal", "p5"])),
    ("batch-security-groups", *environment(securityGroupIds=["sg-1"])),
    (
        "credential-specs",
        *twice(
            "ecs:RegisterTaskDefinition",
            family="f",
            containerDefinitions=[{**MAIN, "credentialSpecs": ["credentialspec:arn"]}],
        ),
    ),
    ("kms", *twice("sqs:CreateQueue", QueueName="q", Attributes={"KmsMasterKeyId": "k"})),
    ("exec-logs", *cluster(executeCommandConfiguration={"logging": "OVERRIDE"})),
    (
        "fixed-addresses",
        (
            "elbv2:CreateLoadBalancer",
            {"Name": "b", "SubnetMappings": [{"SubnetId": "a", "AllocationId": "e"}]},
        ),
        None,
    ),
    ("kms", *cluster(managedStorageConfiguration={"kmsKeyId": "k"})),
    ("kms", ("logs:CreateLogGroup", {"logGroupName": "g", "kmsKeyId": "k"}), None),
    (
        "kms",
        ("secretsmanager:CreateSecret", {"Name": "s", "KmsKeyId": "k"}),
        ("secretsmanager:UpdateSecret", {"SecretId": "s", "KmsKeyId": "k", "Description": "new"}),
    ),
    ("kms", *twice("ssm:PutParameter", Name="p", Value="v", Type="SecureString", KeyId="k", Overwrite=True)),
    ("mount-security", *twice("ecs:RegisterTaskDefinition", **DEFINITION, volumes=efs("ENABLED"))),
    ("mount-security", *twice("batch:RegisterJobDefinition", **definition("d", {"volumes": efs("ENABLED")}))),
    ("service-connect-tls", *service(serviceConnectConfiguration=ENCRYPTED)),
    (
        "unknown-alarms",
        *service(deploymentConfiguration={"alarms": {"alarmNames": ["a"], "enable": True, "rollback": True}}),
    ),
    ("service-connect-options", *service(serviceConnectConfiguration=TIMED)),
    (
        "unknown-cloud-map",
        *service(serviceRegistries=[{"registryArn": f"arn:aws:servicediscovery:{ACCOUNT}:service/srv-1"}]),
    ),
    ("unknown-security-groups", *service(**network("sg-1"))),
    ("unknown-security-groups", ("ecs:RunTask", {"taskDefinition": "f", **network("sg-1")}), None),
    ("unknown-security-groups", *environment("FARGATE", securityGroupIds=["sg-1"])),
    (
        "unknown-security-groups",
        *twice("elbv2:SetSecurityGroups", LoadBalancerArn=None, SecurityGroups=["sg-1"]),
    ),
    (
        "unknown-security-groups",
        *twice(
            "events:PutTargets", Rule="r", Targets=[{"Id": "t", "Arn": CLUSTER_ARN, "EcsParameters": TASK}]
        ),
    ),
    (
        "unknown-security-groups",
        ("scheduler:CreateSchedule", SCHEDULE),
        ("scheduler:UpdateSchedule", SCHEDULE),
    ),
    (
        "unknown-target-groups",
        *service(
            loadBalancers=[{"targetGroupArn": TARGET_GROUP, "containerName": "main", "containerPort": 80}]
        ),
    ),
    ("vpc-isolation", ("ec2:CreateVpc", {"CidrBlock": "10.0.0.0/16"}), None),
]
"""The protection, a call that asks for it, and one that sends it again for the same resource."""


async def make(app, call, params):
    if "LoadBalancerArn" in params:
        if not app.api.live.state.balancers:
            await Client(app, "elbv2")("CreateLoadBalancer", Name="a")
        created = await Client(app, "elbv2")("DescribeLoadBalancers", Names=["a"])
        params = {**params, "LoadBalancerArn": created["LoadBalancers"][0]["LoadBalancerArn"]}
    name, _, operation = call.partition(":")
    return await Client(app, name)(operation, **params)


async def prepare(app):
    app.api.journal.seal = AsyncMock(return_value=b"sealed")  # this world's node has no keys
    for name in ("default", "other"):
        await make(app, "ecs:CreateCluster", {"clusterName": name})
    await make(app, "ecs:RegisterTaskDefinition", DEFINITION)
    await make(app, "events:PutRule", {"Name": "r", "ScheduleExpression": "rate(1 day)", "RoleArn": ROLE})


@pytest.mark.parametrize(("name", "first", "again"), CASES, ids=[f"{it[0]} {it[1][0]}" for it in CASES])
async def test_refused_until_accepted_and_then_kept(tmp_path, autojump_clock, name, first, again):
    async with world(tmp_path) as here, api_process(here) as app:
        await prepare(app)
        await accept(here, *(other for other in Protection if other != name))
        with pytest.raises(Failed, match=f"cannot be enforced: .* `synod unenforced accept {name}`"):
            await make(app, *first)
        await accept(here, name)
        await make(app, *first)
        await app.api.journal.offer(Offer((Delete(Kind.ACCEPTANCE.key(name)),)))
        if again:
            await make(app, *again)
        if name in IN_STATUS and first[0].startswith(("ecs:", "elbv2:", "batch:")):  # the API's state has it
            await app.api.live.latest()
            assert any(it.endswith(f"accept {name}`") for it in unenforced.kept(app.api.live.state))


async def test_a_resource_keeps_only_the_value_that_it_has(tmp_path, autojump_clock):
    async with world(tmp_path) as here, api_process(here) as app:
        await prepare(app)
        await accept(here, "kms", "unknown-security-groups")
        with capture_logs() as logged:
            await make(app, "secretsmanager:CreateSecret", {"Name": "s", "KmsKeyId": "k"})
        [warning] = (line for line in logged if line["event"] == "api.parameter_warning")
        assert "secret:s" in warning["resource"] and "KmsKeyId is not enforced" in warning["reason"]
        await make(app, *service(**network("sg-1"))[0])
        assert unenforced.kept(app.api.live.state) == []

        await app.api.journal.offer(Offer(tuple(Delete(Kind.ACCEPTANCE.key(it)) for it in Protection)))
        with pytest.raises(Failed, match="accept kms"):
            await make(app, "secretsmanager:UpdateSecret", {"SecretId": "s", "KmsKeyId": "other"})
        with pytest.raises(Failed, match="'sg-2' cannot be enforced"):
            await make(app, "ecs:UpdateService", {"service": "web", **network("sg-1", "sg-2")})
        real = await make(app, "ec2:CreateSecurityGroup", {"GroupName": "g", "Description": "g"})
        await make(app, "ecs:UpdateService", {"service": "web", **network("sg-1", real["GroupId"])})
        [sentence] = unenforced.kept(app.api.live.state)
        assert re.fullmatch(r"service default/web: .* accept unknown-security-groups`", sentence)


async def test_a_family_keeps_the_value_of_a_revision_that_was_deregistered_first(tmp_path, autojump_clock):
    register = "ecs:RegisterTaskDefinition", {**DEFINITION, "volumes": efs("ENABLED")}
    async with world(tmp_path) as here, api_process(here) as app:
        await prepare(app)
        await accept(here, "mount-security")
        await make(app, *register)
        await app.api.journal.offer(Offer((Delete(Kind.ACCEPTANCE.key("mount-security")),)))
        await make(app, "ecs:DeregisterTaskDefinition", {"taskDefinition": "f:2"})
        assert (await make(app, *register))["taskDefinition"]["revision"] == 3


async def test_a_listener_takes_no_policy_whose_ciphers_would_not_hold(tmp_path, autojump_clock):
    async with world(tmp_path) as here, api_process(here) as app:
        await prepare(app)
        await make(app, "secretsmanager:CreateSecret", {"Name": "pem", "SecretString": "x"})
        listener = {
            "LoadBalancerArn": None,
            "Protocol": "HTTPS",
            "Port": 443,
            "Certificates": [{"CertificateArn": "pem"}],
            "DefaultActions": [{"Type": "fixed-response", "FixedResponseConfig": {"StatusCode": "200"}}],
        }
        for policy, why in (("FS-1-2-Res-2020-10", "accept tls-ciphers"), ("Strict", "SSLPolicyNotFound")):
            with pytest.raises(Failed, match=why):
                await make(
                    app, "elbv2:CreateListener", {**listener, "SslPolicy": f"ELBSecurityPolicy-{policy}"}
                )


async def test_what_asks_for_nothing_is_not_refused(tmp_path, autojump_clock):
    async with world(tmp_path) as here, api_process(here) as app:
        await prepare(app)
        for call in (
            ("ecs:RegisterTaskDefinition", {**DEFINITION, "volumes": efs("DISABLED")}),
            (
                "ssm:PutParameter",
                {"Name": "p", "Value": "v", "Type": "SecureString", "KeyId": "alias/aws/ssm"},
            ),
            ("secretsmanager:CreateSecret", {"Name": "s", "KmsKeyId": ""}),
            ("cloudwatch:PutMetricAlarm", {**ALARM, "AlarmActions": []}),
            service(loadBalancers=[], serviceRegistries=[])[0],
            cluster(executeCommandConfiguration={"logging": "DEFAULT"})[0],
            environment(instanceTypes=["optimal"], minvCpus=0, securityGroupIds=[])[0],
            attribute("access_logs.s3.enabled", "false")[0],
        ):
            await make(app, *call)


@pytest.mark.slow
def test_an_operator_accepts_a_protection_and_status_names_it(served):
    def is_named():
        result = run_synod(served, "status")
        return re.search("accepted as unenforced: .*exec-logs", result.stdout + result.stderr)

    params = {
        "clusterName": "logged",
        "configuration": {"executeCommandConfiguration": {"logging": "OVERRIDE"}},
    }
    with client_of("ecs", served.endpoints[0]) as ecs:
        with pytest.raises(
            ecs.exceptions.InvalidParameterException, match="synod unenforced accept exec-logs"
        ):
            ecs.create_cluster(**params)
        assert run_synod(served, "unenforced", "accept", "exec-logs").returncode == 0
        assert (
            "is not enforced"
            in ecs.create_cluster(**params)["ResponseMetadata"]["HTTPHeaders"]["x-synod-warnings"]
        )
        until(is_named)
        assert run_synod(served, "unenforced", "refuse", "exec-logs").returncode == 0
        rows = json.loads(run_synod(served, "unenforced", "list", "--json").stdout)["protections"]
        assert [row["accepted"] for row in rows if row["name"] == "exec-logs"] == [False]
        ecs.delete_cluster(cluster="logged")
