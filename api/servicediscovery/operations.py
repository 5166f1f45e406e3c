"""Operations. Each is over when its id is given out: the id says all of it, and nothing is kept."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from api.aws.arns import Arns
from api.aws.errors import ApiError
from api.aws.parameters import acts_on
from api.core.calls import Call
from api.servicediscovery.lookup import is_ours

_ID = re.compile(
    r"(?P<type>(?:create|update|delete)_namespace|update_service|(?:de)?register_instance)"
    r"\.(?P<ms>[0-9]{1,13})\.(?P<NAMESPACE>ns-\w+)(?:\.(?P<SERVICE>srv-\w+)(?:\.(?P<INSTANCE>.+))?)?"
)


def done(call: Call[Arns], kind: str, *targets: str) -> Mapping[str, Any]:
    """Return the answer of a call that has done its work. ``targets``: namespace, service, instance."""
    return {"OperationId": ".".join((kind.lower(), str(int(call.now() * 1000)), *targets))}


@acts_on("OperationId OwnerAccount")
async def get_operation(call: Call[Arns]) -> Mapping[str, Any]:
    found = _ID.fullmatch(call.get("OperationId"))
    if not found or not is_ours(call):
        raise ApiError("OperationNotFound", f"There is no operation {call.get('OperationId')!r}.")
    at = int(found["ms"]) / 1000
    return {
        "Operation": {
            "Id": found[0],
            "OwnerAccount": call.arns.account,
            "Type": found["type"].upper(),
            "Status": "SUCCESS",
            "CreateDate": at,
            "UpdateDate": at,
            "Targets": {name: found[name] for name in ("NAMESPACE", "SERVICE", "INSTANCE") if found[name]},
        }
    }
