"""What users ask for. It is noted here, so that the checkers need not ask the journal."""

import itertools
from dataclasses import dataclass, field
from functools import partial
from math import ceil, inf

import trio

from cluster import offers
from cluster.records import QueuedRun
from cluster.records.backups import BackupPlan
from cluster.records.jobs import Cancellation, Job, Step
from cluster.records.shares import Share
from cluster.storage.backups import put_plan
from journal.client import OfferRejected
from tests.agent.world import CLUSTER
from tests.api.virtual import Client, Failed

DATABASE, VOLUME = "db", "data"
TEAMS = ("red", "blue")
KINDS = ("good_release", "bad_release", "scale", "drain", "array", "gang", "long_job", "cancelled_job")
CHECK = {"command": ["CMD", "check"], "interval": 10, "retries": 1}


@dataclass
class WantedService:
    percent: int
    is_checked: bool
    counts: list = field(default_factory=list)
    """Each desired count, with the time until which it may have held."""
    release: str = ""
    """The latest, if that is a good one."""

    @property
    def count(self):
        return self.counts[-1][0]

    def minimum_since(self, moment):
        return ceil(min(count for count, until in self.counts if until >= moment) * self.percent / 100)


@dataclass
class WantedJob:
    count: int
    run_s: float
    is_gang: bool
    submitted_at: float
    is_unwanted: bool = False
    cancelled_at: float = inf
    """When the journal had accepted that."""


class Work:
    """It has a method for each of ``KINDS``."""

    def __init__(self, site, app, rng):
        self._site, self._app, self._rng = site, app, rng
        self._numbers = itertools.count(1)
        self.services, self.jobs = {}, {}

    async def _call(self, operation, of="ecs", **parameters):
        while True:
            try:
                return await Client(self._app, of)(operation, **parameters)
            except Failed as failure:
                if not str(failure).startswith(("ServerException", "ServiceUnavailable")):
                    raise
            await trio.sleep(5)

    async def _define(self, name, quality, *, cpu=100, **variables):
        """Return a new task definition, and the name of its release."""
        release = f"{quality}-{next(self._numbers)}"
        variables |= {"WORK": name, "RELEASE": release}
        environment = [{"name": key, "value": str(value)} for key, value in variables.items()]
        container = {"name": "main", "image": release, "cpu": cpu, "memory": 64, "environment": environment}
        volumes = []
        if name in self.services and self.services[name].is_checked:
            container["healthCheck"] = CHECK
        if name == DATABASE:
            pinned = {"scope": "shared", "autoprovision": True, "labels": {"io.synod.pinned": "true"}}
            volumes = [{"name": VOLUME, "dockerVolumeConfiguration": pinned}]
            container["mountPoints"] = [{"sourceVolume": VOLUME, "containerPath": "/data"}]
        reply = await self._call(
            "RegisterTaskDefinition", family=name, containerDefinitions=[container], volumes=volumes
        )
        return f"{name}:{reply['taskDefinition']['revision']}", release

    async def create_services(self):
        rng = self._rng
        for name in ("web", "shop", DATABASE):
            count, percent = (1, 0) if name == DATABASE else (rng.randint(1, 4), rng.choice((100, 100, 50)))
            service = self.services[name] = WantedService(percent, name == "shop", [(count, inf)])
            definition, service.release = await self._define(name, "good")
            configuration = {
                "minimumHealthyPercent": percent,
                "maximumPercent": 100 if name == DATABASE else 200,
                "deploymentCircuitBreaker": {"enable": True, "rollback": True},
            }
            await self._call(
                "CreateService",
                serviceName=name,
                taskDefinition=definition,
                desiredCount=count,
                deploymentConfiguration=configuration,
            )
            self._site.tell(f"ASK {count} of {name}, at least {percent} %")

    async def create_teams(self):
        for team in TEAMS:
            await self._app.api.journal.offer(
                offers.set_share(await self._app.api.live.latest(), CLUSTER, team, Share())
            )

    async def plan_backups(self):
        token = "0" * 32
        await self._call(
            "CreateSecret", "secretsmanager", Name="restic", SecretString="x", ClientRequestToken=token
        )
        plan = BackupPlan(
            volume=VOLUME,
            repository="/backups",
            secret="restic",
            series="one",
            schedule="*/15 * * * *",
            keep=2,
            changed_at=trio.current_time(),
        )
        await self._app.api.journal.offer(put_plan(CLUSTER, plan, 0))

    async def _release(self, name, quality, **variables):
        definition, release = await self._define(name, quality, **variables)
        self._site.tell(f"ASK release {release} of {name}")
        self.services[name].release = release if quality == "good" else ""
        await self._call("UpdateService", service=name, taskDefinition=definition)

    async def good_release(self):
        await self._release(self._rng.choice(list(self.services)), "good")

    async def bad_release(self):
        crashing = partial(self._release, "web", "crashing", RUN_S=self._rng.randint(5, 35), EXIT=1)
        sick = partial(self._release, "shop", "sick", SICK=1)
        absent = partial(self._release, self._rng.choice(list(self.services)), "absent")
        await self._rng.choice((crashing, crashing, sick, absent))()

    async def scale(self):
        name, count = self._rng.choice(("web", "shop")), self._rng.randint(1, 4)
        self._site.tell(f"ASK {count} of {name}")
        (counts := self.services[name].counts).append((count, inf))
        await self._call("UpdateService", service=name, desiredCount=count)
        counts[-2] = counts[-2][0], trio.current_time()

    async def drain(self):
        machine = self._rng.choice(self._site.machines)
        for status in ("DRAINING", "ACTIVE"):
            self._site.tell(f"ASK {machine.name} {status}")
            await self._call(
                "UpdateContainerInstancesState", containerInstances=[machine.name], status=status
            )
            machine.is_drained = status == "DRAINING"
            await trio.sleep(self._rng.uniform(10, 200) * machine.is_drained)

    async def _submit(self, count, run_s, cpu, *, is_gang=False):
        name = f"job{next(self._numbers)}"
        definition, _ = await self._define(name, "good", cpu=cpu, RUN_S=run_s)
        self._site.tell(f"ASK {name}: {count} tasks of {run_s} s{', a gang' * is_gang}")
        self.jobs[name] = WantedJob(count, run_s, is_gang, trio.current_time())
        run = QueuedRun(task_definition=definition, count=count)
        step = Step(name="all", run=run, gang=is_gang, preemptible=False)
        job = Job(name=name, steps=(step,), team=self._rng.choice(TEAMS), submitted_at=trio.current_time())
        await self._app.api.journal.offer(offers.submit_job(CLUSTER, name, job), timeout_s=None)
        return name

    async def array(self):
        await self._submit(self._rng.randint(1, 20), self._rng.choice((1, 10, 30)), 300)

    async def gang(self):
        await self._submit(self._rng.randint(2, 3), 60, 200, is_gang=True)

    async def long_job(self):
        await self._submit(3, 400, 20)

    async def cancelled_job(self):
        name, api = await self._submit(5, 3_000, 300), self._app.api
        await trio.sleep(self._rng.uniform(1, 30))
        self._site.tell(f"ASK cancel {name}")
        self.jobs[name].is_unwanted = True
        while True:
            offer = offers.cancel_job(
                self._site.feed.state.job(CLUSTER, name), Cancellation(reason="unwanted")
            )
            try:
                await api.journal.offer(offer, timeout_s=None)
                break
            except OfferRejected:
                await trio.sleep(1)
        self.jobs[name].cancelled_at = trio.current_time()
