"""A model of a Docker engine, below ``DockerApi``: the agent's Docker runtime and volume store are real.

A container's variables say how its program behaves. It exits with ``EXIT`` after ``RUN_S``, if that is set,
a health check fails if ``SICK`` is set, and requests get errors from ``ERRS_S`` after the first.
"""

import hashlib
import io
import itertools
import tarfile
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from math import inf

import trio

from agent.docker import spec
from agent.docker.api import (
    CALL_S_MAX,
    CREATE_S_MAX,
    IDLE_S_MAX,
    START_S_MAX,
    DockerAway,
    DockerRefused,
    DockerTimeout,
)
from synod.testing.sim.determinism import Alarm, sleep

LIMITS_S = {"create": CREATE_S_MAX, "start": START_S_MAX, "add_image": IDLE_S_MAX}
FIRST_CHECK_S = 10
PICKED_S = 60


def _date(seconds):
    return "0001-01-01T00:00:00Z" if seconds == inf else datetime.fromtimestamp(seconds, UTC).isoformat()


def rows_in(archive):
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        return [name.removeprefix("data/") for name in tar.getnames()]


def _has_labels(labels, wanted):
    pairs = (label.partition("=") for label in wanted)
    return all(name in labels and (not equals or labels[name] == value) for name, equals, value in pairs)


@dataclass(eq=False)
class Volume:
    labels: dict
    rows: list = field(default_factory=list)


class Container:
    def __init__(self, container_id, name, config, image):
        self.id, self.name, self.config, self.image = container_id, name, config, image
        self.labels = config.get("Labels", {})
        self.variables = dict(pair.split("=", 1) for pair in config.get("Env", ()))
        self.task, self.work = self.labels.get(spec.TASK, ""), self.variables.get("WORK", "")
        host = config["HostConfig"]
        self.cpu = host.get("CpuShares", 0)
        self.volumes = [bind.partition(":")[0] for bind in host.get("Binds", ())]
        self.volumes += [mount["Source"] for mount in host.get("Mounts", ())]
        self.started_at = self.ended_at = self.exits_at = self.errs_at = inf
        self.exit_code, self.health = 0, "starting"
        self.port, self.dates = 0, dict.fromkeys(("StartedAt", "FinishedAt"), _date(inf))
        self.cause = ""
        """Of its end: exit, signal or fault."""
        self.exit, self.check = Alarm(), Alarm()

    def __str__(self):
        return f"task {self.task[:8]} of {self.work}"

    @property
    def status(self):
        return "exited" if self.ended_at < inf else "running" if self.started_at < inf else "created"

    def answers_with_errors(self):
        self.errs_at = min(self.errs_at, trio.current_time() + float(self.variables.get("ERRS_S", inf)))
        return trio.current_time() >= self.errs_at

    def listed(self):
        names = [f"/{self.name}"]
        return {
            "Id": self.id,
            "Names": names,
            "State": self.status,
            "Labels": self.labels,
            "ImageID": self.image,
        }

    def inspected(self):
        state = {
            "Status": self.status,
            "Running": self.status == "running",
            "ExitCode": self.exit_code,
            **self.dates,
            "Health": {"Status": self.health} if "Healthcheck" in self.config else None,
        }
        host = self.config["HostConfig"]
        ports = {"80/tcp": [{"HostIp": "", "HostPort": str(self.port)}]} if self.port else {}
        return {
            "Id": self.id,
            "Image": self.image,
            "State": state,
            "Config": self.config,
            "HostConfig": host,
            "NetworkSettings": {"Ports": ports},
        }


class Engine:
    """``observe`` hears "start", "signal" and "end", each with its container."""

    def __init__(self, name, rng, observe, wall):
        self.name, self.rng, self.observe, self.wall = name, rng, observe, wall
        self._picked_at = {}
        self.stuck_calls = set()
        self.started_at = 0
        self.has_live_restore = rng.random() < 0.5
        self.state = "up"
        self.changed = trio.Event()
        self.by_id, self.pulled, self.data = {}, {}, {}
        self.streams = []

    def running(self):
        return [container for container in self.by_id.values() if container.status == "running"]

    def pick_port(self, reserved):
        """The lowest, so that a port comes back as soon as anything lets it."""
        now, taken = trio.current_time(), {*reserved, *(container.port for container in self.running())}
        taken.update(port for port, at in self._picked_at.items() if now < at + PICKED_S)
        port = next(port for port in itertools.count(30_000) if port not in taken)
        self._picked_at[port] = now
        return port

    def become(self, state):
        """``state``: up, hung or down. Containers do not notice."""
        if self.state == "down":
            self.started_at = self.wall()
        self.state = state
        self.changed.set()
        self.changed = trio.Event()
        while state == "down" and self.streams:
            self.streams.pop().close()

    def lose_containers(self, exit_code):
        for container in self.running():
            container.cause = "fault"
            self._end(container, exit_code)

    def _end(self, container, exit_code):
        container.exit.clear()
        container.check.clear()
        container.ended_at, container.exit_code = trio.current_time(), exit_code
        container.dates["FinishedAt"], container.port = _date(self.wall()), 0
        container.cause = container.cause or "exit"
        self.observe("end", container)
        self._announce("die", container)

    def _end_in(self, seconds, container, exit_code):
        if (at := trio.current_time() + seconds) < container.exits_at:
            container.exits_at = at
            container.exit.set(at, partial(self._end, container, exit_code))

    def check(self, container):
        container.health = "unhealthy" if "SICK" in container.variables else "healthy"
        self._announce("health_status", container)

    def _announce(self, action, container):
        for stream in self.streams:
            with suppress(trio.BrokenResourceError):
                stream.send_nowait({"Action": action, "Actor": {"Attributes": container.labels}})

    def _find(self, name):
        named = (container for container in self.by_id.values() if container.name == name)
        return self.by_id.get(name) or next(named, None)

    def _require(self, name):
        if (container := self._find(name)) is None:
            raise DockerRefused(404, f"No such container: {name}")
        return container

    # -- the calls of DockerApi -------------------------------------------------------------

    def ping(self):
        pass

    def version(self):
        return {"Version": "26.1.5", "ApiVersion": "1.45", "MinAPIVersion": "1.17", "Arch": "amd64"}

    def info(self):
        return {"ID": self.name, "ServerVersion": "26.1.5", "LiveRestoreEnabled": self.has_live_restore}

    def add_image(self, name, tag):
        """A repository has one image."""
        digest = f"sha256:{hashlib.sha256(name.encode()).hexdigest()}"
        self.pulled[name] = {
            "Id": digest,
            "RepoTags": [f"{name}:latest"],
            "RepoDigests": [f"{name}@{digest}"],
        }

    def import_image(self, tar, name, tag):
        self.add_image(name, tag)

    def images(self):
        return list(self.pulled.values())

    def image(self, name):
        by_id = (image for image in self.images() if image["Id"] == name)
        return self.pulled.get(spec.Image.parse(name).name) or next(by_id, None)

    def containers(self, labels):
        return [
            container.listed() for container in self.by_id.values() if _has_labels(container.labels, labels)
        ]

    def inspect(self, name):
        return (container := self._find(name)) and container.inspected()

    def create(self, name, config):
        if self._find(name):
            raise DockerRefused(409, f"The container name {name} is already in use")
        if not (image := self.image(config["Image"])):
            raise DockerRefused(404, f"No such image: {config['Image']}")
        container = Container(f"{self.rng.getrandbits(256):064x}", name, config, image["Id"])
        self.by_id[container.id] = container
        for volume in container.volumes:
            self.create_volume({"Name": volume})
        return container.id

    def start(self, name):
        if (container := self._require(name)).status == "running":
            return
        for [binding] in container.config["HostConfig"].get("PortBindings", {}).values():
            port = int(binding["HostPort"] or 0) or self.pick_port(())
            if any(other.port == port for other in self.running()):
                raise DockerRefused(500, "port is already allocated")
            container.port = port
        container.started_at, container.ended_at, container.exits_at = trio.current_time(), inf, inf
        container.dates["StartedAt"] = _date(self.wall())
        self._end_in(
            float(container.variables.get("RUN_S", inf)), container, int(container.variables.get("EXIT", 0))
        )
        if "Healthcheck" in container.config:
            container.check.set(container.started_at + FIRST_CHECK_S, partial(self.check, container))
        self.observe("start", container)
        self._announce("start", container)

    def kill(self, name, signal):
        if (container := self._require(name)).status != "running":
            raise DockerRefused(409, f"Container {name} is not running")
        if not container.cause:
            container.cause = "signal"
            self.observe("signal", container)
        if signal == "SIGKILL":
            self._end(container, 137)
        else:
            self._end_in(self.rng.choice((0.1, 1, 8, inf)), container, 143)

    def remove(self, name, force=False):
        if container := self._find(name):
            if container.status == "running":
                if not force:
                    raise DockerRefused(409, "cannot remove a running container")
                self.kill(name, "SIGKILL")
            del self.by_id[container.id]
            self._announce("destroy", container)

    def network(self, name):
        return {"Created": _date(self.started_at)} if name == "bridge" else None

    def create_volume(self, config):
        self.data.setdefault(config["Name"], Volume(config.get("Labels", {})))

    def volume(self, name):
        if name not in self.data:
            return None
        return {
            "Name": name,
            "Driver": "local",
            "Labels": self.data[name].labels,
            "Mountpoint": f"/none/{name}",
        }

    def volumes(self):
        return list(map(self.volume, self.data))

    def containers_with_volume(self, name):
        return [container.listed() for container in self.by_id.values() if name in container.volumes]

    def remove_volume(self, name):
        if self.containers_with_volume(name):
            raise DockerRefused(409, "volume is in use")
        self.data.pop(name, None)

    def add_row(self, name, row):
        self.data[self._require(name).volumes[0]].rows.append(row)

    def archive(self, name):
        [volume], packed = self._require(name).volumes, io.BytesIO()
        with tarfile.open(fileobj=packed, mode="w") as tar:
            for row in self.data[volume].rows:
                tar.addfile(tarfile.TarInfo(f"data/{row}"))
        return packed.getvalue()


class EngineClient:
    """Stands in for the ``DockerApi`` of one agent process."""

    def __init__(self, engine, process):
        self._engine, self._process = engine, process

    def __getattr__(self, name):
        return partial(self._call, getattr(self._engine, name), LIMITS_S.get(name, CALL_S_MAX))

    async def _call(self, method, limit_s, *arguments, **options):
        engine = self._engine
        await self._process.host.thawed()
        await sleep(0.3 if method.__name__ in LIMITS_S else 0.005)
        if method.__name__ in engine.stuck_calls:
            await sleep(limit_s)
            raise DockerTimeout(limit_s)
        if engine.state == "hung":
            with trio.move_on_after(limit_s):
                while engine.state == "hung":
                    await engine.changed.wait()
        if engine.state == "hung":
            raise DockerTimeout(limit_s)
        if engine.state == "down" or not self._process.is_alive:
            raise DockerAway("Docker cannot be reached")
        return method(*arguments, **options)

    async def pull(self, name, tag, auth, on_progress):
        await sleep(0.5 if await self.image(name) else self._engine.rng.uniform(1, 25))
        if name.startswith("absent"):
            raise DockerRefused(404, "manifest unknown")
        await self.add_image(name, tag)

    async def read_archive(self, container, path, send):
        await send(await self.archive(container))

    async def write_archive(self, container, path, pieces):
        for row in rows_in(b"".join([piece async for piece in pieces])):
            await sleep(1)
            await self.add_row(container, row)

    async def events(self, filters, hear):
        await self._call(self._engine.ping, inf)
        stream, events = trio.open_memory_channel(inf)
        self._engine.streams.append(stream)
        hear({})
        with events:
            async for event in events:
                await self._call(self._engine.ping, inf)
                labels = event["Actor"]["Attributes"]
                if event["Action"] in filters["event"] and _has_labels(labels, filters["label"]):
                    hear(event)
