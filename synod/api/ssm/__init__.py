"""Systems Manager's Parameter Store.

===========  ====================================================
``names``    names, ARNs and selectors
``writing``  puts, labels, tags and deletes parameters
``reading``  gets and describes them, by name or by path
===========  ====================================================

Plain parameters are encrypted like secure ones: people put passwords into either.
"""

from synod.api.auth.policy.builtin import Permissions
from synod.api.auth.policy.needs import by_action
from synod.api.aws import errors
from synod.api.aws.arns import Arns
from synod.api.aws.parameters import handlers_in
from synod.api.core.calls import Service
from synod.api.ssm import reading, rights, writing

HANDLERS = handlers_in(reading, writing)

NAMES = {
    errors.SERVER: "InternalServerError",
    errors.VAULT_CLOSED: "InvalidKeyId",
    errors.BAD_TOKEN: "InvalidNextToken",
    errors.TOO_MANY_TAGS: "TooManyTagsError",
}

PERMISSIONS = Permissions(
    read=("ssm:DescribeParameters", "ssm:List*"),
    secret_reads=["ssm:GetParameter"],
    shared=["ssm:DescribeParameters"],
    named={"ssm:*": ["parameter/"]},
)

SERVICE = Service(
    name="ssm",
    version="2014-11-06",
    handlers=HANDLERS,
    arns=Arns,
    permissions=PERMISSIONS,
    rights={**dict.fromkeys(HANDLERS, rights.on_parameters), "DescribeParameters": by_action("ssm")},
    errors=NAMES,
)
