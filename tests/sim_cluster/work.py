"""What users ask for. It is noted here, so that the checkers need not ask the journal."""

import itertools
from dataclasses import dataclass, field, replace
from functools import partial
from math import ceil, inf

import trio

from cluster import offers
from cluster.offers.schedules import put_schedule
from cluster.records import QueuedRun
from cluster.records.backups import BackupPlan
from cluster.records.jobs import Cancellation, Job, Step
from cluster.records.schedules import Schedule
from cluster.records.shares import Share
from cluster.storage.backups import put_plan
from journal.client import OfferRejected
from tests.agent.world import CLUSTER
from tests.api.virtual import Client, Failed
from tests.sim_cluster.restores import Restores

DATABASE, VOLUME, FRONT, SCHEDULE = "db", "data", "front", "report"
PERIOD_S, SERVICE_CPU = 300, 70
TEAMS = {"red": 900, "blue": 6_000}
"""The most CPU units of each."""
KINDS = (
    "good_release",
    "bad_release",
    "oversized_release",
    "scale",
    "drain",
    "array",
    "crowd",
    "gang",
    "long_job",
    "cancelled_job",
    "schedule",
    "restore",
    "rolling_update",
    "canary",
    "bad_canary",
)
BALANCED = {"rolling_update", "canary", "bad_canary"}
"""These change the service ``FRONT``, which is behind balancers."""
CANARY = {
    "strategy": "CANARY",
    "canaryConfiguration": {"canaryPercent": 10, "canaryBakeTimeInMinutes": 1},
    "bakeTimeInMinutes": 1,
}
CHECK = {"command": ["CMD", "check"], "interval": 10, "retries": 1}


@dataclass
class WantedService:
    percent: int
    is_checked: bool
    counts: list = field(default_factory=list)
    """Each desired count, with the time until which it may have held."""
    release: str = ""
    """The latest, if that is a good one."""
    changed_at: float = field(default_factory=trio.current_time)
    """When it was last released or scaled, or a drain began or ended. Infinity during that call."""
    settled_at: float = -inf
    """When the judge last saw that it had been as it was asked to be for a while."""

    @property
    def is_settled(self):
        return self.settled_at > self.changed_at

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
    team: str
    is_unwanted: bool = False
    cancelled_at: float = inf
    """When the journal had accepted that."""


@dataclass
class WantedSchedule:
    since: float
    is_enabled: bool = True


class Work:
    """It has a method for each of ``KINDS``."""

    def __init__(self, site, app, rng):
        self._site, self._app, self._rng = site, app, rng
        self._numbers = itertools.count(1)
        self.services, self.jobs = {}, {}
        self.restores = Restores(site, app.api.journal, VOLUME)
        self.scheduled = None
        self._teams, self._oversized = [""], set()
        self.has_drained = self._is_crowded = False
        self.is_harmless = True
        """Whether nothing was asked that could keep a service from running."""

    async def call(self, operation, of="ecs", **parameters):
        while True:
            try:
                return await Client(self._app, of)(operation, **parameters)
            except Failed as failure:
                if not str(failure).startswith(("ServerException", "ServiceUnavailable")):
                    raise
            await trio.sleep(5)

    async def _define(self, name, quality, *, cpu=SERVICE_CPU, port=0, extra=(), **variables):
        """Return a new task definition, and the name of its release."""
        release = f"{quality}-{next(self._numbers)}"
        variables |= {"WORK": name, "RELEASE": release}
        environment = [{"name": key, "value": str(value)} for key, value in variables.items()]
        container = {"name": "main", "image": release, "cpu": cpu, "memory": 64, "environment": environment}
        volumes = []
        if name in self.services and self.services[name].is_checked:
            container["healthCheck"] = CHECK
        container.update(extra)
        if port or name in (FRONT, "shop"):
            container["portMappings"] = [{"containerPort": 80, "hostPort": port}]
        if name == DATABASE:
            pinned = {"scope": "shared", "autoprovision": True, "labels": {"io.synod.pinned": "true"}}
            volumes = [{"name": VOLUME, "dockerVolumeConfiguration": pinned}]
            container["mountPoints"] = [{"sourceVolume": VOLUME, "containerPath": "/data"}]
        reply = await self.call(
            "RegisterTaskDefinition", family=name, containerDefinitions=[container], volumes=volumes
        )
        return f"{name}:{reply['taskDefinition']['revision']}", release

    async def create_services(self):
        rng = self._rng
        for name in ("web", "shop", DATABASE, *[FRONT] * bool(self._site.balancers)):
            count, percent = (1, 0) if name == DATABASE else (rng.randint(1, 4), rng.choice((100, 100, 50)))
            service = self.services[name] = WantedService(percent, name == "shop", [(count, inf)])
            definition, service.release = await self._define(name, "good")
            configuration = {
                "minimumHealthyPercent": percent,
                "maximumPercent": 100 if name == DATABASE else 200,
                "deploymentCircuitBreaker": {"enable": True, "rollback": True},
            }
            await self.call(
                "CreateService",
                serviceName=name,
                taskDefinition=definition,
                desiredCount=count,
                deploymentConfiguration=configuration,
                loadBalancers=[await self._expose()] if name == FRONT else [],
            )
            self._site.tell(f"ASK {count} of {name}, at least {percent} %")

    async def _expose(self):
        call = partial(self.call, of="elbv2")
        [balancer] = (await call("CreateLoadBalancer", Name=FRONT))["LoadBalancers"]
        [group] = (await call("CreateTargetGroup", Name=FRONT, Protocol="HTTP", Port=80))["TargetGroups"]
        arn, delay = group["TargetGroupArn"], {"Key": "deregistration_delay.timeout_seconds", "Value": "30"}
        await call("ModifyTargetGroupAttributes", TargetGroupArn=arn, Attributes=[delay])
        await call(
            "CreateListener",
            LoadBalancerArn=balancer["LoadBalancerArn"],
            Protocol="HTTP",
            Port=80,
            DefaultActions=[{"Type": "forward", "TargetGroupArn": arn}],
        )
        return {"targetGroupArn": arn, "containerName": "main", "containerPort": 80}

    async def create_teams(self):
        self._teams = list(TEAMS)
        for team in TEAMS:
            await self._app.api.journal.offer(
                offers.set_share(
                    await self._app.api.live.latest(), CLUSTER, team, Share(maximum={"cpu": TEAMS[team]})
                )
            )

    async def plan_backups(self):
        token = "0" * 32
        await self.call(
            "CreateSecret", "secretsmanager", Name="restic", SecretString="x", ClientRequestToken=token
        )
        plan = BackupPlan(
            volume=VOLUME,
            repository="/backups",
            secret="restic",
            series="one",
            schedule=f"*/{self._rng.choice((5, 15))} * * * *",
            keep=2,
            changed_at=trio.current_time(),
        )
        await self._app.api.journal.offer(put_plan(CLUSTER, plan, 0))

    async def release(self, name, quality, strategy=None, **variables):
        definition, release = await self._define(name, quality, **variables)
        self._site.tell(f"ASK release {release} of {name}")
        self.services[name].release = release if quality == "good" else ""
        self.is_harmless &= quality == "good"
        configuration = {"deploymentConfiguration": strategy} if strategy else {}
        await self._change([name], "UpdateService", service=name, taskDefinition=definition, **configuration)

    async def _change(self, names, operation, **parameters):
        for name in names:
            self.services[name].changed_at = inf
        await self.call(operation, **parameters)
        for name in names:
            self.services[name].changed_at = trio.current_time()

    async def rolling_update(self):
        await self.release(FRONT, "good", {"strategy": "ROLLING"})

    async def canary(self):
        await self.release(FRONT, "good", CANARY)

    async def bad_canary(self):
        await self.release(FRONT, "erring", CANARY, ERRS_S=self._rng.choice((0, 35)))

    async def restore(self):
        self.is_harmless = False
        self.restores.begin()

    async def schedule(self, **options):
        if self.scheduled:
            return
        self.is_harmless, fails = False, self._rng.random() < 0.3
        definition, _ = await self._define(SCHEDULE, "good", cpu=20, RUN_S=10, EXIT=int(fails))
        self._site.tell(f"ASK {SCHEDULE} every {PERIOD_S} s")
        self.scheduled = WantedSchedule(now := trio.current_time())
        run = QueuedRun(task_definition=definition, count=1)
        schedule = Schedule(
            expression=f"*/{PERIOD_S // 60} * * * *", run=run, created_at=now, changed_at=now, **options
        )
        await self._app.api.journal.offer(put_schedule(CLUSTER, SCHEDULE, schedule, 0), timeout_s=None)

    async def end_schedule(self):
        if view := self._site.feed.state.schedule(CLUSTER, SCHEDULE):
            self.scheduled.is_enabled = False
            disabled = replace(view.schedule, enabled=False)
            await self._app.api.journal.offer(
                put_schedule(CLUSTER, SCHEDULE, disabled, view.desired.revision)
            )

    async def good_release(self):
        await self.release(self._rng.choice(list(self.services)), "good")

    async def bad_release(self):
        crashing = partial(self.release, "web", "crashing", RUN_S=self._rng.randint(5, 35), EXIT=1)
        sick = partial(self.release, "shop", "sick", SICK=1)
        absent = partial(self.release, self._rng.choice(list(self.services)), "absent")
        await self._rng.choice((crashing, crashing, sick, absent))()

    async def oversized_release(self):
        name = self._rng.choice(("web", "shop", DATABASE))
        self._oversized.add(name)
        await self.release(name, "oversized", cpu=2_000)

    async def replace_oversized(self):
        """Such a release never fails, so nothing rolls it back."""
        for name in sorted(self._oversized):
            await self.release(name, "good")

    async def scale(self):
        name, count = self._rng.choice(("web", "shop")), self._rng.randint(1, 4)
        self._site.tell(f"ASK {count} of {name}")
        (counts := self.services[name].counts).append((count, inf))
        await self._change([name], "UpdateService", service=name, desiredCount=count)
        counts[-2] = counts[-2][0], trio.current_time()

    async def drain(self):
        """An operator would sooner drain a machine that is in trouble."""
        await trio.sleep(self._rng.choice((0, 60)))
        self.is_harmless, self.has_drained = False, True
        machines = self._site.machines
        machine = self._rng.choice([machine for machine in machines if not machine.is_in_touch] or machines)
        for status in ("DRAINING", "ACTIVE"):
            self._site.tell(f"ASK {machine.name} {status}")
            await self._change(
                self.services,
                "UpdateContainerInstancesState",
                containerInstances=[machine.name],
                status=status,
            )
            machine.is_drained = status == "DRAINING"
            await trio.sleep(self._rng.uniform(10, 200) * machine.is_drained)

    async def submit(self, count, run_s, cpu, *, is_gang=False, team="", preemptible=False):
        name = f"job{next(self._numbers)}"
        self.is_harmless = False
        definition, _ = await self._define(name, "good", cpu=cpu, RUN_S=run_s)
        self._site.tell(f"ASK {name}: {count} tasks of {run_s} s{', a gang' * is_gang}")
        team = team or self._rng.choice(self._teams)
        self.jobs[name] = WantedJob(count, run_s, is_gang, trio.current_time(), team)
        run = QueuedRun(task_definition=definition, count=count)
        step = Step(name="all", run=run, gang=is_gang, preemptible=preemptible)
        job = Job(name=name, steps=(step,), team=team, submitted_at=trio.current_time())
        await self._app.api.journal.offer(offers.submit_job(CLUSTER, name, job), timeout_s=None)
        return name

    async def array(self):
        await self.submit(self._rng.randint(1, 20), self._rng.choice((1, 10, 30)), 300)

    async def crowd(self):
        """Once in a run, fill every machine with tasks that fit wherever one of a service ends."""
        if not self._is_crowded:
            self._is_crowded = True
            await self.submit(15 * len(self._site.machines), 300, SERVICE_CPU, team="blue")

    async def gang(self):
        await self.submit(self._rng.randint(2, 3), 60, 200, is_gang=True)

    async def long_job(self):
        await self.submit(3, 400, 20)

    async def cancelled_job(self):
        name, api = await self.submit(5, 3_000, 300), self._app.api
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
