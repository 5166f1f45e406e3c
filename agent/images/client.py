"""Client of ``agent.images.serve``: downloads a built image from an agent, or uploads one."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from agent.client.bulk import Remote
from agent.client.reach import AgentAway
from agent.client.volumes import read_output, upload
from agent.images.archive import ImageError
from agent.images.serve import PATH, ImageRequest, Operation
from agent.sessions.command import CannotRun
from agent.sessions.frames import Kind
from agent.store.client import asking
from agent.store.manifest import StoreError
from agent.store.transfer import End
from agent.volumes.channel import Channel
from agent.volumes.store import Receive, Send, VolumeError
from journal.security.access import Access

ANSWER_S_MAX = 40.0
SILENT_S_MAX = 600.0
"""An engine packs a whole image before it sends any of it."""


class Keeper(Remote):
    """An agent that keeps images. Methods raise ``ImageError``."""

    async def has(self, image: str, *, renew: bool = False) -> bool:
        """``renew``: it is to count as the latest of its service there."""
        async with self._open(Operation.RENEW if renew else Operation.FIND, image, ANSWER_S_MAX) as (
            channel,
            _,
        ):
            frame = await channel.receive()
            if frame.kind is Kind.FAILED:
                raise VolumeError(frame.data.decode("utf-8", "replace"))
        return frame.data == b"true"

    @asynccontextmanager
    async def transfer(self, operation: Operation, image: str) -> AsyncIterator[End]:
        """For ``GET`` and ``PUT``."""
        request = ImageRequest(operation=operation, instance=self.instance, image=image)
        try:
            async with asking(self, request, SILENT_S_MAX) as end:
                yield end
        except StoreError as error:
            raise ImageError(str(error)) from None

    async def download(self, image: str, send: Send) -> None:
        async with self._open(Operation.EXPORT, image, SILENT_S_MAX) as (channel, timeout):

            async def received(piece: bytes) -> None:
                timeout.relative_deadline = SILENT_S_MAX
                await send(piece)

            await read_output(channel, received)

    async def upload(self, image: str, receive: Receive) -> None:
        async with self._open(Operation.IMPORT, image, float("inf")) as (channel, _):
            await upload(channel, receive)

    @asynccontextmanager
    async def _open(
        self, operation: Operation, image: str, limit_s: float
    ) -> AsyncIterator[tuple[Channel, trio.CancelScope]]:
        request = ImageRequest(operation=operation, instance=self.instance, image=image)
        try:
            async with self.channel(request) as channel:
                with trio.fail_after(limit_s) as timeout:
                    yield channel, timeout
        except AgentAway as error:
            raise ImageError(str(error)) from None
        except (VolumeError, CannotRun, trio.TooSlowError) as error:
            raise ImageError(f"{self.peer}: {str(error) or 'it does not answer'}") from None


def at_agent(access: Access | None, instance: str, address: str) -> Keeper:
    """Return an agent that is asked at its own port. ``access``: as whom."""
    return Keeper.at(access, instance, address, PATH)
