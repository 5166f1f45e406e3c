"""Scripted Mesos frameworks in the job scheduler's world. They write what the master would."""

from collections import Counter
from dataclasses import replace
from math import inf

from cluster import keys, offers
from cluster.keys import Kind
from cluster.offers.resource_offers import LIFETIME_S
from cluster.records import Cluster, Deployment, Service, task_of
from cluster.records.frameworks import (
    Framework,
    Launch,
    LaunchedExecutor,
    LaunchedTask,
    OfferFilter,
    Subscription,
)
from cluster.records.tasks import FrameworkTask
from journal.intake.gate import unpack_batch
from journal.limits import Limits
from journal.offers import Delete, DeleteRange, Offer, Put, pack_batch, pack_offer, prefix_range
from schedulers.job.appetite import OUTSTANDING_MAX
from schedulers.mesos.controller import FrameworkController
from scripts.replay.virtual import GRACE_S, Copy
from tests.support.schedulers.jobs import SLOT, C, World

LATE_S = 30.0
"""For how long a test may keep the schedulers from running."""


def put(key, record):
    return Offer((Put(key, record.pack()),))


class Client:
    """A framework that launches ``wanted`` tasks of ``slots``, and answers each offer after ``answer_s``."""

    def __init__(self, world, name, *, wanted=0, slots=1, answer_s=0.01, refuse_s=5.0, **fields):
        self.world, self.name, self.wanted, self.slots = world, name, wanted, slots
        self.answer_s, self.refuse_s = answer_s, refuse_s
        self.acknowledges, self.uses_executors, self.overrides = True, False, None
        self.got, self.launched, self.lost = [], 0, 0
        """Every offer as (instance, hold), and how many tasks it could and could not launch."""
        self.record = Framework(name=name, info="{}", registered_at=world.now, **fields)
        self.definition = world.state.definition(world.define(slots)).record
        world.clients[name] = self
        self.subscribe()

    def subscribe(self, **fields):
        subscription = Subscription(stream="s", subscribed_at=self.world.now, **fields)
        keys_and_records = (Kind.FRAMEWORK, self.record), (Kind.SUBSCRIPTION, subscription)
        self.world.must(offers.together(*(put(kind.key(C, self.name), it) for kind, it in keys_and_records)))

    def revive(self):
        at = self.world.state.records(Kind.SUBSCRIPTION, C)[self.name]
        revived = replace(at.record, suppressed=False, revived_at=self.world.now)
        unfiltered = Offer((DeleteRange(*prefix_range(Kind.OFFER_FILTER.key(C, self.name))),))
        self.world.must(offers.together(put(Kind.SUBSCRIPTION.key(C, self.name), revived), unfiltered))

    def leave(self, **noted):
        """Lose the subscription. ``noted``: what the master writes to its record, if it lives."""
        parts = [put(Kind.FRAMEWORK.key(C, self.name), replace(self.record, **noted))] if noted else []
        self.world.must(offers.together(Offer((Delete(Kind.SUBSCRIPTION.key(C, self.name)),)), *parts))

    @property
    def stored(self):
        at = self.world.state.records(Kind.FRAMEWORK, C).get(self.name)
        return at and at.record

    @property
    def offers(self):
        return {
            where: at.record for where, at in self.world.state.resource_offers(C).get(self.name, {}).items()
        }

    @property
    def tasks(self):
        return list(self.world.state.framework_tasks(C).get(self.name, {}).values())

    def act(self):
        """Do what is due; return when something is due next."""
        state, due = self.world.state, inf
        if self.name not in state.records(Kind.SUBSCRIPTION, C):
            return due
        for where, hold in self.offers.items():
            if self.world.now >= hold.taken_at + self.answer_s:
                self.answer(*where, hold)
            else:
                due = min(due, hold.taken_at + self.answer_s)
        for kind in (Kind.LAUNCHED_TASK, Kind.LAUNCHED_EXECUTOR) if self.acknowledges else ():
            for digest, at in list(state.records(kind, C, self.name).items()):
                view = state.task(C, at.record.task)
                if view.stopped or view.task.abandoned:
                    gone = (
                        kind.key(C, self.name) + digest.encode(),
                        Kind.LAUNCH.key(C, view.instance, view.id),
                    )
                    self.world.must(Offer(tuple(map(Delete, gone))))
        return due

    def answer(self, instance, name, hold):
        world, size = self.world, int(self.slots * SLOT)
        count, executor = min(self.wanted, hold.cpu // size, 50), ""
        parts = [offers.release_hold(world.state, C, instance, name)]
        if count and self.uses_executors:
            executor = f"{self.name}-x{self.launched}"
            parts += self._launch(instance, executor, FrameworkTask(id=self.name, executor_id=executor))
        for task in (f"{self.name}-{self.launched + n}" for n in range(count)):
            link = FrameworkTask(id=self.name, task_id=task, executor_id=executor, executor=executor)
            parts += self._launch(instance, task, link)
        if self.refuse_s:
            left = {**hold.amounts, "cpu": hold.cpu - count * size, "memory": hold.memory - count}
            refused = OfferFilter(refused_until=world.now + self.refuse_s, amounts=left)
            parts.append(put(Kind.OFFER_FILTER.key(C, self.name, instance), refused))
        if isinstance(world.offer(offers.together(*parts)), int):
            self.wanted, self.launched = self.wanted - count, self.launched + count
        else:
            world.must(parts[0])
            self.lost += count

    def _launch(self, instance, task_id, link):
        world, group = self.world, f"framework:{self.name}"
        task = task_of(self.definition, created_at=world.now, group=group, team=self.record.team)
        task = replace(task, overrides=self.overrides)
        task = replace(task, framework=link, **({"cpu": 0, "memory": 0} if link.is_executor else {}))
        if link.is_executor:
            kind, record = (
                Kind.LAUNCHED_EXECUTOR,
                LaunchedExecutor(executor_id=task_id, instance=instance, task=task_id),
            )
        else:
            kind, record = Kind.LAUNCHED_TASK, LaunchedTask(task_id=task_id, instance=instance, task=task_id)
        return [
            offers.place(C, instance, task_id, task, at=world.state.revision),
            put(kind.key(C, self.name, task_id), record),
            put(Kind.LAUNCH.key(C, instance, task_id), Launch(info="{}")),
        ]


class MesosWorld(World):
    def __init__(self, *slots, copies=1, **options):
        self.clients, self.others = {}, lambda: ()
        """``others`` returns further controllers for a scheduler."""
        super().__init__(*slots, **options)
        self.copies = [self.copy() for _ in range(copies)]

    def copy(self):
        return Copy(self, FrameworkController(grace_s=GRACE_S), *self.others())

    def restart(self):
        self.copies = [self.copy() for _ in self.copies]

    def framework(self, name, **options):
        self.now += 0.001
        return Client(self, name, **options)

    def by_framework(self):
        return {name: len(client.tasks) for name, client in self.clients.items()}

    def preempted(self):
        return [it for it in self.stopped if it.task.stopped_reason.startswith("Preempted")]

    def offer(self, offer):
        unpack_batch(pack_batch(b"", 0, 0, [pack_offer(1, offer)]), Limits())  # a node's own limits
        return super().offer(offer)

    def apply(self, commit):
        super().apply(commit)
        for changed in (keys.parse(change.key) for change in commit.changes if change.value):
            if changed and changed.kind is Kind.HOLD:
                self._check_new(
                    changed.instance, self.state.holds_on(C, changed.instance)[changed.name].record
                )
        for offered in self.state.resource_offers(C).values():
            assert len(offered) <= OUTSTANDING_MAX, "too many offers"
            assert all(self.now <= at.record.taken_at + LIFETIME_S + LATE_S for at in offered.values())

    def _check_new(self, instance, hold):
        if not hold.offered_to:
            return
        self.clients[hold.offered_to].got.append((instance, hold))
        subscription = self.state.records(Kind.SUBSCRIPTION, C).get(hold.offered_to)
        assert subscription and not subscription.record.suppressed, "it has not asked for offers"
        view = self.state.instance(C, instance)
        assert view.connected and view.status == "ACTIVE"
        assert not view.capacity.record.is_overdrawn, "room is offered that is not free"
        ranges = (it for at in self.state.holds_on(C, instance).values() for it in at.record.port_ranges)
        ports = Counter(port for first, last in ranges for port in range(first, last + 1))
        assert max(ports.values(), default=1) == 1, "a port is in two offers"

    def act(self):
        due = min([super().act(), *(client.act() for client in self.clients.values())])
        return min(due, super().act())


def serve(world, count, **fields):
    definition = world.define()
    deployment = Deployment(id="ecs-svc/1", task_definition=definition, created_at=world.now)
    service = Service(
        service_name="web",
        task_definition=definition,
        desired_count=count,
        deployments=(deployment,),
        **fields,
    )
    world.must(
        offers.together(put(keys.cluster(C), Cluster(cluster_name=C)), put(keys.service(C, "web"), service))
    )
