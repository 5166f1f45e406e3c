"""Forwards images built by ``synod apply`` to agents, for users who may deploy their service.

The route takes ``cluster`` and ``family``, which is also the service's name. GET lists the instances that can
keep the image, in order. POST is a request of ``agent.images.serve``, which this process makes under its own
identity. The agent checks the image against its name; nothing is stored here.
"""

import json
from collections import Counter
from functools import partial

import trio

from agent.client.reach import AgentAway
from agent.images.archive import IMAGE_BYTES_MAX, ImageError
from agent.images.client import SILENT_S_MAX, Keeper, at_agent
from agent.images.serve import ImageRequest, Operation
from agent.net.keepalive import notice_loss
from agent.sessions.command import CannotRun
from agent.sessions.frames import TO_AGENT, Kind, numbered
from agent.store.manifest import StoreError
from agent.volumes.archive import piped
from agent.volumes.channel import Channel
from agent.volumes.store import Send, VolumeError
from cluster.codec import RecordInvalid
from cluster.containers.images import keepers, repository_of
from journal.http import Reply
from synod.api.auth.policy.charging import denied
from synod.api.auth.policy.needs import Need
from synod.api.aws.errors import ApiError, invalid, translate
from synod.api.console import wire
from synod.api.console.bundles import pass_transfer
from synod.api.console.inside import access_of
from synod.api.core.routes import Route, Visit
from synod.api.core.settings import IMAGE_PATH

USER_IMAGE_BYTES_MAX = 4 << 30
"""Of an archive from anybody but an administrator."""
OPEN_MAX, OPEN_OF_USER_MAX = 16, 4


class Images:
    """The route of one process."""

    def __init__(self) -> None:
        self._open: Counter[str] = Counter()
        self.route = Route(IMAGE_PATH, self._respond)

    async def _respond(self, visit: Visit) -> Reply:
        wire.require_method(visit, "GET", "POST")
        state = await visit.api.live.latest()
        viewer, family, request = wire.viewer_of(visit), wire.name(visit, "family"), visit.request
        register = Need("ecs:RegisterTaskDefinition", viewer.arns.definition(f"{family}:*"))
        create, update = (viewer.on("services", family, f"ecs:{it}Service") for it in ("Create", "Update"))
        visit.require(create if visit.may(create) else update, register)
        if visit.who.tenant_of(viewer.cluster):  # no quota covers the disk that built images stay on
            raise denied(f"teams that only have a share of cluster {viewer.cluster} cannot send it images")
        connected = [(view.id, view.record) for view in state.instances(viewer.cluster) if view.connected]
        addresses = dict(keepers(repository_of(family), connected))
        if request.method == "GET":
            return wire.answer({"instances": list(addresses)})
        with translate(RecordInvalid, invalid):
            asked = ImageRequest.unpack(request.body)
        if asked.operation not in (Operation.RENEW, Operation.PUT, Operation.IMPORT):
            raise invalid(f"operation: expected {Operation.RENEW}, {Operation.PUT} or {Operation.IMPORT}.")
        if asked.image.partition(":")[0] != repository_of(family):
            raise invalid(f"An image of {family} is named {repository_of(family)}:DIGEST.")
        if asked.instance not in addresses:
            raise wire.not_found(f"connected instance {asked.instance[:60]} that keeps images")
        keeper = at_agent(access_of(visit), asked.instance, addresses[asked.instance])
        return wire.upgrade(visit, partial(self._relay, visit, asked, keeper))

    async def _relay(
        self, visit: Visit, asked: ImageRequest, keeper: Keeper, stream: trio.abc.Stream
    ) -> None:
        notice_loss(stream)
        channel, user = Channel(stream, TO_AGENT), visit.who.label
        bytes_max = IMAGE_BYTES_MAX if visit.may(Need("*")) else USER_IMAGE_BYTES_MAX
        try:
            wire.require_room(self._open, user, OPEN_OF_USER_MAX, OPEN_MAX, "images are being sent")
            self._open[user] += 1
            try:
                if asked.operation is Operation.PUT:  # the agent's own last frame ends it
                    check = partial(check_size, bytes_max)
                    return await pass_transfer(channel, keeper, asked, check, SILENT_S_MAX)
                if asked.operation is Operation.RENEW:
                    await channel.send(
                        Kind.OUTPUT, json.dumps(await keeper.has(asked.image, renew=True)).encode()
                    )
                else:
                    await piped(partial(read_up_to, channel, bytes_max), partial(keeper.upload, asked.image))
            finally:
                self._open -= Counter([user])
            await channel.send_frames(numbered(Kind.EXIT, 0))
        except (ApiError, ImageError, StoreError, VolumeError, AgentAway, CannotRun) as error:
            await channel.fail(error)


def check_size(bytes_max: int, size: int) -> None:
    if size > bytes_max:
        raise ImageError(f"it is larger than {bytes_max >> 30} GiB: push it to a registry")


async def read_up_to(channel: Channel, bytes_max: int, send: Send) -> None:
    """Pass an upload on. Raises ``ImageError`` once it is too large."""
    size = 0

    async def counted(piece: bytes) -> None:
        nonlocal size
        check_size(bytes_max, size := size + len(piece))
        await send(piece)

    await channel.read_input(counted)
