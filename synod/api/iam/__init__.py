"""AWS IAM, as far as an ECS workload needs it. Its roles are the task roles of ``synod user``.

=================  ===================================================================
``roles``          roles, their trust policies, boundaries and tags
``role_policies``  inline policies, and attachments
``policies``       managed policies and their versions; ``aws_policies``: AWS's own
``simulation``     what a role or a user may do
``granting``       what a document gives to a role, and whether the caller may give it
``store``          the records; every change of a role goes through ``save_role``
``wire``           ARNs, documents, pages and errors, as IAM writes them
=================  ===================================================================
"""

from collections.abc import Iterator

from synod.api.auth.policy.builtin import Permissions, allow
from synod.api.auth.policy.needs import Need
from synod.api.aws import errors
from synod.api.aws.arns import Arns
from synod.api.aws.parameters import handlers_in
from synod.api.core.calls import Service
from synod.api.iam import policies, role_policies, roles, simulation
from synod.api.iam.wire import AWS, Call, read_policy_arn, read_principal_arn

HANDLERS = handlers_in(roles, role_policies, policies, simulation)


def _needs(call: Call) -> Iterator[Need]:
    """Resources are named without their paths: anybody can choose a path, and tasks ignore it."""
    action, policy, is_of_aws = f"iam:{call.operation}", "*", False
    if call.operation == "SimulatePrincipalPolicy":
        yield Need(action, call.arns.principal("/".join(read_principal_arn(call.get("PolicySourceArn")))))
        return
    if call.get("PolicyArn"):
        is_of_aws, _, name = read_policy_arn(call.get("PolicyArn"))
        policy = f"arn:aws:iam::{AWS if is_of_aws else call.arns.account}:policy/{name}"
    elif call.get("PolicyName"):
        policy = call.arns.principal(f"policy/{call.get('PolicyName')}")
    yield Need(
        action, call.arns.principal(f"role/{call.get('RoleName')}") if call.get("RoleName") else policy
    )
    if call.operation == "AttachRolePolicy" and not is_of_aws:  # else anybody could block its deletion
        yield Need("iam:GetPolicy", policy)
    if call.get("PermissionsBoundary"):  # likewise, and a simulation would show what it allows
        is_of_aws, _, name = read_policy_arn(call.get("PermissionsBoundary"), "PermissionsBoundary")
        if not is_of_aws:
            yield Need("iam:GetPolicy", call.arns.principal(f"policy/{name}"))


PERMISSIONS = Permissions(
    read=[f"iam:{name}" for name in HANDLERS if name.startswith(("Get", "List", "Simulate"))],
    shared=("iam:GetRole", "iam:ListRoles", "iam:ListPolicies"),
    named={"iam:*": ["role/", "policy/"]},
    team=lambda _cluster, _others: [allow(["iam:GetPolicy*", "iam:ListPolicy*"], f"arn:aws:iam::{AWS}:*")],
)

SERVICE = Service(
    name="iam",
    version="2010-05-08",
    handlers=HANDLERS,
    arns=Arns,
    rights=dict.fromkeys(HANDLERS, _needs),
    permissions=PERMISSIONS,
    errors={
        errors.SERVER: "ServiceFailure",
        errors.TOO_MANY_TAGS: "LimitExceeded",
        **dict.fromkeys((errors.BAD_TAG, errors.DUPLICATE_TAG), "InvalidInput"),
    },
)
