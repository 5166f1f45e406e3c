"""Pings the webhooks of ``synod webhook add --ping`` while the cluster is healthy: a dead man's switch."""

from contextlib import suppress

import trio

from cluster.alarms import built_in
from cluster.codec import RecordInvalid
from cluster.status.processes import lacks
from journal.errors import JournalError
from journal.status import NodeStatus
from synod.api.aws.errors import ApiError
from synod.api.core.calls import Api
from synod.api.events import receivers, webhooks
from synod.api.events.retries import Undelivered
from synod.api.events.store import WEBHOOK_TABLE

EVERY_S, ASK_TIMEOUT_S = 60.0, 3.0
BODY = b'{"text": "OK"}'


async def run(api: Api) -> None:
    while True:
        await trio.sleep(EVERY_S)
        with suppress(JournalError, ApiError):  # then all is not well
            names = [name for name, webhook in (await api.list(WEBHOOK_TABLE)).items() if webhook.is_pinged]
            if names and await _is_all_well(api):
                async with trio.open_nursery() as nursery:
                    for name in names:
                        nursery.start_soon(_ping, api, name)


async def _is_all_well(api: Api) -> bool:
    """A journal that is full or stalled answers reads, but cannot store its alarm: so the leader is asked."""
    answers = (await api.journal.statuses(timeout_s=ASK_TIMEOUT_S)).values()
    statuses = [answer for answer in answers if isinstance(answer, NodeStatus)]
    return (
        any(status.leader == status.node and status.health == "ok" for status in statuses)
        and not lacks(statuses, "scheduler")
        and not built_in.raised(await api.live.latest())
    )


async def _ping(api: Api, name: str) -> None:
    try:
        receiver = await receivers.find(api, name)
        headers = webhooks.signed(
            receiver.endpoint.signing_key, api.rng.randbytes(16).hex(), api.wall(), BODY
        )
        headers["content-type"] = "application/json"
        await webhooks.post(receiver.endpoint, headers, BODY, receiver.networks, receivers.own_addresses(api))
    except (Undelivered, JournalError, RecordInvalid) as error:
        api.log.warning("webhook.ping_failed", webhook=name, reason=str(error))
