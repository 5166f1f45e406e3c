"""ELBv2 with unmodified boto3: answers, defaults, errors, waiters; and a balancer's identity."""

import shlex
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import ClientError

from cluster import keys
from cluster.secrets import store
from journal.client import connect
from journal.errors import PermissionDenied
from synod.local.state import free_ports
from tests.balancer.world import WITHIN_S, ask, certificate, fixed, forward, until

pytestmark = pytest.mark.system


PATH = [{"Field": "path-pattern", "Values": ["/a"]}]


def fails(code, call, **params):
    with pytest.raises(ClientError) as raised:
        call(**params)
    assert raised.value.response["Error"]["Code"] == code, raised.value
    return raised.value.response["Error"]["Message"]


def as_map(pairs):
    return {pair["Key"]: pair["Value"] for pair in pairs}


def test_a_load_balancer_from_lookup_to_deletion_as_terraform_goes_about_it(world):
    world.synod("unenforced", "accept", "unknown-security-groups")
    elb, asked = world.elb, {"Name": "shop", "Subnets": ["subnet-1"], "SecurityGroups": ["sg-1"]}
    with pytest.raises(elb.exceptions.LoadBalancerNotFoundException):
        elb.describe_load_balancers(Names=["shop"])
    arn = elb.create_load_balancer(**asked)["LoadBalancers"][0]["LoadBalancerArn"]
    for waiter in ("load_balancer_exists", "load_balancer_available"):
        world.wait(waiter, LoadBalancerArns=[arn])
    [again], it = elb.create_load_balancer(**asked)["LoadBalancers"], {"LoadBalancerArn": arn}
    assert (again["LoadBalancerArn"], again["SecurityGroups"]) == (arn, ["sg-1"])
    fails("DuplicateLoadBalancerName", elb.create_load_balancer, Name="shop")
    fails("ValidationError", elb.create_load_balancer, Name="x" * 33)
    assert again["CanonicalHostedZoneId"]
    assert elb.set_subnets(**it, Subnets=["s2", "s3"])["AvailabilityZones"] == [
        {"SubnetId": "s2", "ZoneName": f"{elb.meta.region_name}a"},
        {"SubnetId": "s3", "ZoneName": f"{elb.meta.region_name}b"},
    ]
    assert elb.describe_capacity_reservation(**it)["CapacityReservationState"] == []
    usual = elb.describe_load_balancer_attributes(**it)["Attributes"]
    assert as_map(usual)["idle_timeout.timeout_seconds"] == "60"

    group = world.group()
    listening = {**it, "Protocol": "HTTP", "Port": free_ports(1)[0], "DefaultActions": forward(group)}
    made = elb.create_listener(**listening)["Listeners"]
    assert made == elb.create_listener(**listening)["Listeners"] == elb.describe_listeners(**it)["Listeners"]
    assert (made[0]["LoadBalancerArn"], made[0]["DefaultActions"][0]["TargetGroupArn"]) == (arn, group)
    assert elb.describe_listener_attributes(ListenerArn=made[0]["ListenerArn"])["Attributes"]
    assert [one["LoadBalancerArns"] for one in elb.describe_target_groups(**it)["TargetGroups"]] == [[arn]]
    assert "is currently in use by a listener or a rule" in fails(
        "ResourceInUse", elb.delete_target_group, TargetGroupArn=group
    )

    elb.modify_load_balancer_attributes(
        **it, Attributes=[{"Key": "deletion_protection.enabled", "Value": "true"}]
    )
    fails("OperationNotPermitted", elb.delete_load_balancer, **it)
    assert elb.modify_load_balancer_attributes(**it, Attributes=usual[:20])["Attributes"] == usual
    for _ in range(2):
        elb.delete_load_balancer(**it)
        elb.delete_target_group(TargetGroupArn=group)
    world.wait("load_balancers_deleted", LoadBalancerArns=[arn])
    fails("ListenerNotFound", elb.describe_listeners, ListenerArns=[made[0]["ListenerArn"]])
    fails("TargetGroupNotFound", elb.describe_target_groups, TargetGroupArns=[group])


def test_target_groups_and_their_targets(world):
    elb, arn, server = world.elb, world.group(Name="usual"), world.server("a")
    [shown], it = elb.describe_target_groups(Names=["usual"])["TargetGroups"], {"TargetGroupArn": arn}
    usual = {
        "HealthCheckIntervalSeconds": 30,
        "HealthyThresholdCount": 5,
        "UnhealthyThresholdCount": 2,
        "Matcher": {"HttpCode": "200"},
    }
    assert shown == shown | usual and world.group(Name="usual") == arn
    assert (
        as_map(elb.describe_target_group_attributes(**it)["Attributes"])[
            "deregistration_delay.timeout_seconds"
        ]
        == "300"
    )
    fails("DuplicateTargetGroupName", world.group, Name="usual", Port=81)
    for unsupported in ({"Protocol": "UDP"}, {"TargetType": "lambda"}, {"ProtocolVersion": "HTTP3"}):
        fails("InvalidConfigurationRequest", world.group, **unsupported)
    for wrong in (
        {"HealthCheckPath": "/\r\nX: y"},
        {"HealthCheckPort": "70000"},
        {"Matcher": {"HttpCode": "300-200"}},
        {"HealthCheckIntervalSeconds": 5},
    ):
        fails("ValidationError", elb.modify_target_group, **it, **wrong)
    for wrong in (
        {"deregistration_delay.timeout_seconds": "3601"},
        {"stickiness.enabled": "yes"},
        {"stickiness.enabled": "true", "stickiness.type": "app_cookie"},
        {"a": "b"},
    ):
        fails("ValidationError", world.group, attributes=wrong)
    fails("InvalidTarget", elb.register_targets, **it, Targets=[{"Id": "no address"}])
    elb.deregister_targets(**it, Targets=[server.target])
    assert world.health(arn, server)["Reason"] == "Target.NotRegistered"
    elb.register_targets(**it, Targets=[server.target])
    assert world.health(arn, server)["Reason"] == "Target.NotInUse"
    elb.delete_target_group(**it)
    assert world.health(world.group(Name="usual"), server)["Reason"] == "Target.NotRegistered"

    arn = world.group(TargetType="instance")
    fails("InvalidTarget", elb.register_targets, TargetGroupArn=arn, Targets=[server.target])
    elb.register_targets(TargetGroupArn=arn, Targets=[{**server.target, "Id": world.cluster.instance_of(1)}])
    _, port = world.listener(forward(arn))
    until(lambda: ask(port) == "a")


def test_grpc_groups_and_alpn_policies(world):
    elb, arn = world.elb, world.group(ProtocolVersion="GRPC")
    [shown], it = elb.describe_target_groups(TargetGroupArns=[arn])["TargetGroups"], {"TargetGroupArn": arn}
    assert (shown["HealthCheckPath"], shown["Matcher"]) == ("/AWS.ALB/healthcheck", {"GrpcCode": "12"})
    for wrong in ({"HttpCode": "200"}, {"GrpcCode": "100"}, {"GrpcCode": "5-1"}):
        fails("ValidationError", elb.modify_target_group, **it, Matcher=wrong)
    fails("InvalidConfigurationRequest", elb.modify_target_group, **it, HealthCheckProtocol="HTTPS")
    assert "such as 200,202-299" in fails("ValidationError", world.group, Matcher={"HttpCode": "2xx"})
    assert "takes HttpCode" in fails("ValidationError", world.group, Matcher={"GrpcCode": "0"})
    fails("ValidationError", world.group, Protocol="TCP", ProtocolVersion="GRPC")

    world.secrets.create_secret(Name="alpn", SecretString=certificate("a.example"))
    tls = {"kind": "network", "Protocol": "TLS", "Certificates": [{"CertificateArn": "alpn"}]}
    tls["actions"] = forward(world.group(Protocol="TLS"))
    listener = {"ListenerArn": world.listener(**tls, AlpnPolicy=["HTTP2Only"])[0]}
    assert elb.modify_listener(**listener)["Listeners"][0]["AlpnPolicy"] == ["HTTP2Only"]
    assert "Sharing" in fails("InvalidConfigurationRequest", world.listener, **tls)
    fails("InvalidConfigurationRequest", elb.modify_listener, **listener, AlpnPolicy=["HTTP2Optional"])
    fails("ALPNPolicyNotFound", elb.modify_listener, **listener, AlpnPolicy=["h2"])
    fails("ValidationError", world.listener, actions=fixed(""), AlpnPolicy=["HTTP2Only"])
    assert "AlpnPolicy" not in elb.modify_listener(**listener, Protocol="TCP")["Listeners"][0]


def test_rules_their_priorities_pages_and_tags(world):
    elb, (listener, _) = world.elb, world.listener(fixed("a"))
    new = {"ListenerArn": listener, "Conditions": PATH, "Actions": fixed("b")}
    a, b = (elb.create_rule(**new, Priority=n)["Rules"][0]["RuleArn"] for n in (9, 10))
    fails("PriorityInUse", elb.create_rule, **new, Priority=9)
    elb.set_rule_priorities(RulePriorities=[{"RuleArn": a, "Priority": 10}, {"RuleArn": b, "Priority": 9}])
    [changed] = elb.modify_rule(RuleArn=b, Actions=fixed("c"))["Rules"]
    assert changed["Actions"] == fixed("c") and changed["Conditions"][0]["PathPatternConfig"] == {
        "Values": ["/a"]
    }
    pages = elb.get_paginator("describe_rules").paginate(
        ListenerArn=listener, PaginationConfig={"PageSize": 1}
    )
    rules = [page["Rules"][0] for page in pages]
    assert [rule["Priority"] for rule in rules] == ["9", "10", "default"] and rules[0] == changed
    fails("OperationNotPermitted", elb.delete_rule, RuleArn=rules[2]["RuleArn"])

    tagged = {"ResourceArns": [a, listener, b, world.group(), world.balancer()]}
    elb.add_tags(**tagged, Tags=[{"Key": "k", "Value": "v"}, {"Key": "gone"}])
    elb.remove_tags(**tagged, TagKeys=["gone"])
    assert [as_map(one["Tags"]) for one in elb.describe_tags(**tagged)["TagDescriptions"]] == [{"k": "v"}] * 5
    fails("TooManyTags", elb.add_tags, **tagged, Tags=[{"Key": str(n)} for n in range(50)])
    elb.delete_rule(RuleArn=a)
    fails("RuleNotFound", elb.describe_rules, RuleArns=[a])
    # Rights go by the balancer's name in an ARN, so that has to be the true one.
    fails("RuleNotFound", elb.delete_rule, RuleArn=b.replace("/app/", "/app/mine"))
    fails("ListenerNotFound", elb.delete_listener, ListenerArn=listener.replace("/app/", "/app/mine"))


def test_listeners_that_could_not_be_served_are_refused(world):
    some = {"actions": fixed("a")}
    fails("UnsupportedProtocol", world.listener, **some, kind="network", Protocol="UDP")
    fails("InvalidLoadBalancerAction", world.listener, **some, kind="network", Protocol="TCP")
    fails("InvalidLoadBalancerAction", world.listener, actions=[{"Type": "authenticate-oidc"}, *fixed("a")])
    fails("IncompatibleProtocols", world.listener, actions=forward(world.group(Protocol="TCP")))
    fails("ValidationError", world.listener, **some, Protocol="HTTPS")
    fails(
        "CertificateNotFound",
        world.listener,
        **some,
        Protocol="HTTPS",
        Certificates=[{"CertificateArn": "no"}],
    )
    (port,) = free_ports(1)
    with ThreadPoolExecutor(6) as pool:
        errors = [
            one.exception() for one in [pool.submit(world.listener, **some, Port=port) for _ in range(6)]
        ]
    assert [error.response["Error"]["Code"] for error in errors if error] == ["DuplicateListener"] * 5


def test_a_service_names_groups_that_can_reach_it(world):
    container = {"name": "main", "image": "none", "memory": 8, "portMappings": [{"containerPort": 80}]}
    world.ecs.register_task_definition(family="own", networkMode="awsvpc", containerDefinitions=[container])

    def create(groups):
        entries = [{"targetGroupArn": arn, "containerName": "main", "containerPort": 80} for arn in groups]
        network = {"awsvpcConfiguration": {"subnets": ["s"]}}
        return world.ecs.create_service(
            serviceName="own",
            taskDefinition="own",
            desiredCount=0,
            loadBalancers=entries,
            networkConfiguration=network,
        )

    good, by_instance = world.group(), world.group(TargetType="instance")
    for group in (good, by_instance):
        world.listener(forward(group))
    for groups, why in (
        ([good + "0"], "does not exist"),
        ([world.group()], "associated load balancer"),
        ([by_instance], "awsvpc"),
        ([good] * 6, "at most 5"),
    ):
        assert why in fails("InvalidParameterException", create, groups=groups)
    assert create([good])["service"]["loadBalancers"][0]["targetGroupArn"] == good


async def test_a_balancer_opens_certificates_and_no_other_secret(world):
    for name in ("certificate", "password"):
        world.secrets.create_secret(Name=name, SecretString="text")
    arn, _ = world.listener(fixed("a"), Protocol="HTTPS", Certificates=[{"CertificateArn": "certificate"}])
    reason, cluster = keys.listener(arn.rpartition("/")[2]), world.cluster
    async with connect(
        cluster.endpoints, **{**cluster.terms, "identity": cluster.identity("balancer-1")}
    ) as journal:
        assert await store.read(journal, *await store.locate(journal, "certificate"), reason) == b"text"
        with pytest.raises(PermissionDenied, match="a listener whose certificate it is"):
            await store.read(journal, *await store.locate(journal, "password"), reason)
    world.elb.delete_listener(ListenerArn=arn)


def test_a_balancer_joins_by_a_token_and_retires(world, tmp_path):
    _, port = world.listener(forward(world.group(world.server("a"))))
    words = shlex.split(world.synod("token", "create", "balancer", "--name", "edge")["command"])
    words[words.index("--dir") + 1] = str(tmp_path)
    command = [sys.executable, "-m", *words, "--bind", "127.0.0.3"]
    with subprocess.Popen(command) as process:
        try:
            until(lambda: ask(port, at="127.0.0.3") == "a")
            process.terminate()
            assert process.wait(WITHIN_S) == 0
            assert ask(port, at="127.0.0.3") == "a"
        finally:
            process.kill()
            process.wait()
            subprocess.run([*command, "--stop"], check=True)
    assert "edge" not in [one["name"] for one in world.synod("lb", "list")["balancers"]]
    with pytest.raises(ConnectionRefusedError):
        ask(port, at="127.0.0.3")


def test_a_redirect_leads_to_a_port_that_exists(world):
    beyond = [{"Type": "redirect", "RedirectConfig": {"StatusCode": "HTTP_301", "Port": "65536"}}]
    assert "RedirectConfig.Port" in fails("ValidationError", world.listener, actions=beyond)


def test_an_empty_setting_of_a_target_group_means_its_default(world):
    arn = world.group(ProtocolVersion="", HealthCheckPort="", Matcher={"HttpCode": ""})
    [group] = world.elb.describe_target_groups(TargetGroupArns=[arn])["TargetGroups"]
    assert (group["ProtocolVersion"], group["HealthCheckPort"]) == ("HTTP1", "traffic-port")
    assert group["Matcher"] == {"HttpCode": "200"}
