"""Zones, VPCs, subnets, gateways and routes."""

from functools import partial

from cluster.kinds import Kind
from cluster.records import ContainerInstance, InstanceStatus, attributes, resources
from journal.offers import Offer, Put
from tests.agent.world import world
from tests.api.virtual import Client, api_process
from tests.support.api.ec2 import code, create, listed, new_network
from tests.support.api.unenforced import accept


async def register(here, name, zone, subnet, **more):
    record = ContainerInstance(
        registered_resources=resources(1, 1),
        attributes=attributes({"ecs.availability-zone": zone}),
        task_subnet=subnet,
        **more,
    )
    await here.journal.offer(Offer((Put(Kind.INSTANCE.key("c", name), record.pack()),)))


async def test_the_first_agent_changes_nothing_that_a_configuration_has_read(tmp_path, autojump_clock):
    async with world(tmp_path) as here, api_process(here) as app:
        ec2 = Client(app, "ec2")
        [vpc], subnets = await listed(ec2, "Vpcs", {"isDefault": "true"}), await listed(ec2, "Subnets")
        assert vpc["CidrBlock"] == "10.213.0.0/16" and [it["VpcId"] for it in subnets] == [vpc["VpcId"]] * 3
        await register(here, "a", "local", "")
        assert await listed(ec2, "Vpcs") == [vpc] and await listed(ec2, "Subnets") == subnets
        is_empty = {it["ZoneName"]: bool(it["Messages"]) for it in await listed(ec2, "AvailabilityZones")}
        assert is_empty == {"local": False, "us-east-1a": True, "us-east-1b": True}
        [unlisted] = await listed(ec2, "Subnets", {"availabilityZone": "us-east-1f", "defaultForAz": "true"})
        await ec2("CreateTags", Resources=[unlisted["SubnetId"]], Tags=[{"Key": "a", "Value": "b"}])
        assert await listed(ec2, "Subnets", SubnetIds=[unlisted["SubnetId"]])
        assert await listed(ec2, "Subnets") == subnets
        assert await code(ec2("DeleteSubnet", SubnetId=unlisted["SubnetId"])) == "OperationNotPermitted"
        assert await code(ec2("DeleteVpc", VpcId=vpc["VpcId"])) == "OperationNotPermitted"


async def test_default_blocks_hold_the_real_task_subnets_and_never_the_internet(tmp_path, autojump_clock):
    async with world(tmp_path) as here, api_process(here) as app:
        ec2 = Client(app, "ec2")
        await register(here, "a", "x", "10.5.0.0/24")
        await register(here, "b", "x", "10.5.3.0/24")
        await register(here, "c", "y", "192.168.1.0/24")
        await register(here, "d", "z", "10.161.16.0/20")
        await register(here, "e", "gone", "172.16.0.0/24", status=InstanceStatus.INACTIVE)
        blocks = {it["AvailabilityZone"]: it["CidrBlock"] for it in await listed(ec2, "Subnets")}
        assert blocks == {"x": "10.5.0.0/22", "y": "192.168.1.0/24", "z": "10.160.0.0/11"}
        [vpc] = await listed(ec2, "Vpcs")
        assert [it["CidrBlock"] for it in vpc["CidrBlockAssociationSet"]] == ["10.0.0.0/8", "192.168.1.0/24"]


async def test_what_cannot_be_true_is_refused_and_changes_nothing(tmp_path, autojump_clock):
    async with world(tmp_path) as here, api_process(here) as app:
        await accept(here, "vpc-isolation")
        ec2 = Client(app, "ec2")
        ids, other = await new_network(ec2), await new_network(ec2)
        vpc = partial(ec2, "CreateVpc", CidrBlock="10.0.0.0/16")
        subnet = partial(ec2, "CreateSubnet", VpcId=ids["VpcId"], CidrBlock="10.0.2.0/24")
        table = partial(ec2, RouteTableId=ids["RouteTableId"])
        route = partial(table, "CreateRoute", DestinationCidrBlock="0.0.0.0/0")
        before = await here.journal.revision()
        assert await code(vpc(DryRun=True)) == "DryRunOperation"
        assert await code(vpc(CidrBlock="10.0.0.0/8")) == "InvalidVpc.Range"
        assert await code(vpc(AmazonProvidedIpv6CidrBlock=True)) == "UnsupportedOperationException"
        assert await code(vpc(InstanceTenancy="dedicated")) == "UnsupportedOperationException"
        assert await code(subnet(CidrBlock="10.1.0.0/24")) == "InvalidSubnet.Range"
        assert await code(subnet(CidrBlock="10.0.0.0/23")) == "InvalidSubnet.Conflict"
        assert await code(subnet(AvailabilityZone="moon")) == "InvalidParameterValue"
        assert await code(subnet(VpcId="a/b")) == "InvalidVpcID.NotFound"
        assert await code(route(TransitGatewayId="tgw-1")) == "UnsupportedOperationException"
        assert await code(route(DestinationCidrBlock="8.0.0.0/8")) == "UnsupportedOperationException"
        assert await code(route(GatewayId=other["InternetGatewayId"])) == "InvalidParameterValue"
        assert (
            await code(table("AssociateRouteTable", SubnetId=other["SubnetId"]))
            == "Resource.AlreadyAssociated"
        )
        assert (
            await code(table("ReplaceRouteTableAssociation", AssociationId=other["AssociationId"]))
            == "InvalidParameterValue"
        )
        for what in ("Vpc", "InternetGateway", "RouteTable"):
            assert (
                await code(ec2(f"Delete{what}", **{f"{what}Id": ids[f"{what}Id"]})) == "DependencyViolation"
            )
        assert await here.journal.revision() == before


async def test_a_network_is_taken_down_without_a_trace(tmp_path, autojump_clock):
    async with world(tmp_path) as here, api_process(here) as app:
        await accept(here, "vpc-isolation")
        ec2 = Client(app, "ec2")
        ids = await new_network(ec2)
        vpc, gateway = ids["VpcId"], ids["InternetGatewayId"]
        [table] = {await create(ec2, "RouteTable", VpcId=vpc, ClientToken="once") for _ in range(2)}
        await ec2("CreateRoute", RouteTableId=table, DestinationCidrBlock="0.0.0.0/0", GatewayId=gateway)
        await ec2("ReplaceRouteTableAssociation", AssociationId=ids["AssociationId"], RouteTableId=table)
        [shown] = await listed(ec2, "RouteTables", {"association.subnet-id": ids["SubnetId"]})
        assert [route["GatewayId"] for route in shown["Routes"]] == ["local", gateway]
        await ec2("DetachInternetGateway", VpcId=vpc, InternetGatewayId=gateway)
        assert not await listed(ec2, "RouteTables", {"route.gateway-id": gateway})
        await ec2("CreateTags", Resources=[ids["NetworkAclId"]], Tags=[{"Key": "k", "Value": "v"}])
        await ec2("ReleaseAddress", AllocationId=ids["AllocationId"])
        for what in ("Subnet", "InternetGateway", "RouteTable"):
            await ec2(f"Delete{what}", **{f"{what}Id": ids[f"{what}Id"]})
            assert (
                await code(listed(ec2, f"{what}s", **{f"{what}Ids": [ids[f"{what}Id"]]}))
                == f"Invalid{what}ID.NotFound"
            )
        await ec2("DeleteRouteTable", RouteTableId=table)
        await ec2("DeleteSecurityGroup", GroupId=ids["GroupId"])
        await ec2("DeleteVpc", VpcId=vpc)
        assert not (await here.journal.scan(b"network/", b"network0")).items


async def test_another_table_becomes_the_main_one(tmp_path, autojump_clock):
    async with world(tmp_path) as here, api_process(here) as app:
        await accept(here, "vpc-isolation")
        ec2 = Client(app, "ec2")
        [default] = (it["VpcId"] for it in await listed(ec2, "Vpcs"))
        own = await create(ec2, "Vpc", CidrBlock="10.0.0.0/16")
        tables = {vpc: await create(ec2, "RouteTable", VpcId=vpc) for vpc in (own, default)}
        for vpc, other, deletion in ((own, default, ""), (default, own, "OperationNotPermitted")):
            main = partial(listed, ec2, "RouteTables", {"association.main": "true", "vpc-id": vpc})
            [first] = await main()
            association = partial(ec2, AssociationId=first["Associations"][0]["RouteTableAssociationId"])
            make_main = partial(association, "ReplaceRouteTableAssociation")
            assert await code(association("DisassociateRouteTable")) == "InvalidParameterValue"
            assert await code(make_main(RouteTableId=tables[other])) == "InvalidParameterValue"
            new = (await make_main(RouteTableId=tables[vpc]))["NewAssociationId"]
            [[shown]] = (it["Associations"] for it in await main())
            assert (shown["RouteTableId"], shown["RouteTableAssociationId"]) == (tables[vpc], new)
            assert await code(ec2("DeleteRouteTable", RouteTableId=tables[vpc])) == "DependencyViolation"
            assert await code(ec2("DeleteRouteTable", RouteTableId=first["RouteTableId"])) == deletion
        await ec2("DeleteVpc", VpcId=own)
        assert not await listed(ec2, "RouteTables", {"vpc-id": own})


async def test_a_load_balancer_shows_and_holds_its_network(tmp_path, autojump_clock):
    async with world(tmp_path) as here, api_process(here) as app:
        await accept(here, "vpc-isolation")
        ec2 = Client(app, "ec2")
        ids, elb = await new_network(ec2), Client(app, "elbv2")
        subnet, group = ids["SubnetId"], ids["GroupId"]
        [shown] = (await elb("CreateLoadBalancer", Name="a", Subnets=[subnet], SecurityGroups=[group]))[
            "LoadBalancers"
        ]
        assert shown["VpcId"] == ids["VpcId"]
        assert shown["AvailabilityZones"] == [{"SubnetId": subnet, "ZoneName": "local"}]
        assert await code(ec2("DeleteSubnet", SubnetId=subnet)) == "DependencyViolation"
        assert await code(ec2("DeleteSecurityGroup", GroupId=group)) == "DependencyViolation"


async def test_a_vpc_has_an_acl_that_allows_everything(tmp_path, autojump_clock):
    async with world(tmp_path) as here, api_process(here) as app:
        await accept(here, "vpc-isolation")
        ec2 = Client(app, "ec2")
        ids = await new_network(ec2)
        [acl] = await listed(ec2, "NetworkAcls", {"default": "true", "vpc-id": ids["VpcId"]})
        assert await listed(ec2, "NetworkAcls", NetworkAclIds=[acl["NetworkAclId"]]) == [acl]
        assert [it["SubnetId"] for it in acl["Associations"]] == [ids["SubnetId"]]
        assert {(it["RuleAction"], it["CidrBlock"]) for it in acl["Entries"]} == {("allow", "0.0.0.0/0")}
        assert (
            await code(listed(ec2, "NetworkAcls", NetworkAclIds=["acl-0"])) == "InvalidNetworkAclID.NotFound"
        )


async def test_a_balancers_private_link_setting_reads_back(tmp_path, autojump_clock):
    async with world(tmp_path) as here, api_process(here) as app:
        elb, setting = Client(app, "elbv2"), "EnforceSecurityGroupInboundRulesOnPrivateLinkTraffic"
        create_or_get = partial(elb, "CreateLoadBalancer", Name="tcp", Type="network")
        [balancer] = (await create_or_get())["LoadBalancers"]
        assert not balancer.get(setting)
        for given in ({setting: "on"}, {}):
            await elb(
                "SetSecurityGroups", LoadBalancerArn=balancer["LoadBalancerArn"], SecurityGroups=[], **given
            )
            assert (await create_or_get())["LoadBalancers"][0][setting] == "on"


async def test_an_acl_takes_only_rules_that_allow_everything(tmp_path, autojump_clock):
    async with world(tmp_path) as here, api_process(here) as app:
        await accept(here, "vpc-isolation")
        ec2 = Client(app, "ec2")
        acl = (await new_network(ec2))["NetworkAclId"]
        inbound = partial(ec2, NetworkAclId=acl, Egress=False, RuleNumber=100)
        put = partial(inbound, "CreateNetworkAclEntry", Protocol="-1", RuleAction="allow")

        async def rules():
            [shown] = await listed(ec2, "NetworkAcls", NetworkAclIds=[acl])
            entries = (entry for entry in shown["Entries"] if not entry["Egress"])
            return {
                entry["RuleNumber"]: entry.get("CidrBlock") or entry["Ipv6CidrBlock"] for entry in entries
            }

        for more in ({"RuleAction": "deny"}, {"Protocol": "6"}, {"CidrBlock": "10.0.0.0/8"}):
            assert await code(put(**{"CidrBlock": "0.0.0.0/0"} | more)) == "UnsupportedOperationException"
        assert await code(put(CidrBlock="0.0.0.0/0", RuleNumber=0)) == "InvalidParameterValue"
        await inbound("DeleteNetworkAclEntry")
        assert await rules() == {100: "0.0.0.0/0"}, "traffic still passes"
        await put(Ipv6CidrBlock="::/0")
        assert await rules() == {100: "::/0", 101: "0.0.0.0/0"}
        assert await code(put(CidrBlock="0.0.0.0/0")) == "NetworkAclEntryAlreadyExists"
        await put(CidrBlock="0.0.0.0/0", RuleNumber=7)
        await inbound("DeleteNetworkAclEntry")
        assert await rules() == {7: "0.0.0.0/0"}
        assert await code(inbound("DeleteNetworkAclEntry")) == "InvalidNetworkAclEntry.NotFound"


async def test_a_nat_gateway_is_a_way_out_that_holds_its_subnet_and_address(tmp_path, autojump_clock):
    async with world(tmp_path) as here, api_process(here) as app:
        await accept(here, "vpc-isolation")
        ec2 = Client(app, "ec2")
        ids, other = await new_network(ec2), await new_network(ec2)
        subnet, address = {"SubnetId": ids["SubnetId"]}, {"AllocationId": ids["AllocationId"]}
        new = partial(create, ec2, "NatGateway", **subnet, **address)
        for more in ({"ConnectivityType": "private"}, {"PrivateIpAddress": "10.0.1.9"}):
            assert await code(new(**more)) == "UnsupportedOperationException"
        assert await code(ec2("AllocateAddress", Address="192.0.2.1")) == "UnsupportedOperationException"
        [gateway] = {await new(ClientToken="once") for _ in range(2)}
        assert await code(new()) == "Resource.AlreadyAssociated"
        for subnet_id, count in ((ids["SubnetId"], 1), (other["SubnetId"], 0)):
            shown = await ec2("DescribeNatGateways", Filter=[{"Name": "subnet-id", "Values": [subnet_id]}])
            assert len(shown["NatGateways"]) == count
        assert not any("PublicIp" in shown for shown in await listed(ec2, "Addresses"))

        route = partial(ec2, "CreateRoute", DestinationCidrBlock="0.0.0.0/0", NatGatewayId=gateway)
        assert await code(route(RouteTableId=other["RouteTableId"])) == "InvalidParameterValue"
        await route(RouteTableId=ids["RouteTableId"])
        routed = partial(listed, ec2, "RouteTables", {"route.nat-gateway-id": gateway})
        assert len(await routed()) == 1
        assert await code(ec2("DeleteSubnet", **subnet)) == "DependencyViolation"
        assert await code(ec2("ReleaseAddress", **address)) == "InvalidIPAddress.InUse"
        await ec2("DeleteNatGateway", NatGatewayId=gateway)
        assert not await routed()
        await ec2("DeleteSubnet", **subnet)
        await ec2("ReleaseAddress", **address)
