"""Security groups and their rules, as the API stores them."""

from functools import partial

import pytest

from cluster import offers
from cluster.kinds import Kind
from cluster.records import QueuedRun, Task
from cluster.records.vpcs import DEFAULT_GROUP
from journal.offers import Offer, Put
from synod.api.ec2.rules import RULES_MAX
from tests.agent.world import world
from tests.api.virtual import Client, Failed, api_process
from tests.support.api.ec2 import allow, code, listed, new_group, new_network, tcp
from tests.support.api.unenforced import accept
from tests.support.cluster.records import run_name


async def test_a_rule_is_the_same_in_every_form(tmp_path, autojump_clock):
    async with world(tmp_path) as here, api_process(here) as app:
        ec2 = Client(app, "ec2")
        group = await new_group(ec2, "web")
        [rule] = (await allow(ec2, group, tcp(80, "10.0.0.9/8") | {"IpProtocol": "6"}))["SecurityGroupRules"]
        name = rule["SecurityGroupRuleId"]
        short = {
            "GroupName": "web",
            "IpProtocol": "TCP",
            "FromPort": 80,
            "ToPort": 80,
            "CidrIp": "10.0.0.0/8",
        }
        assert await code(ec2("AuthorizeSecurityGroupIngress", **short)) == "InvalidPermission.Duplicate"
        await ec2("CreateTags", Resources=[group, name], Tags=[{"Key": "a", "Value": "b"}])
        new = {"IpProtocol": "-1", "FromPort": 0, "ToPort": 0, "ReferencedGroupId": group}
        await ec2(
            "ModifySecurityGroupRules",
            GroupId=group,
            SecurityGroupRules=[{"SecurityGroupRuleId": name, "SecurityGroupRule": new}],
        )
        await ec2(
            "UpdateSecurityGroupRuleDescriptionsIngress",
            GroupId=group,
            SecurityGroupRuleDescriptions=[{"SecurityGroupRuleId": name, "Description": "own"}],
        )
        await ec2("DeleteTags", Resources=[name], Tags=[{"Key": "a", "Value": "another"}])
        [rule] = await listed(ec2, "SecurityGroupRules", {"tag:a": "b"})
        assert (rule["SecurityGroupRuleId"], rule["FromPort"], rule["Description"]) == (name, -1, "own")
        await ec2("DeleteTags", Resources=[name], Tags=[{"Key": "a"}])
        assert [it["ResourceId"] for it in await listed(ec2, "Tags", {"key": "a"})] == [group]
        assert await code(ec2("RevokeSecurityGroupIngress", **short)) == "InvalidPermission.NotFound"
        assert (
            await code(ec2("RevokeSecurityGroupEgress", GroupId=group, SecurityGroupRuleIds=[name]))
            == "InvalidSecurityGroupRuleId.NotFound"
        )
        [shown] = await listed(ec2, "SecurityGroups", {"ip-permission.group-id": group})
        await ec2("RevokeSecurityGroupIngress", GroupId=group, IpPermissions=shown["IpPermissions"])
        await ec2("RevokeSecurityGroupEgress", GroupId=group, IpPermissions=shown["IpPermissionsEgress"])
        assert not await listed(ec2, "SecurityGroupRules", {"group-id": group})


async def test_a_rule_that_cannot_be_enforced_fails_the_whole_call(tmp_path, autojump_clock):
    async with world(tmp_path) as here, api_process(here) as app:
        await accept(here, "vpc-isolation")
        ec2 = Client(app, "ec2")
        group, foreign = await new_group(ec2, "web"), (await new_network(ec2))["GroupId"]
        for expected, rules in {
            "InvalidParameterValue": (
                tcp(65536),
                tcp(-1),
                tcp(9) | {"ToPort": 8},
                tcp(1, "10.0.0.1"),
                tcp(1, "::/0"),
                tcp(1) | {"IpRanges": []},
                tcp(1) | {"IpProtocol": "tcp accept"},
                tcp(256) | {"IpProtocol": "icmp"},
            ),
            "UnsupportedOperationException": (
                tcp(1) | {"PrefixListIds": [{"PrefixListId": "pl-1"}]},
                tcp(1) | {"UserIdGroupPairs": [{"GroupId": group, "UserId": "9"}]},
            ),
            "InvalidGroup.NotFound": (tcp(1, "sg-0"), tcp(1, foreign)),
            "InvalidPermission.Duplicate": (tcp(80),),
        }.items():
            for rule in rules:
                assert await code(allow(ec2, group, tcp(80), rule)) == expected, rule
        full = [tcp(port) for port in range(RULES_MAX)]
        large = [
            {
                "ResourceType": "security-group-rule",
                "Tags": [{"Key": key, "Value": "v" * 256} for key in "abcde"],
            }
        ]
        with pytest.raises(Failed, match="fewer or shorter tags"):
            await allow(ec2, group, *full, TagSpecifications=large)
        await allow(ec2, group, *full)
        assert await code(allow(ec2, group, tcp(999))) == "RulesPerSecurityGroupLimitExceeded"


async def test_an_invalid_record_is_neither_replaced_nor_assumed_to_refer_to_nothing(
    tmp_path, autojump_clock
):
    async with world(tmp_path) as here, api_process(here) as app:
        ec2 = Client(app, "ec2")
        group = await new_group(ec2, "web")
        assert await code(ec2("DeleteSecurityGroup", GroupName="default")) == "CannotDelete"
        await here.journal.offer(Offer((Put(Kind.SECURITY_GROUP.key(DEFAULT_GROUP.id), b"?"),)))
        with pytest.raises(Failed, match="is invalid"):
            await allow(ec2, DEFAULT_GROUP.id, tcp(1))
        assert await code(ec2("DeleteSecurityGroup", GroupId=group)) == "DependencyViolation"


async def test_a_task_that_waits_for_a_machine_holds_its_group(tmp_path, autojump_clock):
    async with world(tmp_path) as here, api_process(here) as app:
        ec2 = Client(app, "ec2")
        group = await new_group(ec2, "web")
        task = Task(
            task_definition="f:1",
            cpu=1,
            memory=1,
            network_configuration={"awsvpcConfiguration": {"securityGroups": [group]}},
        )
        run = QueuedRun(task_definition="f:1", count=1, task=task)
        await here.journal.offer(offers.enqueue("c", run_name(0, 0, "a"), run))
        with pytest.raises(Failed, match="in use by a waiting task"):
            await ec2("DeleteSecurityGroup", GroupId=group)


async def test_a_call_that_another_process_overtakes_is_decided_again(tmp_path, autojump_clock, monkeypatch):
    async with world(tmp_path) as here, api_process(here) as app, api_process(here) as other:
        ec2, rival, elb, ecs = Client(app, "ec2"), *(Client(other, it) for it in ("ec2", "elbv2", "ecs"))

        async def overtaken(slow, fast):
            async def delayed(journal, offer):
                monkeypatch.undo()
                await fast
                return await journal.offer(offer)

            monkeypatch.setattr(type(app.api.journal), "offer", delayed)
            return await code(slow)

        a, b, c, d, e = [await new_group(ec2, name) for name in "abcde"]
        assert await overtaken(new_group(ec2, "x"), new_group(rival, "X")) == "InvalidGroup.Duplicate"
        assert (
            await overtaken(allow(ec2, a, tcp(1, e)), rival("DeleteSecurityGroup", GroupId=e))
            == "InvalidGroup.NotFound"
        )
        await ecs("CreateCluster")
        containers = [{"name": "main", "image": "x", "memory": 4}]
        await ecs("RegisterTaskDefinition", family="f", networkMode="awsvpc", containerDefinitions=containers)
        network = {"awsvpcConfiguration": {"subnets": ["any"], "securityGroups": [d]}}
        for group, use in (
            (b, partial(allow, rival, a, tcp(1, b))),
            (c, partial(elb, "CreateLoadBalancer", Name="a", SecurityGroups=[c])),
            (
                d,
                partial(
                    ecs,
                    "CreateService",
                    serviceName="s",
                    taskDefinition="f",
                    desiredCount=0,
                    networkConfiguration=network,
                ),
            ),
        ):
            assert await overtaken(ec2("DeleteSecurityGroup", GroupId=group), use()) == "DependencyViolation"
        await ecs("DeleteService", service="s")
        await ec2("DeleteSecurityGroup", GroupId=d)
