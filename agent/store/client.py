"""Client of an agent's store (``agent.store.serve``). Functions raise ``StoreError``."""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from typing import IO

from agent.client.bulk import Remote
from agent.client.reach import AgentAway
from agent.client.volumes import read_output
from agent.sessions.command import CannotRun
from agent.sessions.frames import Kind
from agent.store import transfer
from agent.store.manifest import Entry, Manifest, StoreError
from agent.volumes.channel import STALL_S_MAX
from agent.volumes.store import VolumeError
from cluster.codec import Record


class Away(StoreError):
    """The agent cannot be reached at present."""


@asynccontextmanager
async def asking(
    remote: Remote, request: Record, silent_s_max: float = STALL_S_MAX
) -> AsyncIterator[transfer.End]:
    """At the end, wait for the agent to say that it has succeeded."""
    try:
        async with remote.channel(request) as channel:
            yield transfer.End(channel, Kind.INPUT, silent_s_max)
            try:
                await read_output(channel, None)
            except VolumeError as error:
                raise StoreError(str(error)) from None
    except AgentAway as error:
        raise Away(str(error)) from None
    except (VolumeError, CannotRun) as error:
        raise Away(f"{remote.peer}: {error}") from None
    except transfer.Changed:
        raise
    except StoreError as error:
        raise StoreError(f"{remote.peer}: {error}") from None


async def put(
    remote: Remote,
    request: Record,
    manifest: Manifest,
    copy: Callable[[Entry, IO[bytes]], None],
    on_start: Callable[[Sequence[Entry]], None] = lambda _missing: None,
) -> None:
    """Return once the agent has synced a bundle. Also raises what ``copy`` does."""
    async with asking(remote, request) as end:
        await transfer.send(end, manifest, copy, on_start)
