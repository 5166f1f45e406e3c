"""A master's decisions on virtual time, over the real fold. Offers are made, and tasks run, by the test."""

from dataclasses import replace

from cluster import offers
from cluster.containers.confinement import CONFINES
from cluster.fit.demands import MESOS_SANDBOXES, PROBES
from cluster.kinds import Kind
from cluster.offers import frameworks
from cluster.records import ContainerInstance, LastStatus, TaskStatus, attributes, resources
from cluster.records.frameworks import DISK, EXECUTORS, FRAMEWORK, ExecutorEvent, Subscription
from cluster.records.shares import Hold
from journal.intake.gate import unpack_batch
from journal.limits import Limits
from journal.offers import Offer, Put, pack_batch, pack_offer
from scripts.replay.virtual import VirtualCluster
from synod.api.auth.policy.charging import Payer
from synod.api.mesos import answers, launches, registration, updates
from synod.api.mesos.outbox import Outboxes
from synod.api.mesos.programs import Defaults
from synod.api.mesos.wire import dumps, parse
from tests.support.api.mesos import accept, statuses

C, F = "prod", "f1"
OPERATOR = Payer()
CPUS, MEM = 64, 65_536


class World(VirtualCluster):
    def __init__(self, payer=OPERATOR, **info):
        super().__init__(C, 0, 1_000_000.0)
        self.outboxes, self.payer, self._holds = Outboxes(C), payer, 0
        self.machine("a")
        self.machine("b")
        self.subscribe(**info)

    def offer(self, offer):
        unpack_batch(pack_batch(b"", 0, 0, [pack_offer(1, offer)]), Limits())  # a node's own limits
        return super().offer(offer)

    def apply(self, commit):
        super().apply(commit)
        self.outboxes.touched(self.state, commit)
        for view in self.state.instances(C):
            claimed, left = self.state.claimed(C, view.id), view.capacity.record
            assert (claimed.cpu + left.cpu, claimed.memory + left.memory) == (CPUS * 1024, MEM)

    def machine(self, name, **more):
        has = dict.fromkeys((MESOS_SANDBOXES.attribute, PROBES.attribute, EXECUTORS), "")
        has |= {DISK: "1000", "rack": "r1", CONFINES: "docker", **more}
        size = resources(CPUS * 1024, MEM, named={"GPU": 2})
        present = attributes({key: text for key, text in has.items() if text is not None})
        self.register(
            name, ContainerInstance(registered_resources=size, attributes=present, address="10.0.0.1")
        )

    def subscribe(self, stream="s1", framework=F, **info):
        said = registration.info_of(parse(dumps({"name": "demo", "user": "root", **info})))
        record = registration.registered(self.state, C, framework, said, self.payer, "", self.now)
        self.must(frameworks.subscribe(self.state, C, framework, record, Subscription(stream=stream)))
        self.outbox = self.outboxes.open(self.state, framework, stream)

    def hold(self, instance="a", cpus=4, mem=4096, ports=((31000, 31009),), claimant=FRAMEWORK + F, **named):
        """Return the id of a new resource offer."""
        self._holds += 1
        size = {"cpu": int(cpus * 1024), "memory": mem, "resources": named, "port_ranges": ports}
        hold = Hold(claimant=claimant, team=self.payer.team, held_until=self.now + 60, **size)
        self.must(offers.take_hold(C, instance, f"h{self._holds}", hold, at=self.state.revision))
        return f"{instance}.h{self._holds}"

    def rescind(self, offer_id):
        self.must(offers.release_hold(self.state, C, *offer_id.split(".")))

    def events(self):
        """Return everything that the stream would send now."""
        events = []
        while self.outbox.wake_at <= self.now and not self.outbox.is_over:
            taken = self.outbox.take(self.state, self.now)
            events += taken.events
            for chore in taken.chores:
                self.offer(chore)
        return events

    def answer(self, body, between=lambda: None):
        """Carry out an ACCEPT or DECLINE, and return the events that refuse parts of it."""
        call, family = parse(dumps(body)), registration.family_of("demo", self.payer.team)
        defaults = Defaults(family=family, user="root", confined=self.payer.confined)
        tasks, events = launches.read(self.state, call, defaults, self.now)
        ids, refuse_s = call.ids("offer_ids"), answers.refuse_s_of(call)
        rest = answers.Answer(cluster=C, framework=F, offer_ids=ids, tasks=tasks, refuse_s=refuse_s)
        while rest:
            step = answers.next_step(self.state, rest, self.now, self.rng)
            if step.offer:
                self.must(step.offer)
            events, rest = [*events, *step.events], step.rest
            if rest:
                between()
        return events

    def launch(self, *tasks, **size):
        """Launch in a new offer, and return the statuses of the tasks that were refused."""
        offer_id = self.hold(**size)
        self.events()
        return statuses(self.answer(accept([offer_id], tasks)))

    def acknowledge(self, status):
        offer = updates.acknowledge(self.state, C, F, status["task_id"]["value"], status["uuid"])
        if offer:
            self.must(offer)
        return offer is not None

    def drain(self):
        """Acknowledge every update, and return them."""
        found = []
        while new := statuses(self.events()):
            found += new
            assert all(map(self.acknowledge, new))
        return found

    def task(self, name):
        return self.state.task(C, frameworks.launched_task(self.state, C, F, name).record.task)

    def executor(self, name="e", instance="a"):
        return self.state.task(C, frameworks.launched_executor(self.state, C, F, instance, name).record.task)

    def container(self, name):
        task = self.task(name).task
        return self.state.definition(task.task_definition).record.containers(task.overrides)[0]

    def start(self, view, **fields):
        self.report(view, TaskStatus(last_status=LastStatus.RUNNING, started_at=self.now, **fields))

    def finish(self, view, exit_code=0, **fields):
        self.report(view, replace(self.exit_status(view.task, exit_code), **fields))

    def say(self, view, number, status=None, data=""):
        """Write an executor's update or message."""
        record = ExecutorEvent(status=dumps(status) if status else "", data=data)
        self.must(
            Offer((Put(Kind.EXECUTOR_EVENT.key(C, view.instance, view.id, str(number)), record.pack()),))
        )

    def keys(self, *kinds):
        items, _ = self.space.scan(b"", b"", None, limit_keys=100_000, limit_bytes=2**30)
        prefixes = tuple(kind.key(C) for kind in kinds)
        return [key for key, record in items if record.value is not None and key.startswith(prefixes)]
