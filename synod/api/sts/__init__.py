"""AWS STS, limited to ``aws sts get-caller-identity``, with which users check their setup."""

from collections.abc import Mapping
from typing import Any

from synod.api.aws.arns import Arns
from synod.api.aws.parameters import acts_on
from synod.api.core.calls import Call, Service


@acts_on()
async def get_caller_identity(call: Call[Arns]) -> Mapping[str, Any]:
    """Say who calls: a user, or the account's root, which everybody is where nobody is asked."""
    account = call.arns.account
    return {"UserId": call.who.name or account, "Account": account, "Arn": call.principal}


SERVICE = Service(
    name="sts",
    version="2011-06-15",
    handlers={"GetCallerIdentity": get_caller_identity},
    arns=Arns,
    rights={"GetCallerIdentity": lambda _call: ()},  # who one is, one may always know
)
