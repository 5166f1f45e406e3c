"""EC2's DescribeNetworkInterfaces."""

import pytest
import trio

from cluster.kinds import Kind
from cluster.records.vpcs import SecurityGroup
from synod.api import ec2
from synod.api.aws.model import load
from tests.support.api.callers import call_of, model_of
from tests.support.api.tenants import Refused, shared_cluster
from tests.support.api.unenforced import accept
from tests.support.api.wire import received


async def started(it, team, **vpc):
    """Return a task, and the id of its interface."""
    await it.define(f"{team}-vpc", team, networkMode="awsvpc")
    network = {"awsvpcConfiguration": {"subnets": [f"subnet-{team}"], **vpc}}
    task = (await it.run(team, f"{team}-vpc", networkConfiguration=network)).id
    await trio.sleep(5)
    [shown] = (await it.aws(team, "DescribeTasks", tasks=[task]))["tasks"]
    details = {each["name"]: each["value"] for each in shown["attachments"][0]["details"]}
    return task, details["networkInterfaceId"]


async def described(it, caller, **params):
    name, model = "DescribeNetworkInterfaces", model_of("ec2", ec2.SERVICE.version)
    reply = await it.app.respond(call_of(caller, ec2.SERVICE, name, params))
    if reply.status >= 300:
        raise Refused(reply.body.decode())
    return received(model, load("ec2").operations[name], reply)["NetworkInterfaces"]


async def test_a_team_finds_the_addresses_of_its_own_running_tasks(tmp_path, autojump_clock, monkeypatch):
    """These agents make no networks. The tasks of ``tests/conformance/test_dask.py`` have their own."""
    monkeypatch.setattr("cluster.records.ContainerInstance.reached_at", "10.5.0.2")
    async with shared_cluster(tmp_path) as it:
        await accept(it.here, "unknown-security-groups")
        task, mine = await started(it, "data", assignPublicIp="ENABLED", securityGroups=["sg-1"])
        _, theirs = await started(it, "zebra")
        await it.run("data", "data-f")

        [one] = await described(it, "data")
        assert one["NetworkInterfaceId"] == mine and one["SubnetId"] == "subnet-data"
        assert (
            one["PrivateIpAddresses"][0]["PrivateIpAddress"] == one["Association"]["PublicIp"] == "10.5.0.2"
        )
        assert len(await described(it, "admin")) == 2
        assert await described(it, "admin", Filters=[{"Name": "group-id", "Values": ["sg-*"]}]) == [one]
        [other] = await described(it, "admin", NetworkInterfaceIds=[theirs])
        assert other["PrivateIpAddress"] == "10.5.0.2" and "Association" not in other

        await it.aws("data", "StopTask", task=task)
        await trio.sleep(5)
        for gone in (mine, theirs):
            with pytest.raises(Refused, match=r"InvalidNetworkInterfaceID\.NotFound"):
                await described(it, "data", NetworkInterfaceIds=[gone])


async def test_a_group_is_not_shown_on_a_task_that_it_does_not_restrict(
    tmp_path, autojump_clock, monkeypatch
):
    """A process of release 0.2.0 starts such a task too."""
    monkeypatch.setattr("cluster.records.ContainerInstance.reached_at", "10.5.0.2")
    async with shared_cluster(tmp_path) as it:
        await accept(it.here, "unknown-security-groups")
        await started(it, "data", securityGroups=["sg-1", "sg-2"])
        await it.here.journal.put(Kind.SECURITY_GROUP.key("sg-1"), SecurityGroup(id="sg-1", name="a").pack())
        [one] = await described(it, "data")
        assert one["Groups"] == [{"GroupId": "sg-2"}]
