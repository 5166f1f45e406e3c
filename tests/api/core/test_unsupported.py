"""What is not served is refused by name, in each of botocore's protocols, whoever asks."""

from xml.etree import ElementTree

import pytest
from botocore.parsers import create_parser
from botocore.session import Session

from journal.http import Request
from synod.api.auth.gate import Auth
from synod.api.aws.requests import FORM
from tests.support.api.models import LOADER
from tests.support.api.unsupported import application, refusal

SESSION = Session()
SESSION.register_component("data_loader", LOADER)
OBJECT = {"Bucket": "state", "Key": "a b//c"}


@pytest.mark.parametrize(
    ("service", "operation", "params", "named"),
    [
        ("codedeploy", "CreateApplication", {}, "codedeploy:CreateApplication"),
        ("ecs", "CreateTaskSet", {}, "ecs:CreateTaskSet"),
        ("sqs", "AddPermission", {}, "sqs:AddPermission"),
        ("sns", "ListTopics", {}, "sns:ListTopics"),
        ("elb", "DescribeLoadBalancers", {}, "DescribeLoadBalancers of version 2012-06-01"),
        ("sts", "AssumeRoleWithSAML", {}, "sts:AssumeRoleWithSAML"),
        ("ec2", "RunInstances", {}, "ec2:RunInstances"),
        ("cloudwatch", "PutDashboard", {}, "monitoring:PutDashboard"),
        ("efs", "DescribeFileSystems", {}, "elasticfilesystem"),
        ("cloudsearchdomain", "Search", {"query": "a"}, "cloudsearch"),
        ("route53", "ListHostedZones", {}, "route53"),
        ("s3", "ListBuckets", {}, "service s3"),
        ("s3", "PutObject", {**OBJECT, "Body": b"\xff", "ContentEncoding": "gzip"}, "PUT /state/a"),
        ("s3", "PutObject", {**OBJECT, "Body": b"\xff", "ContentType": FORM}, "PUT /state/a"),
    ],
)
def test_it_is_named_and_not_retried(service, operation, params, named):
    for app in map(application, (Auth.OFF, Auth.REQUIRE)):
        for is_signed in (True, False):
            error = refusal(app, SESSION, service, operation, params, is_signed=is_signed)
            assert "is not supported here" in error["Message"] and not error["Code"].isdigit()
            assert not is_signed or (named in error["Message"] and error["Message"].endswith("."))


def test_head_is_not_taken_for_a_wrong_region():
    assert refusal(application(Auth.REQUIRE), SESSION, "s3", "HeadObject", OBJECT)["Code"] == "405"


@pytest.mark.parametrize(
    ("service", "path", "code_at"),
    [("s3", "/a/b", "Code"), ("s3", "/v20180820/jobs", "Error/Code"), ("route53", "/a", "Error/Code")],
)
async def test_xml_has_the_form_that_stricter_sdks_expect(service, path, code_at):
    presigned = Request("GET", path, f"X-Amz-Credential=a/20260101/us-east-1/{service}/aws4_request")
    unsigned = Request("GET", path, "", {"amz-sdk-invocation-id": "1", "user-agent": f"go api/{service}#1"})
    for request in (presigned, unsigned):
        reply = await application(Auth.REQUIRE).respond(request)
        assert ElementTree.fromstring(reply.body).findtext(code_at) == "UnknownOperationException"


@pytest.mark.parametrize("service", ["GameLift", "GraniteServiceVersion20100801"])
async def test_cbor(service):
    path = f"/service/{service}/operation/PutDashboard"
    reply = await application(Auth.REQUIRE).respond(
        Request("POST", path, "", {"smithy-protocol": "rpc-v2-cbor"})
    )
    response = {"status_code": reply.status, "headers": reply.headers, "body": reply.body}
    error = create_parser("smithy-rpc-v2-cbor").parse(response, None)["Error"]
    assert reply.status == 400 and error["Message"].endswith(":PutDashboard is not supported here.")
