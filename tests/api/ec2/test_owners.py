"""Teams own the network resources that they create."""

from functools import partial

import pytest
import trio

from cluster.records.vpcs import DEFAULT_VPC
from synod.api.ec2 import SERVICE
from synod.api.ec2.network import VPC
from tests.api.virtual import Failed
from tests.support.api.callers import model_of, sample
from tests.support.api.ec2 import client, code, create, listed, new_group, new_network
from tests.support.api.tenants import Refused, shared_cluster
from tests.support.api.unenforced import accept

pytestmark = pytest.mark.slow


async def test_every_change_is_refused_if_one_of_its_ids_is_another_owners(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, schedulers=0, agents="a") as it:
        await accept(it.here, "vpc-isolation")
        data, zebra, admin, both = (client(it.app, name) for name in ("data", "zebra", "admin", "both"))
        own, theirs, operators = [await new_network(each) for each in (data, zebra, admin)]
        for owner, ids in ((data, own), (zebra, theirs), (admin, operators)):
            [rule] = await listed(admin, "SecurityGroupRules", {"group-id": ids["GroupId"]})
            ids["Resources"] = rule["SecurityGroupRuleId"]
            parts = {name: ids[name] for name in ("SubnetId", "AllocationId")}
            ids["NatGatewayId"] = await create(owner, "NatGateway", **parts)
        allowed = set()
        for name in (each for each in SERVICE.handlers if not each.startswith("Describe")):
            shape = model_of("ec2", SERVICE.version).operation_model(name).input_shape
            given = own | {"DryRun": True, "Key": "k", "RuleAction": "allow", "RuleNumber": 1}
            assert await code(data(name, **sample(shape, given))) != "UnauthorizedOperation", name
            for key in own.keys() & shape.members.keys():
                for foreign in (theirs[key], operators[key]):
                    if (
                        await code(data(name, **sample(shape, given | {key: foreign})))
                        != "UnauthorizedOperation"
                    ):
                        allowed.add((name, foreign))
        assert allowed == {("CreateSecurityGroup", operators["VpcId"])}
        assert {vpc["VpcId"] for vpc in await listed(data, "Vpcs")} == {
            DEFAULT_VPC,
            own["VpcId"],
            operators["VpcId"],
        }

        tag = [{"ResourceType": "security-group", "Tags": [{"Key": "synod:team", "Value": "zebra"}]}]
        assert await code(new_group(data, "given", TagSpecifications=tag)) == "UnauthorizedOperation"
        await new_group(admin, "given", TagSpecifications=tag)
        await new_group(both, "zebra-db")
        for name in ("given", "zebra-db"):
            assert await code(data("DeleteSecurityGroup", GroupName=name)) == "UnauthorizedOperation"
            await zebra("DeleteSecurityGroup", GroupName=name)

        balancer = partial(client(it.app, "data", "elbv2"), "CreateLoadBalancer", Name="data")
        assert await code(balancer(SecurityGroups=[theirs["GroupId"]])) == "AccessDenied"
        assert await code(balancer(SubnetMappings=[{"SubnetId": theirs["SubnetId"]}])) == "AccessDenied"
        await balancer(SecurityGroups=[own["GroupId"]], Subnets=[own["SubnetId"]])


async def test_a_team_leaves_room_for_the_others(tmp_path, autojump_clock, monkeypatch):
    monkeypatch.setattr("synod.api.ec2.vpcs.VPC", VPC._replace(count_max=4))
    async with shared_cluster(tmp_path, agents="a") as it:
        await accept(it.here, "vpc-isolation")
        codes = [
            await code(client(it.app, name)("CreateVpc", CidrBlock="10.0.0.0/16"))
            for name in ("data", "data", "data", "zebra")
        ]
        assert codes == ["", "", "VpcLimitExceeded", ""]


async def test_a_task_holds_its_subnet_until_it_has_stopped(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a") as it:
        await accept(it.here, "vpc-isolation")
        data, admin = client(it.app, "data"), client(it.app, "admin")
        ids = await new_network(data)
        await it.define("ops", networkMode="awsvpc")
        task = await it.run(
            "admin", "ops", networkConfiguration={"awsvpcConfiguration": {"subnets": [ids["SubnetId"]]}}
        )
        await trio.sleep(5)
        assert await listed(
            admin, "NetworkInterfaces", {"vpc-id": ids["VpcId"], "tag:aws:ecs:clusterName": "*"}
        )
        for ec2, user in ((admin, f"task {task.id}"), (data, "a task or a service")):
            with pytest.raises(Failed, match=f"DependencyViolation: .* by {user}"):
                await ec2("DeleteSubnet", SubnetId=ids["SubnetId"])
        await it.aws("admin", "StopTask", task=task.id)
        await trio.sleep(5)
        await data("DeleteSubnet", SubnetId=ids["SubnetId"])


async def test_a_team_cannot_hold_another_teams_group(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a") as it:
        data, zebra, admin = (client(it.app, name) for name in ("data", "zebra", "admin"))
        group = await new_group(data, "data")
        rule = {"IpProtocol": "-1", "UserIdGroupPairs": [{"GroupId": group}]}
        for ec2, name in ((zebra, "zebra"), (data, "own"), (admin, "operators")):
            other = await new_group(ec2, name)
            await ec2("AuthorizeSecurityGroupIngress", GroupId=other, IpPermissions=[rule])
            if ec2 is not zebra:
                assert await code(data("DeleteSecurityGroup", GroupId=group)) == "DependencyViolation"
                await ec2("DeleteSecurityGroup", GroupId=other)
        # Among subnets, the id names nothing and needs no permission.
        await client(it.app, "zebra", "elbv2")("CreateLoadBalancer", Name="zebra", Subnets=[group])
        await it.define("zebra-net", networkMode="awsvpc")
        await it.run("zebra", "zebra-net", networkConfiguration={"awsvpcConfiguration": {"subnets": [group]}})
        await data("DeleteSecurityGroup", GroupId=group)
        [left] = await listed(zebra, "SecurityGroups", {"group-name": "zebra"})
        assert not left["IpPermissions"] and left["IpPermissionsEgress"]


async def test_a_team_cannot_hold_another_teams_subnet(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a") as it:
        await accept(it.here, "vpc-isolation")
        vpc = {"subnets": ["any", (await new_network(client(it.app, "data")))["SubnetId"]]}
        await it.define("zebra-net", networkMode="awsvpc")
        with pytest.raises(Refused, match="ec2:CreateNetworkInterface"):
            await it.run("zebra", "zebra-net", networkConfiguration={"awsvpcConfiguration": vpc})


async def test_a_lookup_by_name_does_not_show_another_teams_id(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a") as it:
        await new_group(client(it.app, "data"), "db")
        with pytest.raises(Failed, match="'db' does not exist"):
            await client(it.app, "zebra")("DescribeSecurityGroups", GroupNames=["db"])


async def test_the_teams_of_one_pattern_have_one_share(tmp_path, autojump_clock, monkeypatch):
    monkeypatch.setattr("synod.api.ec2.vpcs.VPC", VPC._replace(count_max=4))
    async with shared_cluster(tmp_path, agents="a") as it:
        await accept(it.here, "vpc-isolation")
        it.app.api.teams.set_user("previews", ("pr*",))
        create = partial(client(it.app, "admin"), "CreateVpc", CidrBlock="10.0.0.0/16")
        for team, expected in (("pr1", ""), ("pr2", ""), ("pr3", "VpcLimitExceeded")):
            tag = [{"ResourceType": "vpc", "Tags": [{"Key": "synod:team", "Value": team}]}]
            assert await code(create(TagSpecifications=tag)) == expected
