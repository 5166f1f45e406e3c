"""The kit's tags, pages and ARNs, and what the services make of them."""

import random

import pytest

from cluster.arn import Arn, name_in
from cluster.records import Tag
from synod.api.aws import errors, tags
from synod.api.aws.errors import ApiError
from synod.api.aws.pages import Paging, paging_of
from synod.api.core.calls import Call
from tests.agent.world import world
from tests.api.virtual import Client, Failed, api_process

FULL = {f"k{number}": "" for number in range(tags.TAGS_MAX)}


def test_tags_merge_in_the_form_of_the_record() -> None:
    assert tags.merge({"a": "1", "b": "2"}, [{"Key": "a", "Value": "3"}, {"key": "c"}], ["b"]) == {
        "a": "3",
        "c": "",
    }
    assert tags.merge((Tag(key="a"),), {"b": "2"}) == (Tag(key="a"), Tag(key="b", value="2"))


@pytest.mark.parametrize(
    ("before", "added", "options", "kind"),
    [
        ({}, {"AWS:x": ""}, {}, errors.BAD_TAG),
        ({}, [{"Value": "no key"}], {}, errors.BAD_TAG),
        ({}, {"k" * 129: ""}, {}, errors.BAD_TAG),
        ({}, {"k": "v" * 257}, {}, errors.BAD_TAG),
        ({}, [{"Key": "a"}, {"Key": "a"}], {"allow_duplicates": False}, errors.DUPLICATE_TAG),
        (FULL, {"more": ""}, {}, errors.TOO_MANY_TAGS),
        (FULL, {"aws:more": ""}, {"allow_reserved": True}, errors.TOO_MANY_TAGS),
    ],
)
def test_a_service_names_what_is_wrong_with_a_tag(before, added, options, kind) -> None:
    with pytest.raises(ApiError) as refused:
        tags.merge(before, added, **options)
    assert refused.value.named({kind: "Own", errors.INVALID: "General"}).code == "Own"
    assert refused.value.named({errors.INVALID: "General"}).code == "General"


def test_stored_tags_never_block_a_change() -> None:
    assert len(tags.merge({"aws:managed": ""}, FULL)) == tags.TAGS_MAX + 1
    over = {**FULL, "x": "", "y": "", "": ""}
    assert tags.merge(over, {"x": "new"})["x"] == "new"
    assert "y" not in tags.merge(over, removed=["y"])


def test_paging_has_each_services_names() -> None:
    assert paging_of("elbv2", "DescribeRules") == Paging("PageSize", "Marker", "NextMarker")
    assert paging_of("logs", "DescribeLogGroups") == Paging("limit", "nextToken", "nextToken")
    assert paging_of("events", "ListApiDestinations") == Paging("Limit", "NextToken", "NextToken")


@pytest.mark.parametrize("descending", [False, True])
def test_pages_list_once_what_stays_while_the_rest_comes_and_goes(descending: bool) -> None:
    rng, seen, token = random.Random(1), [], None
    staying = [f"{number:03}" for number in range(0, 100, 2)]
    for _ in range(100):
        items = [*staying, *(f"{number:03}" for number in rng.sample(range(1, 100, 2), 20))]
        rng.shuffle(items)
        params = {"PageSize": 7, "Marker": token}
        call = Call(api=None, operation="DescribeRules", params=params, arns=None, here="", service="elbv2")
        page, more = call.paginate(items, keep=lambda item: item != "010", descending=descending)
        seen += page
        if (token := more["NextMarker"]) is None:
            break
        assert len(page) == 7
    assert seen == sorted(set(seen), reverse=descending)
    assert set(staying) - set(seen) == {"010"}


def test_an_arn_is_parsed_into_what_prints_it_again() -> None:
    assert Arn.parse("arn:aws:logs:r:1:log-group:a:*") == Arn("aws", "logs", "r", "1", "log-group:a:*")
    rng = random.Random(1)
    for _ in range(2_000):
        text = ":".join(rng.choices(["arn", "", "sqs", "a/b", "\n", "é"], k=rng.randrange(9)))
        arn = Arn.parse(text)
        assert (arn is not None) == (text.startswith("arn:") and text.count(":") >= 5)
        assert arn is None or str(arn) == text


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ("arn:aws-cn:events:::rule/a:b", "a:b"),
        ("arn:aws:events:r:1:rule/", None),
        ("arn:aws:events:r:1:event-bus/a", None),
        ("arn:aws:sqs:r:1:rule/a", None),
        ("rule/a", None),
    ],
)
def test_the_name_in_an_arn(text: str, name: str | None) -> None:
    assert name_in(text, "events", "rule/") == name


async def test_filters_that_used_to_be_dropped(tmp_path, autojump_clock) -> None:
    async with world(tmp_path) as here, api_process(here) as app:
        ecs, names = Client(app, "ecs"), Client(app, "servicediscovery")
        await ecs("CreateCluster")
        container = {"name": "main", "image": "x", "memory": 4}
        await ecs("RegisterTaskDefinition", family="web", containerDefinitions=[container])
        await ecs("CreateService", serviceName="web", taskDefinition="web", desiredCount=0)
        assert len((await ecs("ListServices", resourceManagementType="CUSTOMER"))["serviceArns"]) == 1
        assert (await ecs("ListServices", resourceManagementType="ECS"))["serviceArns"] == []

        done = await names("CreateHttpNamespace", Name="shop")
        operation = (await names("GetOperation", **done, OwnerAccount=app.api.settings.account))["Operation"]
        await names("CreateService", Name="web", NamespaceId=operation["Targets"]["NAMESPACE"])
        with pytest.raises(Failed, match="OperationNotFound"):
            await names("GetOperation", **done, OwnerAccount="9" * 12)
        with pytest.raises(Failed, match="NamespaceNotFound"):
            await names("DiscoverInstances", NamespaceName="shop", ServiceName="web", OwnerAccount="9" * 12)
