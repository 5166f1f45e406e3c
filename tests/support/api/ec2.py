"""Calls of EC2, for its tests."""

from synod.api.aws.model import load
from synod.server.services import SERVICES
from tests.api.virtual import Failed
from tests.support.api.callers import call_of, model_of
from tests.support.api.wire import received


def client(app, caller, name="ec2"):
    """As ``virtual.Client``, for a user."""
    [service] = (each for each in SERVICES if each.name == name)

    async def call(operation, **params):
        reply = await app.respond(call_of(caller, service, operation, params))
        answer = received(model_of(name, service.version), load(name).operations[operation], reply)
        if reply.status >= 300:
            raise Failed(f"{answer['Error']['Code']}: {answer['Error']['Message']}")
        return answer

    return call


async def code(call):
    """Return a call's error code; empty if it succeeds."""
    try:
        await call
    except Failed as error:
        return str(error).partition(":")[0]
    return ""


async def listed(ec2, what, filters=None, **params):
    given = [{"Name": name, "Values": [value]} for name, value in (filters or {}).items()]
    return (await ec2(f"Describe{what}", Filters=given, **params))[what]


async def create(ec2, what, **params):
    return (await ec2(f"Create{what}", **params))[what][f"{what}Id"]


async def new_group(ec2, name, **params):
    return (await ec2("CreateSecurityGroup", GroupName=name, Description="d", **params))["GroupId"]


async def new_network(ec2):
    """Return the ids of one resource of each type, by the parameters that take them."""
    vpc = {"VpcId": await create(ec2, "Vpc", CidrBlock="10.0.0.0/16")}
    gateway = {"InternetGatewayId": await create(ec2, "InternetGateway")}
    await ec2("AttachInternetGateway", **vpc, **gateway)
    pair = {
        "SubnetId": await create(ec2, "Subnet", CidrBlock="10.0.1.0/24", **vpc),
        "RouteTableId": await create(ec2, "RouteTable", **vpc),
    }
    association = (await ec2("AssociateRouteTable", **pair))["AssociationId"]
    [acl] = await listed(ec2, "NetworkAcls", {"vpc-id": vpc["VpcId"]})
    return {
        "NetworkAclId": acl["NetworkAclId"],
        "AllocationId": (await ec2("AllocateAddress"))["AllocationId"],
        **vpc,
        **gateway,
        **pair,
        "AssociationId": association,
        "GroupId": await new_group(ec2, "g", **vpc),
    }


def tcp(port, peer="0.0.0.0/0"):
    peers = (
        {"UserIdGroupPairs": [{"GroupId": peer}]}
        if peer.startswith("sg-")
        else {"IpRanges": [{"CidrIp": peer}]}
    )
    return {"IpProtocol": "tcp", "FromPort": port, "ToPort": port, **peers}


def allow(ec2, group, *permissions, **params):
    return ec2("AuthorizeSecurityGroupIngress", GroupId=group, IpPermissions=permissions, **params)


async def network_for(ec2, operation):
    """Return parameters with which an operation succeeds."""
    good = await new_network(ec2)
    group, gateway = good["GroupId"], good["InternetGatewayId"]
    await ec2(
        "CreateRoute", RouteTableId=good["RouteTableId"], DestinationCidrBlock="0.0.0.0/0", GatewayId=gateway
    )
    if not operation.startswith("Authorize"):
        await ec2("AuthorizeSecurityGroupEgress", GroupId=group, IpPermissions=[tcp(80)])
        [rule] = (await allow(ec2, group, tcp(80)))["SecurityGroupRules"]
        good["SecurityGroupRuleId"] = good["Resources"] = rule["SecurityGroupRuleId"]
    match operation:
        case "CreateRoute" | "ReplaceRoute":
            good["GatewayId"] = gateway
        case "ModifySecurityGroupRules":
            good |= {"SecurityGroupRule": "", "IpProtocol": "tcp", "FromPort": 1, "ToPort": 1}
        case "AttachInternetGateway" | "DeleteInternetGateway":
            await ec2("DetachInternetGateway", InternetGatewayId=gateway, VpcId=good["VpcId"])
        case "DeleteRouteTable":
            await ec2("DisassociateRouteTable", AssociationId=good["AssociationId"])
        case "CreateNatGateway":
            del good["VpcId"]
        case "DeleteNatGateway":
            parts = {name: good[name] for name in ("SubnetId", "AllocationId")}
            good["NatGatewayId"] = await create(ec2, "NatGateway", **parts)
        case "CreateNetworkAclEntry" | "ReplaceNetworkAclEntry" | "DeleteNetworkAclEntry":
            good |= {"RuleNumber": 100, "Protocol": "-1", "RuleAction": "allow", "CidrBlock": "0.0.0.0/0"}
        case "DeleteVpc":
            good["VpcId"] = await create(ec2, "Vpc", CidrBlock="10.0.0.0/16")
    return good
