"""Classifies Docker Engine errors: a container's permanent failure, or an error that is retried."""

import errno
from collections.abc import Iterator
from contextlib import contextmanager

from agent.docker.api import DockerApi, DockerAway, DockerError, DockerTimeout

FROM_DAEMON = "Error response from daemon: "


class Failed(Exception):
    """A container that does not start, with its reason in ECS's form."""

    def __init__(self, reason: str, exit_code: int | None = None) -> None:
        super().__init__(reason)
        self.exit_code = exit_code


async def discard(api: DockerApi, container: str, timeout: DockerTimeout, status: str) -> None:
    """Make sure that what was asked for too long ago never runs; only then it has failed."""
    await api.remove(container, force=True)
    raise Failed(f"DockerTimeoutError: Could not transition to {status}; {timeout}") from None


@contextmanager
def faults_as_oserror() -> Iterator[None]:
    """Let what the engine did not do be tried again, as whatever else the machine refuses."""
    try:
        yield
    except DockerAway:
        raise
    except DockerError as error:
        raise OSError(errno.EIO, f"Docker: {error}") from error
