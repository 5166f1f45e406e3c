"""Cloud Map and EC2 for boto3."""

from contextlib import closing

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from tests.api.world import KEYS, PORTS, SERVES, ZONES, define, who
from tests.support.waiting import until

SRV = {"DnsRecords": [{"Type": "SRV", "TTL": 5}]}


def client(served, service):
    config = Config(retries={"total_max_attempts": 1}, inject_host_prefix=False)
    url = f"http://{served.endpoints[0]}"
    return closing(boto3.client(service, endpoint_url=url, region_name="us-east-1", config=config, **KEYS))


@pytest.fixture(scope="module")
def cloud(served):
    with client(served, "servicediscovery") as made:
        yield made


def refused(call, **params):
    with pytest.raises(ClientError) as raised:
        call(**params)
    return "{Code}: {Message}".format(**raised.value.response["Error"])


def targets(cloud, answer):
    operation = cloud.get_operation(OperationId=answer["OperationId"])["Operation"]
    assert operation["Status"] == "SUCCESS"
    return operation["Targets"]


def namespace(cloud, name, **params):
    return targets(cloud, cloud.create_private_dns_namespace(Name=name, Vpc="any", **params))["NAMESPACE"]


def test_namespaces_and_services(cloud):
    again = {"CreatorRequestId": "r", "Tags": [{"Key": "a", "Value": "1"}]}
    space = namespace(cloud, "life.test", **again)
    assert namespace(cloud, "life.test", **again) == space
    assert "NamespaceAlreadyExists" in refused(cloud.create_http_namespace, Name="LIFE.test")
    assert "not a DNS name" in refused(cloud.create_private_dns_namespace, Name="a..b", Vpc="any")
    made = [cloud.create_service(Name=name, NamespaceId=space, DnsConfig=SRV)["Service"] for name in "cab"]
    assert "ServiceAlreadyExists" in refused(cloud.create_service, Name="A", NamespaceId=space)
    other = {"DnsRecords": [{"Type": "CNAME", "TTL": 5}]}
    assert "InvalidInput: DnsConfig" in refused(
        cloud.create_service, Name="x", NamespaceId=space, DnsConfig=other
    )
    pages = cloud.get_paginator("list_services").paginate(
        Filters=[{"Name": "NAMESPACE_ID", "Values": [space]}], PaginationConfig={"PageSize": 2}
    )
    assert [[each["Name"] for each in page["Services"]] for page in pages] == [["a", "b"], ["c"]]
    longer = [{"Type": "SRV", "TTL": 60}]
    targets(cloud, cloud.update_service(Id=made[0]["Id"], Service={"DnsConfig": {"DnsRecords": longer}}))
    assert cloud.get_service(Id=made[0]["Arn"])["Service"]["DnsConfig"]["DnsRecords"] == longer
    targets(cloud, cloud.update_private_dns_namespace(Id=space, Namespace={"Description": "d"}))
    [listed] = cloud.list_namespaces(Filters=[{"Name": "NAME", "Values": ["life.test"]}])["Namespaces"]
    assert (listed["Type"], listed["ServiceCount"], listed["Description"]) == ("DNS_PRIVATE", 3, "d")
    cloud.tag_resource(ResourceARN=listed["Arn"], Tags=[{"Key": "b", "Value": "2"}])
    cloud.untag_resource(ResourceARN=listed["Arn"], TagKeys=["a"])
    assert cloud.list_tags_for_resource(ResourceARN=listed["Arn"])["Tags"] == [{"Key": "b", "Value": "2"}]
    assert "ResourceInUse" in refused(cloud.delete_namespace, Id=space)
    for each in made:
        cloud.delete_service(Id=each["Id"])
    targets(cloud, cloud.delete_namespace(Id=space))
    assert "NamespaceNotFound" in refused(cloud.get_namespace, Id=space)
    assert "OperationNotFound" in refused(cloud.get_operation, OperationId="x")


def test_instances_by_hand(cloud):
    space = namespace(cloud, "hand.test")
    made = cloud.create_service(Name="db", NamespaceId=space, DnsConfig=SRV, HealthCheckCustomConfig={})
    db, good = (
        {"ServiceId": made["Service"]["Id"]},
        {"AWS_INSTANCE_IPV4": "10.0.0.1", "AWS_INSTANCE_PORT": "1"},
    )

    def found(**params):
        answer = cloud.discover_instances(NamespaceName="hand.test", ServiceName="db", **params)
        return sorted(each["InstanceId"] for each in answer["Instances"])

    for name in ("a", "b/1.x"):
        answer = cloud.register_instance(**db, InstanceId=name, Attributes={**good, "is": name})
        assert targets(cloud, answer)["INSTANCE"] == name
    for key in good:
        for bad in ("", "70000"):
            assert key in refused(
                cloud.register_instance, **db, InstanceId="c", Attributes={**good, key: bad}
            )
    assert found(QueryParameters={"is": "a"}) == found(OptionalParameters={"is": "a"}) == ["a"]
    assert found(OptionalParameters={"is": "z"}) == ["a", "b/1.x"]
    cloud.update_instance_custom_health_status(**db, InstanceId="a", Status="UNHEALTHY")
    assert (found(), found(HealthStatus="UNHEALTHY")) == (["b/1.x"], ["a"])
    cloud.deregister_instance(**db, InstanceId="b/1.x")
    assert (found(), found(HealthStatus="HEALTHY_OR_ELSE_ALL")) == ([], ["a"])
    assert cloud.get_instances_health_status(**db)["Status"] == {"a": "UNHEALTHY"}
    assert "InstanceNotFound" in refused(cloud.deregister_instance, **db, InstanceId="b/1.x")
    assert "ResourceInUse" in refused(cloud.delete_service, Id=db["ServiceId"])


def test_names_that_a_service_cannot_have(ecs, cloud):
    ecs.create_cluster(clusterName="named")
    define(ecs, "named", container={"portMappings": PORTS})
    arn = cloud.create_service(Name="a", NamespaceId=namespace(cloud, "bad.test"), DnsConfig=SRV)["Service"][
        "Arn"
    ]
    service = {"cluster": "named", "serviceName": "s", "taskDefinition": "named", "desiredCount": 0}

    def connect(space="n", port_name="http", name="db"):
        ports = [{"portName": port_name, "clientAliases": [{"port": 80, "dnsName": name}]}]
        return {"serviceConnectConfiguration": {"enabled": True, "namespace": space, "services": ports}}

    def registry(**entry):
        return {"serviceRegistries": [{"registryArn": arn, **entry}]}

    ecs.create_service(**{**service, "serviceName": "first"}, **connect())
    for params, why in (
        (registry(registryArn="x"), "Cloud Map has no service 'x'"),
        (registry(), "SRV record needs"),
        (registry(containerName="x", containerPort=80), "'x' does not exist"),
        (registry(containerName="main", containerPort=81), "no container port 81"),
        (connect(port_name="x"), "portName 'x'"),
        (connect(name="a b"), "not a DNS name"),
        (connect(space=""), "namespace is missing"),
        (connect(), "already used by service first"),
        (connect(space="other"), "already used by service first"),
    ):
        assert why in refused(ecs.create_service, **service, **params)
    portless = define(ecs, "portless")
    assert "portName" in refused(
        ecs.update_service, cluster="named", service="first", taskDefinition=portless
    )


def test_machines_are_ec2_instances(served, ecs):
    arns = ecs.list_container_instances()["containerInstanceArns"]
    hosts = ecs.describe_container_instances(containerInstances=arns)["containerInstances"]
    ids = sorted(each["ec2InstanceId"] for each in hosts if "ec2InstanceId" in each)
    with client(served, "ec2") as ec2:
        pages = ec2.get_paginator("describe_instances").paginate(
            InstanceIds=ids, PaginationConfig={"PageSize": 2}
        )
        assert list(pages.search("Reservations[].Instances[].InstanceId")) == ids
        filters = [{"Name": "instance-type", "Values": ["*.small"]}, {"Name": "tag-key", "Values": ["aws:*"]}]
        [found] = ec2.describe_instances(InstanceIds=ids, Filters=filters)["Reservations"]
        assert found["Instances"][0]["Placement"] == {"AvailabilityZone": ZONES[0]}
        assert "InvalidInstanceID.NotFound" in refused(ec2.describe_instances, InstanceIds=["i-none"])
        assert "The filter 'x'" in refused(ec2.describe_instances, Filters=[{"Name": "x"}])


@pytest.mark.system
def test_cloud_map_follows_a_service(ecs, cloud):
    define(ecs, "found", container={"command": ["sh", "-c", SERVES], "portMappings": PORTS})
    web = cloud.create_service(Name="web", NamespaceId=namespace(cloud, "found.test"), DnsConfig=SRV)[
        "Service"
    ]
    entry = {"registryArn": web["Arn"], "containerName": "main", "containerPort": 80}

    def listed():
        return {
            each["Id"]: each["Attributes"] for each in cloud.list_instances(ServiceId=web["Id"])["Instances"]
        }

    ecs.create_service(serviceName="found", taskDefinition="found", desiredCount=2, serviceRegistries=[entry])
    try:
        until(lambda: sum(bool(who(int(each["AWS_INSTANCE_PORT"]))) for each in listed().values()) == 2)
        for task, attributes in listed().items():
            assert (who(int(attributes["AWS_INSTANCE_PORT"])), attributes["ECS_SERVICE_NAME"]) == (
                task,
                "found",
            )
            assert "is a task" in refused(cloud.deregister_instance, ServiceId=web["Id"], InstanceId=task)
        ecs.update_service(service="found", desiredCount=1)
        until(lambda: len(listed()) == 1)
    finally:
        ecs.delete_service(service="found", force=True)
    until(lambda: not listed())
