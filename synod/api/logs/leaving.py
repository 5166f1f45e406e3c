"""Moves the logs off an instance that is about to be deregistered."""

from functools import partial
from typing import Any

import trio

from agent.client.logs import LogsAway
from cluster import offers
from cluster.records import InstanceStatus
from cluster.state import ClusterState, InstanceView
from cluster.storage.log_homes import STILL_MOVING
from journal.offers import Offer
from synod.api.aws.errors import invalid, server
from synod.api.core.calls import Call, StillEmpty
from synod.api.logs.agents import NotKept
from synod.api.logs.handover import Outcome, hand_over, parts_on

TIMEOUT_PART = 0.75
"""Of a request's time limit, what the handover may take."""


def _still_empty(moved: Outcome, state: ClusterState) -> Offer:
    if not moved.holds_in(state):
        raise server(f"{STILL_MOVING}: an instance has changed meanwhile. Call again to go on.")
    return moved.condition(state)


async def empty_of_logs(call: Call[Any], view: InstanceView) -> StillEmpty | None:
    """Drain an instance and move its logs. Raises ``ApiError``; what has arrived is not sent again.

    Returns None if its agent is disconnected. Then the machine has failed, and only pushed events are known.
    """
    if not view.connected:
        for group, _, _ in await parts_on(call.api, view):
            why = f"Container instance {view.id} is disconnected, and has events of log group {group}."
            raise invalid(f"{why} Start its agent, so that they can be moved; with force they are lost.")
        return None

    def set_status(old: InstanceStatus, new: InstanceStatus, state: ClusterState) -> Offer | None:
        now = state.instance(view.cluster, view.id)
        if now is None or now.registration is None or now.status is not old:
            return None
        return offers.set_instance_status(view.cluster, view.id, now.record, now.registration.revision, new)

    await call.commit(partial(set_status, InstanceStatus.ACTIVE, InstanceStatus.DRAINING))
    try:
        with trio.move_on_after(call.api.settings.request_timeout_s * TIMEOUT_PART):
            moved = await hand_over(call.api, call.state.instance(view.cluster, view.id) or view)
            return partial(_still_empty, moved)
    except LogsAway as away:
        if view.status is InstanceStatus.ACTIVE:
            await call.commit(partial(set_status, InstanceStatus.DRAINING, InstanceStatus.ACTIVE))
        why = f"The logs on container instance {view.id} cannot be moved: {away}."
        if isinstance(away, NotKept):
            raise invalid(f"{why} Add a machine or delete their groups; with force they are lost.") from None
        raise server(f"{why} Try again; with force they are lost.") from None
    raise server(f"{STILL_MOVING} off container instance {view.id}, which is drained. Call again to go on.")
