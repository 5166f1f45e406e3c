"""Which service and operation a request asks for; and requests that make no sense."""

import random
from urllib.parse import urlencode

import pytest

from journal.http import Request
from synod.api.aws import requests
from synod.api.aws.errors import ApiError
from synod.api.aws.model import load
from synod.api.aws.requests import Credential
from synod.api.aws.shapes import check
from tests.harness.sets import in_ci

MODELS = [load(name) for name in ("ecs", "sts", "logs", "elbv2", "elb", "batch", "route53", "ec2")]
TARGET = "AmazonEC2ContainerServiceV20141113"
FORM = "application/x-www-form-urlencoded; charset=utf-8"


def signed(service: str, region: str = "eu-west-1") -> str:
    scope = f"AKIDEXAMPLE/20261121/{region}/{service}/aws4_request"
    return f"AWS4-HMAC-SHA256 Credential={scope}, SignedHeaders=host;x-amz-date, Signature=00"


def read(request: Request) -> tuple[str, str, str]:
    """Return what a request is taken for: protocol, service and operation, or what is wrong."""
    asked = requests.read(request, MODELS, requests.credential(request))
    named = asked.operation.name if asked.operation else ""
    found = asked.problem.code if asked.problem else named
    return type(asked.protocol).__name__, asked.model.name if asked.model else "", found


def form(scope: str = "", **fields: str) -> Request:
    headers = {"content-type": FORM, **({"authorization": signed(scope)} if scope else {})}
    return Request("POST", "/", "", headers, urlencode(fields).encode())


def by_path(method: str, path: str, scope: str, query: str = "") -> Request:
    return Request(method, path, query, {"authorization": signed(scope)})


@pytest.mark.parametrize(
    ("request_", "found"),
    [
        (Request("POST", headers={"x-amz-target": f"{TARGET}.RunTask"}), ("Json", "ecs", "RunTask")),
        (
            Request("POST", headers={"x-amz-target": f"{TARGET}.RunTask", "authorization": signed("sts")}),
            ("Json", "ecs", "RunTask"),
        ),
        (
            Request("POST", headers={"x-amz-target": "Logs_20140328.GetLogEvents"}),
            ("Json", "logs", "GetLogEvents"),
        ),
        (form(Action="GetCallerIdentity", Version="2011-06-15"), ("Query", "sts", "GetCallerIdentity")),
        (form("sts", Action="GetCallerIdentity"), ("Query", "sts", "GetCallerIdentity")),
        (
            Request("GET", query_string="Action=GetCallerIdentity&Version=2011-06-15&X-Amz-Date=1"),
            ("Query", "sts", "GetCallerIdentity"),
        ),
        (  # two services are signed for by one name
            form("elasticloadbalancing", Action="DescribeTags", Version="2015-12-01"),
            ("Query", "elbv2", "DescribeTags"),
        ),
        (
            form("elasticloadbalancing", Action="DescribeTags", Version="2012-06-01"),
            ("Query", "elb", "DescribeTags"),
        ),
        (form("ec2", Action="DescribeInstances", Version="2016-11-15"), ("Ec2", "ec2", "DescribeInstances")),
        (by_path("POST", "/v1/submitjob", "batch"), ("RestJson", "batch", "SubmitJob")),
        (
            by_path("GET", "/v1/tags/arn%3Aaws%3Abatch%2Fx", "batch"),
            ("RestJson", "batch", "ListTagsForResource"),
        ),
        (by_path("GET", "/2013-04-01/hostedzone", "route53"), ("RestXml", "route53", "ListHostedZones")),
        (by_path("GET", "/2013-04-01/hostedzone/Z1/", "route53"), ("RestXml", "route53", "GetHostedZone")),
        # what is not to be had, in the form that its client reads
        (Request("POST"), ("Json", "", "UnknownOperationException")),
        (Request("POST", headers={"x-amz-target": "RunTask"}), ("Json", "", "UnknownOperationException")),
        (
            Request("POST", headers={"x-amz-target": f"{TARGET}."}),
            ("Json", "ecs", "UnknownOperationException"),
        ),
        (
            Request("POST", headers={"x-amz-target": "DynamoDB_20120810.ListTables"}),
            ("Json", "", "UnknownOperationException"),
        ),
        (by_path("POST", "/", "ecs"), ("Json", "ecs", "UnknownOperationException")),
        (
            form("sts", Action="MakeCoffee", Version="2011-06-15"),
            ("Query", "sts", "UnknownOperationException"),
        ),
        (form("iam", Action="ListUsers", Version="2010-05-08"), ("Query", "", "UnknownOperationException")),
        (form("sts", Version="2011-06-15"), ("Query", "", "MissingAction")),
        (by_path("GET", "/", "s3"), ("S3Xml", "", "UnknownOperationException")),
        (by_path("GET", "/2015-03-31/functions", "lambda"), ("RestJson", "", "UnknownOperationException")),
        (by_path("PATCH", "/v1/submitjob", "batch"), ("RestJson", "batch", "UnknownOperationException")),
    ],
)
def test_requests_are_told_apart(request_: Request, found: tuple[str, str, str]) -> None:
    assert read(request_) == found


def test_a_parameter_that_is_there_twice_is_no_guess() -> None:
    request = Request("POST", headers={"content-type": FORM}, body=b"Action=GetCallerIdentity&Action=X")
    assert read(request) == ("Query", "", "SerializationException")


def test_the_region_is_that_of_the_credential_scope() -> None:
    def found(authorization: str = "", query: str = "") -> Credential | None:
        return requests.credential(Request("POST", "/", query, {"authorization": authorization}))

    assert found(signed("ecs", "ap-south-1")) == Credential("AKIDEXAMPLE", "20261121", "ap-south-1", "ecs")
    reordered = "AWS4-HMAC-SHA256 SignedHeaders=host, Credential=a/20261121/us-west-2/ecs/aws4_request"
    assert (found(reordered) or Credential("", "", "", "")).region == "us-west-2"
    presigned = found(query=urlencode({"X-Amz-Credential": "a/20261121/us-west-2/sts/aws4_request"}))
    assert presigned == Credential("a", "20261121", "us-west-2", "sts")
    for bad in ("", "Bearer x", "AWS4-HMAC-SHA256", "AWS4-HMAC-SHA256 Credential=a/b/c", "A" * 10_000):
        assert found(bad) is None


# -- what makes no sense ----------------------------------------------------------------


@pytest.mark.parametrize(
    ("body", "said"),
    [
        ("Filters.member.x.Name=a", "indexes 1, 2 and so on, got 'x'"),
        ("Filters.1.Name=a", "member.1, member.2 and so on, got '1'"),
        ("MaxRecords=many", "MaxRecords: expected an integer, got 'many'"),
        ("MaxRecords.x=1", "MaxRecords: expected an integer, got an object"),
        ("IncludeInstances=perhaps", "IncludeInstances: expected true or false"),
        ("AutoScalingGroupNames=a", "AutoScalingGroupNames: expected a list, got 'a'"),
        ("Nonsense=1", "Nonsense: no such parameter"),
        (".".join("a" * 100) + "=1", "too many parts"),
    ],
)
def test_a_fault_in_a_form_is_refused_at_its_place(body: str, said: str) -> None:
    model = load("autoscaling")
    body = f"Action=DescribeAutoScalingGroups&{body}"
    asked = requests.read(Request("POST", headers={"content-type": FORM}, body=body.encode()), [model], None)
    assert asked.operation is not None
    with pytest.raises(ApiError) as raised:
        check(asked.operation.input, asked.protocol.parameters(asked.operation, Request(), asked.form))
    assert said in raised.value.message


@pytest.mark.parametrize(
    ("body", "said"),
    [
        (b"<a", "not valid XML"),
        (b'<!DOCTYPE a [<!ENTITY b "c">]><a>&b;</a>', "document type"),
        (b'<?xml version="1.0" encoding="none"?><a/>', "not valid XML"),
        (b"<a><Name>1</Name><Name>2</Name></a>", "Name occurs twice"),
        (b"<a><CallerReference>1</CallerReference><Name><b/></Name></a>", "Name: expected a string"),
        (
            b"<a><CallerReference>1</CallerReference><Name>a</Name><Nonsense/></a>",
            "Nonsense: no such parameter",
        ),
    ],
)
def test_a_fault_in_xml_is_refused(body: bytes, said: str) -> None:
    headers = {"authorization": signed("route53")}
    request = Request("POST", "/2013-04-01/hostedzone", "", headers, body)
    asked = requests.read(request, MODELS, requests.credential(request))
    assert asked.operation is not None and asked.operation.name == "CreateHostedZone"
    with pytest.raises(ApiError) as raised:
        check(asked.operation.input, asked.protocol.parameters(asked.operation, request, {}))
    assert said in raised.value.message


PIECES = (
    *("Action=DescribeTargetGroups", "Version=2015-12-01", "&", "=", ".member.1", "Names", "%", "%ff", "\0"),
    *(
        "<a>",
        "</a>",
        "<Name>",
        "</Name>",
        "<!--",
        "]]>",
        "&amp;",
        "&x;",
        "ä",
        "{",
        "}",
        '"Name":',
        "[",
        "9" * 30,
    ),
)


@pytest.mark.parametrize("seed", in_ci(2, range(4)))
def test_whatever_comes_is_read_or_refused(seed: int) -> None:
    """Pieces of all protocols in any order: an error of the call's, and nothing else."""
    rng = random.Random(seed)
    uris = [operation.uri for model in MODELS for operation in model.operations.values()]
    for _ in range(1_500):
        headers = {"content-type": rng.choice([FORM, "application/json", ""])}
        if rng.random() < 0.8:
            headers["authorization"] = signed(rng.choice([model.signing_name for model in MODELS]))
        if rng.random() < 0.2:
            headers["x-amz-target"] = rng.choice([f"{TARGET}.RunTask", "Logs_20140328.PutLogEvents", "x"])
        body = "".join(rng.choices(PIECES, k=rng.randrange(12))).encode()
        query = "".join(rng.choices(PIECES, k=rng.randrange(4)))
        path = rng.choice(uris).partition("?")[0].replace("{", "%7" + rng.choice("bB\xff")).replace("}", "%f")
        request = Request(rng.choice(["GET", "POST", "PUT"]), path, query, headers, body)
        asked = requests.read(request, MODELS, requests.credential(request))
        problem = asked.problem
        if problem is None:
            assert asked.operation is not None
            try:
                params = asked.protocol.parameters(asked.operation, request, asked.form)
                if asked.operation.input is not None:
                    check(asked.operation.input, params)
                continue
            except ApiError as error:
                problem = error
        reply = asked.protocol.failure(asked.model, problem, "the-id")
        assert reply.status == 400 and reply.body
