"""The contract of every controller, on a real journal and virtual time: a key that is denied, raises or
always conflicts delays no other, is listed with its error, and recovers."""

import random
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import trio

from cluster import keys
from cluster.controller import Controller, Result
from cluster.controller.metrics import metrics_of
from cluster.controller.runtime import SHELL_AGAIN_S, SHELL_RECOVERED_S, Shelled
from cluster.controller.work import BACKOFF_MAX_S, RETRY_MAX_S, YIELD_S, Failure, WorkQueue
from cluster.keys import Kind
from cluster.measure.buckets import TIERS, Buckets, Chunk, StoredMetric, series_key
from cluster.messages import offers as messages
from cluster.messages.records import Message, Queue, Sent, sent_key
from cluster.records import (
    Action,
    Alive,
    Cluster,
    ContainerDefinition,
    ContainerInstance,
    Deployment,
    ForwardTo,
    LastStatus,
    Listener,
    PortMapping,
    QueuedRun,
    Schedule,
    Secret,
    Service,
    ServiceTask,
    Tag,
    TaskDefinition,
    TaskStatus,
    Token,
    balancing,
    resources,
    task_of,
)
from cluster.records.alarms import CompositeAlarm, MissingData
from cluster.records.backups import BackupPlan, BackupReport
from cluster.records.batch import JobDefinition, JobSettings, definition_id
from cluster.records.bundles import Bundle
from cluster.records.events import Rule, rule_key
from cluster.records.frameworks import Framework
from cluster.records.logs import LogGroupDeletion
from cluster.records.marathon import AppDeployment
from cluster.records.memberships import Member, Membership
from cluster.records.metrics import Metric
from cluster.records.names import Namespace, Registry
from cluster.records.pools import PoolStatus
from cluster.records.scaling import Scaling
from cluster.records.secrets import SecretVersion, StoredSecret
from cluster.records.shares import Share
from journal.client import OffersUnresolved
from journal.errors import PermissionDenied
from journal.model.heartbeats import ERRORS_MAX, abridged
from journal.offers import Offer, Put, Reason, Rejected
from schedulers.job import runs
from schedulers.job.runs import task_id
from schedulers.main import controllers
from schedulers.service.secrets import FOLLOWS
from synod.api.auth import replays
from synod.api.elbv2.moves import MOVING
from synod.server.services import SERVICES
from tests.agent.world import world
from tests.api.virtual import api_process
from tests.harness.sets import in_ci
from tests.support.alarms import alarm
from tests.support.controllers import count, run_controllers

NOW = 1_800_000_000.0
LONG_AGO = NOW - 30 * 86_400
MAIN = ContainerDefinition(
    name="main",
    port_mappings=(PortMapping(container_port=80, name="http"),),
    secrets=(Secret(name="PASSWORD", value_from="db"),),
)
JOB = TaskDefinition(family="job", revision=1, cpu=1, memory=1, container_definitions=(MAIN,))
MACHINE = ContainerInstance(registered_resources=resources(1000, 1000), address="10.0.0.1")
SHOP = Namespace(name="shop.local")
REGISTRY = Registry(name="web", namespace=SHOP.id, ttls={"A": 7})
RUN = QueuedRun(task_definition="job:1", count=1)
VERSION = SecretVersion(id="one", stages=("AWSCURRENT",), created_at=NOW, current_at=NOW)
SHARED = {
    keys.task_definition("job:1"): JOB,
    keys.namespace(SHOP.id): SHOP,
    keys.registry(REGISTRY.id): REGISTRY,
    keys.secret("db"): StoredSecret(name="db", versions=(VERSION,)),
}


def wall():
    return NOW + trio.current_time()


def puts(records):
    return Offer(tuple(Put(key, record.pack()) for key, record in records.items()))


def cluster_of(name):
    return {
        keys.cluster(name): Cluster(cluster_name=name),
        keys.instance(name, "i"): MACHINE,
        keys.capacity(name, "i"): MACHINE.capacity(),
        keys.alive(name, "i"): Alive(incarnation="a"),
    }


def work_for_all(name):
    """Return offers that give every controller something to do in the name of ``name``."""
    port = {"portName": "http", "clientAliases": [{"port": 80, "dnsName": name}]}
    service = Service(
        service_name="web",
        task_definition="job:1",
        desired_count=2,
        outgoing={"moved.example": "gone"},
        deployments=(Deployment(id="ecs-svc/1", task_definition="job:1", created_at=LONG_AGO),),
        tags=(Tag(key=FOLLOWS, value="true"),),
        extra={
            "serviceRegistries": [{"registryArn": f"arn:service/{REGISTRY.id}"}],
            "serviceConnectConfiguration": {"enabled": True, "namespace": name, "services": [port]},
        },
    )
    target = {"Id": "t", "Arn": "arn:aws:sqs:us-east-1:123456789012:q"}
    forward = Action(forward=(ForwardTo(group="old"), ForwardTo(group="new", weight=0)))
    moving = balancing.Rule(id="r", priority=1, actions=(forward,), tags=(MOVING,))
    records = {
        **cluster_of(name),
        keys.listener(name): Listener(id=name, balancer="synod", rules=(moving,)),
        keys.instance(name, "away"): MACHINE,
        keys.namespace(Namespace(name=name).id): Namespace(name=name),
        keys.service(name, "web"): service,
        keys.task(name, "i", "t"): task_of(JOB, created_at=NOW, group="service:web", started_by="ecs-svc/1"),
        keys.status(name, "i", "t"): TaskStatus(last_status=LastStatus.RUNNING, started_at=NOW),
        keys.service_task(name, "web", "t"): ServiceTask(instance="i", deployment="ecs-svc/1"),
        Kind.SCALING.key(name, "web"): Scaling(id="s", service_created_at=0, minimum=3, maximum=3),
        keys.queued(name, "run"): RUN,
        Kind.TASK_MEMBER.key(name, "gone"): Member(membership=Membership()),
        Kind.POOL_STATUS.key(name, "deleted"): PoolStatus(),
        Kind.APP_DEPLOYMENT.key(name, "done"): AppDeployment(version=1),
        keys.Kind.SHARE.key(name, "team"): Share(),
        Kind.BUNDLE.key(name, "t", "a" * 64): Bundle(digest="a" * 64, used_at=LONG_AGO),
        keys.Kind.FRAMEWORK.key(name, "f"): Framework(name="f", info="{}"),
        keys.schedule(name, "s"): Schedule(expression="rate(1 day)", changed_at=LONG_AGO, run=RUN),
        Kind.ALARM.key(name): alarm(name, treat_missing_data=MissingData.BREACHING),
        Kind.COMPOSITE_ALARM.key(f"{name}-all"): CompositeAlarm(name=f"{name}-all", rule="TRUE"),
        Kind.BACKUP_REPORT.key(name, "i", "orphan"): BackupReport(),
        keys.backup_plan(name, "v"): BackupPlan(volume="v", repository="/r", secret="db", series="s"),
        series_key(name): StoredMetric(metric=Metric(namespace=name, name="m"), written_at=LONG_AGO),
        Chunk(name, TIERS[0], int(LONG_AGO)).key: Buckets(),
        keys.token(name, "t"): Token(request="r", created_at=LONG_AGO),
        keys.secret(name): StoredSecret(name=name, goes_at=LONG_AGO),
        Kind.JOB_DEFINITION.key(definition_id(name, 1)): JobDefinition(
            name=name,
            revision=1,
            task_definition=f"{name}:1",
            settings=JobSettings(),
            deregistered_at=LONG_AGO,
        ),
        sent_key(name, "id"): Sent(id="m", position=0, sent_at=LONG_AGO),
        keys.LOG_GROUPS + name.encode() + keys.LOG_GROUP_DELETED: LogGroupDeletion(name=name, deleted_at=0.0),
        rule_key(name): Rule(name=name, schedule="rate(1 day)", targets={"t": target}, scheduled_at=LONG_AGO),
    }
    queue = Queue(name=name, store=name)
    signature = Offer((Put(replays.SIGNATURES + f"20200101T000000Z/{name}".encode(), b"0"),))
    old = messages.send(queue, [Message(id="m", body="b")], LONG_AGO)
    return [puts(records), signature, messages.put_queue(queue), old]


def is_for(name, offer):
    written = [getattr(mutation, "key", None) or mutation.start for mutation in offer.mutations]
    alarms = map(Kind.ALARM_STATE.key, (name, f"{name}-all", f"synod:backup/{name}/v"))
    alarms = (*alarms, Kind.ALARM_STATE.key(f"synod:machine/{name}/away"))
    hashed = (keys.secret(name), *alarms)
    return any(name.encode() in key or key in hashed for key in written)


class Faulty:
    """A journal, and a controller's ``reconcile``, that have a fault for all that is named "faulty"."""

    def __init__(self, journal, controller, fault):
        self.fault, self.accepted, self.attempts = fault, [], 0
        self._journal, self._reconcile = journal, controller.reconcile
        controller.reconcile = self.reconcile

    def __getattr__(self, name):
        return getattr(self._journal, name)

    def reconcile(self, context, key):
        result, bug = self._reconcile(context, key), ZeroDivisionError("planted")
        tried = [*result.offers, *(offer for part, offer in result.parts.items() if part not in context.held)]
        self.attempts += any(is_for("faulty", offer) for offer in tried)
        if self.fault != "raises":
            return result
        if "faulty" in key and (result.offers or result.parts):
            raise bug
        return replace(
            result, parts={n: bug if is_for("faulty", it) else it for n, it in result.parts.items()}
        )

    async def offer_many(self, batch):
        verdicts = []
        for offer in batch:
            fault = self.fault if is_for("faulty", offer) else ""
            if fault == "denied":
                verdicts.append(PermissionDenied("planted"))
                continue
            conditions = (*offer.expect, (b"planted", 1)) if fault == "conflicts" else offer.expect
            verdicts += await self._journal.offer_many([offer._replace(expect=conditions)])
            self.accepted += [offer] if isinstance(verdicts[-1], int) else []
        if any(isinstance(verdict, Exception) for verdict in verdicts):
            raise OffersUnresolved(verdicts)
        return verdicts

    def has_done(self, name):
        return any(is_for(name, offer) for offer in self.accepted)


SWEEP_S = 2.0
WITHIN_S = {
    **dict.fromkeys(("service", "secrets", "names", "aliases", "queue", "quotas", "schedule", "rules"), 0.3),
    "marathon": 0.3,
    "members": 0.3,
    "route-moves": 0.3,
    "outgoing-services": 0.3,
    "scaling": 0.3,
    "frameworks": 0.3,
    "pools": 0.3,
    "alarms": 0.3,
    "composite-alarms": 0.3,
    "backups": 0.3,
    "health-alarms": 0.3,
    "absences": 3.1,
    **dict.fromkeys(("messages", "deduplication", "sweep", "erasure", "signatures"), SWEEP_S + 0.1),
    **dict.fromkeys(("log-deletions", "job-definitions", "metrics", "metric-buckets"), SWEEP_S + 0.1),
    "files": SWEEP_S + 0.1,
}
"""Every controller, and how long it may take when nothing is wrong."""


@asynccontextmanager
async def stage(path):
    """A journal whose ``nursery`` ends before its client does."""
    async with world(path) as here, trio.open_nursery() as here.nursery:
        yield here
        here.nursery.cancel_scope.cancel()


@asynccontextmanager
async def every_controller(path):
    async with stage(path) as here, api_process(here, sweeps=False, sweep_interval_s=SWEEP_S) as app:
        await here.journal.offer_many([puts(SHARED), messages.start_counting()])
        of_api = [each for service in SERVICES for each in service.background(app.api).controllers]
        yield here, {each.name: each for each in (*controllers(), *of_api, replays.Sweep())}


@pytest.mark.slow
@pytest.mark.parametrize("fault", in_ci(1, ["denied", "raises", "conflicts"]))
@pytest.mark.parametrize("name", WITHIN_S)
async def test_a_failing_key_delays_no_other_is_listed_and_recovers(
    name, fault, tmp_path, autojump_clock, monkeypatch
):
    monkeypatch.setattr("cluster.controller.scan.PAGE_KEYS_MAX", 1 if name != "erasure" else 10)
    for interval in (
        "auth.replays.SWEEP_INTERVAL_S",
        "sqs.upkeep.SWEEP_S",
        "sqs.upkeep.Upkeep.resync_s",
        "cloudwatch.store.SWEEP_S",
    ):
        monkeypatch.setattr(f"synod.api.{interval}", SWEEP_S)
    monkeypatch.setattr("cluster.status.machines.GRACE_S_DEFAULT", 0)
    monkeypatch.setattr("synod.api.cloudwatch.health_alarms.PAUSE_S", 0)
    monkeypatch.setattr("cluster.measure.buckets.RENEW_S", SWEEP_S)
    async with every_controller(tmp_path) as (here, every):
        calling = ("log-mover", "certifier")  # their work is calls: see test_mover.py and test_https.py
        assert every.keys() == {*WITHIN_S, *calling}
        controller, runtimes = every[name], []
        journal = Faulty(here.journal, controller, fault)
        for offer in work_for_all("faulty"):
            await here.journal.offer(offer)
        here.nursery.start_soon(
            lambda: run_controllers(journal, [controller], wall=wall, started=runtimes.append)
        )
        await trio.sleep(20)
        [runtime], failing = runtimes, 2 if name == "health-alarms" else 1  # a machine's, and a backup's
        assert 1 < journal.attempts / failing < 60 and not journal.has_done("faulty"), "it is retried, calmly"
        assert [error.startswith(f"{name} ") and "planted" in error for error in runtime.errors()] == [
            True
        ] * failing
        samples = {family.name: family.samples for family in metrics_of(runtime)}
        assert [it.value for it in samples["synod_controller_failing_keys"]] == [failing]
        assert ["planted" in it.labels["error"] for it in samples["synod_controller_error"]] == [
            True
        ] * failing

        for offer in work_for_all("healthy"):
            await here.journal.offer(offer)
        await trio.sleep(WITHIN_S[name])
        assert journal.has_done("healthy")

        journal.fault = ""
        for _ in range(int(BACKOFF_MAX_S + SWEEP_S + 1)):
            await trio.sleep(1)
            if not runtime.errors() and journal.has_done("faulty"):
                break
        assert journal.has_done("faulty") and runtime.errors() == []


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["raises", "conflicts"])
async def test_a_failing_run_delays_no_other_of_its_queue(fault, tmp_path, autojump_clock, monkeypatch):
    def need(run, definition, team, real=runs.need_of_run):
        return real(run, definition, team) if fault != "raises" or not run.priority else 1 / 0

    monkeypatch.setattr(runs, "need_of_run", need)
    async with stage(tmp_path) as here:
        runtimes, taken = [], keys.task("c", "i", task_id("first", 0))  # the id that its first task would get
        first = {keys.queued("c", "first"): replace(RUN, priority=9, count=200, group="g")}
        await here.journal.offer(
            puts({**SHARED, **cluster_of("c"), **first, taken: task_of(JOB, created_at=0.0)})
        )
        here.nursery.start_soon(
            lambda: run_controllers(here.journal, controllers(["queue"]), started=runtimes.append)
        )
        await trio.sleep(20)
        assert [error.partition(":")[0] for error in runtimes[0].errors()] == ["queue c/run/first"]
        for number in range(5):
            await here.journal.offer(puts({keys.queued("c", f"r{number}"): RUN}))
            await trio.sleep(0.2)
            assert (await here.now()).task("c", task_id(f"r{number}", 0))
        await here.journal.delete(keys.queued("c", "first"))
        await trio.sleep(31)
        assert runtimes[0].errors() == []


class Alarm(Controller):
    """Writes a key at a time of day."""

    name, kinds, is_broken = "alarm", (Kind.CLUSTER,), False

    def keys(self, context):
        return [(name,) for name in context.state.clusters] if not self.is_broken else 1 / 0

    def keys_for(self, context, changed):
        raise KeyError("planted")

    def reconcile(self, context, key):
        if context.now < 3_600:
            return Result(wake_at=3_600)
        return Result([Offer((Put(b"rang", b""),))], pause_s=600)


async def test_no_bug_in_listing_keys_ends_it_and_timers_follow_the_wall_clock(tmp_path, autojump_clock):
    async with stage(tmp_path) as here:
        alarm, runtimes, ahead_s = Alarm(), [], 0
        alarm.is_broken = True
        here.nursery.start_soon(
            lambda: run_controllers(
                here.journal, [alarm], wall=lambda: trio.current_time() + ahead_s, started=runtimes.append
            )
        )
        await trio.sleep(60)
        assert runtimes[0].errors() == ["alarm *: ZeroDivisionError: division by zero"]
        alarm.is_broken = False
        await here.journal.offer(puts(cluster_of("c")))
        await trio.sleep(RETRY_MAX_S + 0.1)
        assert runtimes[0].errors() == [] and count(runtimes, "reconciles") == 1
        ahead_s = 3_600
        await trio.sleep(11)
        assert await here.journal.get(b"rang") and count(runtimes, "accepted") == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("key", "result"),
    [
        (("bad",), Result([b"not an offer"])),
        (("bad",), Result(parts={"part": None})),
        (("bad",), Result(pause_s="soon")),
        (("bad",), Result([Offer((Put(b"key", object()),))])),
        (["bad"], Result()),
        ((7,), Result()),
    ],
)
async def test_a_value_of_the_wrong_type_is_listed_and_delays_no_other(key, result, tmp_path, autojump_clock):
    class Careless(Alarm):
        def keys(self, context):
            return [("good",), key]

        def keys_for(self, context, changed):
            return [key]

        def reconcile(self, context, key):
            return Result([Offer((Put(b"done", b""),))], pause_s=600) if key == ("good",) else result

    async with stage(tmp_path) as here:
        runtimes = []
        here.nursery.start_soon(
            lambda: run_controllers(here.journal, [Careless()], wall=wall, started=runtimes.append)
        )
        await trio.sleep(5)
        await here.journal.offer(puts(cluster_of("c")))
        await trio.sleep(5)
        assert len(runtimes[0].errors()) == 1 and await here.journal.get(b"done")


async def test_a_shell_wakes_its_key_and_one_that_raises_is_listed_and_started_again(
    tmp_path, autojump_clock
):
    class Polling(Shelled):
        name, starts, seen, decided = "polling", 0, None, trio.Event()

        def keys(self, context):
            return []

        async def shell(self, surroundings):
            self.starts += 1
            if self.starts == 1:
                raise OSError("no route")
            self.seen = 7
            surroundings.wake(("k",))
            await trio.sleep_forever()

        def reconcile(self, context, key):
            assert (key, self.seen) == (("k",), 7)
            self.decided.set()
            return Result()

    polling, runtimes = Polling(), []
    async with stage(tmp_path) as here:
        here.nursery.start_soon(lambda: run_controllers(here.journal, [polling], started=runtimes.append))
        with trio.fail_after(SHELL_AGAIN_S + 1):
            await polling.decided.wait()
        assert runtimes[0].errors() == ["polling: OSError: no route"]
        await trio.sleep(SHELL_RECOVERED_S)
        assert runtimes[0].errors() == []


def test_a_copy_that_lost_yields_while_the_winner_makes_steps_and_no_longer():
    queue, key = WorkQueue(random.Random(0)), ("k",)

    def yields(revision, now):
        return queue.yields(key, [Offer((), expect=((b"record", revision),))], now)

    assert not yields(1, 0.0)
    queue.settle(key, {"": Failure("lost", True, Rejected(Reason.EXPECT, "expect[0]"))}, 0.0, 0.0, won=False)
    assert all(yields(step, step * YIELD_S[0] / 2) for step in range(1, 21))
    assert not yields(20, 1.0 + YIELD_S[1])
    queue.settle(key, {}, 2.0, 2.0, won=True)
    assert not yields(21, 2.0)


def test_a_heartbeat_says_how_many_errors_it_leaves_out():
    errors = abridged(["x" * 10_000] * 1_000)
    assert len(errors) == ERRORS_MAX and errors[-1] == "and 991 more failing keys" and len(errors[0]) <= 300


async def test_a_controller_with_long_fruitless_rounds_leaves_most_time_to_the_feed(
    tmp_path, autojump_clock, monkeypatch
):
    class Slow(Controller):
        name, rounds = "slow", 0

        def keys(self, context):
            return [("k",)]

        def reconcile(self, context, key):
            self.rounds += 1
            autojump_clock.jump(0.1)
            return Result(wake_at=context.now)

    monkeypatch.setattr("cluster.controller.runtime.thread_time", trio.current_time)
    slow = Slow()
    async with stage(tmp_path) as here:
        with trio.move_on_after(4):
            await run_controllers(here.journal, [slow])
    assert 5 < slow.rounds <= 11
