"""An agent that kills itself with SIGKILL at one certain step: ``python -m tests.agent.mortal JSON``.

The program is the real one; only its steps towards the outside are wrapped: each is a place where a
machine could lose its power.
"""

import inspect
import json
import os
import signal
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import agent.docker.notes
import agent.net.network
import agent.process
import agent.runtimes
from agent.control.deletions import Deleter
from agent.control.reports import Reporter
from agent.docker.api import DockerApi
from agent.host.folder import AgentFolder
from agent.main import run
from agent.net.network import TaskNetwork
from agent.options import AgentOptions, RuntimeKind
from agent.process import ProcessRuntime
from agent.process.supervisors import Supervisors

STEPS: dict[str, tuple[Any, str]] = {
    "write": (AgentFolder, "write"),
    "report": (Reporter, "send"),
    "forget": (Deleter, "_delete"),
    "remove": (AgentFolder, "remove"),
    "spec": (agent.process.runtime, "put_text"),
    "spawn": (Supervisors, "request"),
    "signal": (ProcessRuntime, "signal"),
    "join": (TaskNetwork, "make"),
    "network": (agent.net.network, "run"),
    "create": (DockerApi, "create"),
    "note": (agent.docker.notes, "write_json"),
    "start": (DockerApi, "start"),
    "kill": (DockerApi, "kill"),
    "discard": (DockerApi, "remove"),
}


def die_at(step: str, when: str, nth: int) -> None:
    """Arrange for the ``nth`` call of a step to be the last thing: ``before`` or ``after`` it."""
    owner, name = STEPS[step]
    act: Callable[..., Any] = getattr(owner, name)
    calls = 0

    def is_last() -> bool:
        nonlocal calls
        calls += 1
        return calls == nth

    def end() -> None:
        os.kill(os.getpid(), signal.SIGKILL)

    async def mortal_async(*arguments: Any, **options: Any) -> Any:
        last = is_last()
        if last and when == "before":
            end()
        try:
            return await act(*arguments, **options)
        finally:  # also where a stop cancels it
            if last:
                end()

    def mortal(*arguments: Any, **options: Any) -> Any:
        last = is_last()
        if last and when == "before":
            end()
        try:
            return act(*arguments, **options)
        finally:
            if last:
                end()

    setattr(owner, name, mortal_async if inspect.iscoroutinefunction(act) else mortal)


def main() -> int:
    told = json.loads(sys.argv[1])
    agent.runtimes.probe = lambda _cgroups: {}  # each life would try a sandbox
    if told["step"]:
        die_at(*told["step"])
    return run(
        AgentOptions(
            endpoints=tuple(told["endpoints"]),
            folder=Path(told["folder"]),
            cpu=100_000,
            memory=100_000,
            runtime=RuntimeKind(told["runtime"]),
            ignore_images=True,
            docker_socket=Path(told["socket"]),
            pull=agent.docker.Pull.PREFER_CACHED,
            lease_ttl_s=60.0,
            keep_stopped_s=told["keep_s"],
            task_subnet=told.get("subnet", "off"),
        )
    )


if __name__ == "__main__":
    sys.exit(main())
