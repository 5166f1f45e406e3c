"""Makes updates and deletions with a ``ClientToken`` safe to retry.

A deleted schedule leaves no record that could hold the token. So the offer claims one of the tokens that
RunTask uses, which expire after a day.
"""

import hashlib
import json
from collections.abc import Awaitable, Callable

from cluster import keys, offers
from cluster.records import Token
from cluster.state import ClusterState
from journal.offers import Offer
from synod.api.aws.arns import Arns
from synod.api.core.calls import Call


async def once(call: Call[Arns], decide: Callable[[], Awaitable[Offer | None]]) -> bool:
    """Commit what ``decide`` returns, unless this request was committed before. False: it returned None."""
    request = hashlib.sha256(json.dumps(call.params, sort_keys=True).encode()).hexdigest()
    token = f"{call.operation} {request}"  # longer than any of RunTask's

    async def with_token(state: ClusterState) -> tuple[Offer | None, bool]:
        if state.token(keys.DEFAULT_CLUSTER, token):
            return None, True
        if (offer := await decide()) is None:
            return None, False
        record = Token(request=request, created_at=call.now())
        claim = [offers.claim_token(keys.DEFAULT_CLUSTER, token, record)] if call.get("ClientToken") else []
        return offers.together(offer, *claim, label=f"{call.operation} {call.get('Name')}"), True

    return await call.change(with_token)
