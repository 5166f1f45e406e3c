"""Runs a task's fetcher in a container that is like the task's own, before that one is created.

It has the same image, user, mounts, network, limits and security options, so the engine decides what it may
do. A local path is one of the image or of a volume: root in a container is not the machine's root.
"""

import json
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import trio

from agent.decide.model import LocalTask
from agent.docker import spec
from agent.docker.api import CALL_S_MAX, DockerApi, DockerError, DockerRefused
from agent.docker.engines import Engine
from agent.host import trees
from agent.mesos import fetching
from agent.mesos.sandbox import IN_CONTAINER

INSIDE = "/.synod-fetcher"


def fetcher_name(task: str) -> str:
    return f"synod-fetch-{task}"


class Fetchers:
    """Of one agent, whose directory is ``folder``."""

    def __init__(self, api: DockerApi, engine: Engine, folder: Path) -> None:
        self._api, self._engine = api, engine
        self._kit = folder / "fetcher"
        self._command: list[str] = []
        """Empty until this process has built the kit: an earlier one may have had another Python."""
        self._building = trio.Lock()

    async def fetch(self, local: LocalTask, task_folder: Path, config: Mapping[str, Any]) -> None:
        """``config``: the body of the create call of the task's container. Raises ``NotFetched``."""
        async with self._building:
            self._command = self._command or await self._build()
        await fetching.fetch(local, task_folder, partial(self._run, fetcher_name(local.id), config))

    async def _build(self) -> list[str]:
        await trio.to_thread.run_sync(trees.remove, self._kit)
        command = [*fetching.script("kit"), str(self._kit), INSIDE]
        done = await trio.run_process(command, capture_stdout=True, capture_stderr=True, check=False)
        if done.returncode:
            why = done.stderr.decode(errors="replace").strip().rpartition("\n")[2][:200]
            raise fetching.NotFetched("the task's files", f"the fetcher cannot be prepared: {why}")
        return list(json.loads(done.stdout))

    async def _run(self, name: str, config: Mapping[str, Any], directory: Path) -> int:
        await self._api.remove(name, force=True)  # a killed agent may have left it
        try:
            made = await self._engine.create(name, self._like(config, directory))
            await self._api.start(made)
            return await self._api.wait(made, fetching.TIME_S_MAX + CALL_S_MAX)
        except DockerRefused as refused:
            raise fetching.NotFetched(
                "the task's files", f"Docker refused its container: {refused}"
            ) from None
        finally:
            with trio.move_on_after(CALL_S_MAX, shield=True), suppress(DockerError):
                await self._api.remove(name, force=True)

    def _like(self, config: Mapping[str, Any], directory: Path) -> dict[str, Any]:
        sources = {"kit": self._kit, **{name: directory / name for name in fetching.FILES}}
        mounts = [
            {
                "Type": "bind",
                "Source": str(it),
                "Target": f"{INSIDE}/{name}",
                "ReadOnly": name != fetching.RESULT,
            }
            for name, it in sources.items()
        ]
        host = config["HostConfig"]
        return {
            **config,
            "Entrypoint": self._command,
            "Cmd": [],
            # The image's libraries are not for this program.
            "Env": [*(each for each in config["Env"] if not each.startswith("LD_PRELOAD=")), "LD_PRELOAD="],
            "WorkingDir": IN_CONTAINER,
            "Labels": {
                **{name: config["Labels"][name] for name in (spec.INSTANCE, spec.TASK)},
                spec.CONTAINER: "",
            },
            "Healthcheck": {"Test": ["NONE"]},
            "HostConfig": {
                **host,
                "Mounts": [*host["Mounts"], *mounts],
                "PortBindings": {},
                "LogConfig": {"Type": "none"},
            },
        }
