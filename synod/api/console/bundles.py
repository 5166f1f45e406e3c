"""Forwards an upload of a job's files to an agent, after ``KeepFiles`` has requested it from the user.

The request is one of ``agent.store.request``, which this process makes under its own identity. The agent
checks the files against their digest and the team's quota; nothing is stored here.
"""

from collections import Counter
from collections.abc import Callable
from functools import partial

import trio

from agent.client.bulk import Remote
from agent.client.reach import AgentAway
from agent.net.keepalive import notice_loss
from agent.sessions.command import CannotRun
from agent.sessions.frames import TO_AGENT, Kind
from agent.store.manifest import Manifest
from agent.store.request import PATH, BundleRequest, Name, Operation
from agent.store.transfer import End
from agent.volumes.channel import STALL_S_MAX, Channel
from agent.volumes.store import VolumeError
from cluster.codec import Record, RecordInvalid
from cluster.storage.bundles import files_key, files_of
from journal.http import Reply
from synod.api.auth.policy.charging import denied
from synod.api.aws.errors import ApiError, invalid, translate
from synod.api.console import wire
from synod.api.console.inside import access_of
from synod.api.core.routes import Route, Visit
from synod.api.core.settings import FILES_PATH

OPEN_MAX, OPEN_OF_USER_MAX = 64, 16


class Uploads:
    """The route of one process."""

    def __init__(self) -> None:
        self._open: Counter[str] = Counter()
        self.route = Route(FILES_PATH, self._respond)

    async def _respond(self, visit: Visit) -> Reply:
        wire.require_method(visit, "POST")
        state, cluster = await visit.api.live.latest(), wire.name(visit, "cluster")
        with translate(RecordInvalid, invalid):
            asked = BundleRequest.unpack(visit.request.body)
        at, view = files_of(state, cluster, asked.team, asked.digest), state.instance(cluster, asked.instance)
        if not (at and view and visit.who.label in at.record.senders and view.id in at.record.homes):
            raise denied(f"{visit.who.label} is not authorized to send these files to this instance.")
        name = Name(files_key(cluster, asked.team, asked.digest), asked.team, asked.digest)
        remote = Remote.at(access_of(visit), view.id, view.record.logs, PATH)
        relay = partial(self._relay, visit.who.label, remote, name.request(Operation.PUT, view.id))
        return wire.upgrade(visit, relay)

    async def _relay(
        self, user: str, remote: Remote, request: BundleRequest, stream: trio.abc.Stream
    ) -> None:
        notice_loss(stream)
        caller = Channel(stream, TO_AGENT)
        try:
            wire.require_room(self._open, user, OPEN_OF_USER_MAX, OPEN_MAX, "uploads of files")
            self._open[user] += 1
            try:
                await pass_transfer(caller, remote, request)
            finally:
                self._open -= Counter([user])
        except (ApiError, AgentAway, CannotRun, VolumeError) as error:
            await caller.fail(error)


async def pass_transfer(
    caller: Channel,
    remote: Remote,
    request: Record,
    check_size: Callable[[int], None] | None = None,
    agent_silent_s_max: float = STALL_S_MAX,
) -> None:
    """The two take turns (``agent.store.transfer``): an empty frame hands over.

    ``check_size`` gets that of the files, before the agent hears of them. Raises what that does,
    ``StoreError``, ``AgentAway``, ``CannotRun`` and ``VolumeError``.
    """
    async with remote.channel(request) as agent:
        source, target = caller, agent
        if check_size is not None:
            manifest = await trio.to_thread.run_sync(
                Manifest.unpack, await End(caller, Kind.OUTPUT).message()
            )
            check_size(sum(entry.size for entry in manifest.entries))
            await End(agent, Kind.INPUT).finish(manifest.packed)
            source, target = agent, caller
        while True:
            frame = await source.receive_within(agent_silent_s_max if source is agent else STALL_S_MAX)
            if frame.kind is Kind.FAILED:
                raise VolumeError(frame.data.decode(errors="replace"))
            await target.send_frames(frame)
            if frame.kind is Kind.EXIT:
                return
            if not frame.data:
                source, target = target, source
