"""Permissions for each Cloud Map operation: its action, on the namespace or service that it names."""

from collections.abc import Iterator, Sequence

from cluster.records.names import namespace_id
from synod.api.auth.policy.builtin import NAMESPACE_ENDINGS, Json, Permissions, allow
from synod.api.auth.policy.needs import Need
from synod.api.aws.arns import Arns
from synod.api.core.calls import Call
from synod.api.ecs.names import need_on
from synod.api.servicediscovery.common import id_of, namespace_named


def needs(call: Call[Arns]) -> Iterator[Need]:
    given = call.get("Id") or call.get("ServiceId") or call.get("ResourceARN") or call.get("NamespaceId")
    given = given or call.get("DnsConfig", {}).get("NamespaceId")
    name = call.get("NamespaceName") or call.get("Name")
    if given:
        yield need_on(call.state, call.arns, call.operation, id_of(given))
    elif name and call.operation.startswith("Create"):
        yield need_on(call.state, call.arns, call.operation, namespace_id(name), name)
    elif name:
        yield need_on(call.state, call.arns, call.operation, namespace_named(name), name)
    else:
        yield Need(f"servicediscovery:{call.operation}")


def _team(cluster: str, _others: Sequence[str]) -> Iterator[Json]:
    """Every container resolves a namespace, so a team's are where they hide no name of the internet."""
    arns = [
        f"arn:aws:servicediscovery:*:*:namespace/{start}{cluster}.{end}"
        for start in ("", "*.")
        for end in NAMESPACE_ENDINGS
    ]
    yield allow(["servicediscovery:*"], arn_like={"synod:Namespace": arns})


PERMISSIONS = Permissions(
    read=("servicediscovery:Get*", "servicediscovery:List*", "servicediscovery:Discover*"),
    shared=(
        "servicediscovery:GetOperation",
        "servicediscovery:ListNamespaces",
        "servicediscovery:ListServices",
    ),
    team=_team,
)
