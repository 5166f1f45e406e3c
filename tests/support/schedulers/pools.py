"""A cluster with pools on virtual time: the real fold and controllers, with scripted agents and providers.

Every commit is checked: no machine goes with data, or with a task while its agent is connected; and no pool
exceeds its maximum.
"""

from dataclasses import replace
from math import inf

from cluster import keys, offers
from cluster.controller.runtime import WAKE_MIN_S
from cluster.fit.demands import JOB_DIRECTORIES
from cluster.kinds import Kind
from cluster.offers.pools import machine_failed, machine_started, machine_stopped
from cluster.pools import pool_names, pool_view
from cluster.records import (
    Alive,
    CapacityProviderStrategyItem,
    Cluster,
    ContainerInstance,
    Deployment,
    InstanceStatus,
    Service,
    attributes,
    resources,
)
from cluster.records.pools import (
    MACHINE_ATTRIBUTE,
    POOL_ATTRIBUTE,
    AutoScalingGroupProvider,
    CapacityProvider,
    MachineState,
    ManagedScaling,
    Switch,
)
from cluster.records.providers import Provider
from journal.model.witness import new_mark
from journal.offers import Offer, Put
from schedulers.pools.controller import PoolController
from schedulers.pools.members import Census
from schedulers.pools.outlook import Forecast
from schedulers.pools.provider_list import differences
from schedulers.service.absences import AbsenceController
from schedulers.service.controller import ServiceController
from scripts.replay.virtual import Copy
from tests.support.schedulers.jobs import SLOT, C, World

BOOT_S, IDLE_S, JOIN_S = 90.0, 300.0, 600.0
MEMORY = 1 << 20


def items(*names, **weights):
    named = {**dict.fromkeys(names, 1), **weights}
    return tuple(CapacityProviderStrategyItem(capacity_provider=n, weight=w) for n, w in named.items())


def _paced(controller):
    """As the runtime does: rounding can make a timer due just before its time."""

    def reconcile(context, key, real=controller.reconcile):
        result = real(context, key)
        return replace(result, wake_at=result.wake_at and max(result.wake_at, context.now + WAKE_MIN_S))

    controller.reconcile = reconcile
    return controller


class PoolWorld(World):
    """Its machines have 4 slots. The first pool is the cluster's default strategy."""

    def __init__(self, *, seed=0, copies=1, **pool):
        super().__init__(seed=seed)
        self.requests, self.decisions = [], []
        """Names of machines, and decisions, in order."""
        self.boot = lambda _name: BOOT_S
        """Returns how long a machine takes to join, or the error of its start."""
        self.registers = {}
        """Attributes that agents have, and that no provider describes."""
        self.history = ""
        self.forced = set()
        """Machines that an operator may destroy with what they hold."""
        self._joins = {}
        self.copies = [None] * copies
        self.restart()
        self.add_pool("p", **pool)

    def restart(self):
        def others():
            return (
                self._pool_controller(),
                _paced(ServiceController(healthy_after_s=1.0)),
                _paced(AbsenceController()),
            )

        self.copies = [Copy(self, *others()) for _ in self.copies]

    def _pool_controller(self):
        controller = PoolController()
        real = controller.reconcile
        controller.reconcile = lambda context, key: real(replace(context, history=self.history), key)
        return controller

    def restore(self, history=""):
        """Make the state a backup that is restored a day later."""
        self.now += 86_400
        self.history = history or f"main/101.00000000,{new_mark(int(self.now), b'mark')}"
        self._joins.clear()
        self.restart()

    def put(self, key, record):
        assert record.problem() is None, record.problem()
        self.must(Offer((Put(key, record.pack()),)))

    def apply(self, commit):
        parsed = [each for change in commit.changes if (each := keys.parse(change.key))]
        known = {it.name: self.status(it.name).decisions for it in parsed if it.kind is Kind.POOL_STATUS}
        super().apply(commit)
        for pool, before in known.items():
            after = before[-1].number if before else 0
            self.decisions += [it for it in self.status(pool).decisions if it.number > after]
        for each in (it for it in parsed if it.kind is Kind.MACHINE):
            view = pool_view(self.state, C, each.owner)
            if (at := view.machines.get(each.name)) is None:
                continue
            if each.name not in self.requests and at.record.state is MachineState.REQUESTED:
                self.requests.append(each.name)
                pool = view.desired.record
                there = sum(
                    not (it.record.has_ended or it.record.is_missing) for it in view.machines.values()
                )
                assert there <= (pool.maximum if pool.size is None else pool.size), "over its maximum"
            if at.record.state is MachineState.STOPPING and each.name not in self.forced:
                self._check_nothing_is_lost(at.record)

    def _check_nothing_is_lost(self, machine):
        state, name = self.state, machine.name
        for task in state.live_tasks(C, name):
            assert machine.has_failed and not state.instance(C, name).connected, "released with a task on it"
            assert task.task.service or task.task.job, "given up with a task that nothing restarts"
        assert all(at.record.instance != name for at in state.volumes(C)), "stopped with a volume"
        for job in state.jobs(C):
            data = state.records(Kind.JOB_DATA, C, job).get(name)
            assert not (data and data.record.has_output), "stopped with an output"

    # -- people -----------------------------------------------------------------------------

    def add_pool(self, name, *, slots=4, described=(), scaling=(), group=(), **fields):
        managed = ManagedScaling(**{"status": Switch.ENABLED, **dict(scaling)})
        provider = AutoScalingGroupProvider(managed_scaling=managed, **dict(group))
        self.put(
            Kind.POOL.key(name), CapacityProvider(name=name, auto_scaling_group_provider=provider, **fields)
        )
        self.put(Kind.PROVIDER.key(name, "s"), Provider(cpu=slots * SLOT, memory=MEMORY, **dict(described)))
        names = (*pool_names(self.state, C), name)
        default = items(names[0])
        self.put(
            keys.cluster(C),
            Cluster(cluster_name=C, capacity_providers=names, default_capacity_provider_strategy=default),
        )

    def change_pool(self, name="p", **fields):
        self.put(Kind.POOL.key(name), replace(self.state.records(Kind.POOL)[name].record, **fields))

    def service(self, name, count, *, slots=1, definition="", **fields):
        """Create a service, or set its count. Another definition starts a deployment."""
        definition, view = definition or self.define(slots), self.state.service(C, name)
        old = view.service if view else Service(service_name=name, task_definition="", created_at=self.now)
        deployments = old.deployments
        if old.task_definition != definition:
            first = Deployment(
                id=f"{name}/{len(deployments)}", task_definition=definition, created_at=self.now
            )
            deployments = (first, *deployments)
        new = replace(old, task_definition=definition, desired_count=count, deployments=deployments, **fields)
        self.put(keys.service(C, name), new)

    def protect(self, view, seconds):
        ends = self._ends.pop(view.id)
        self.put(keys.task(C, view.instance, view.id), replace(view.task, protected_until=self.now + seconds))
        self._ends[view.id] = ends

    def set_status(self, instance, status):
        view = self.state.instance(C, instance)
        self.must(offers.set_instance_status(C, instance, view.record, view.registration.revision, status))

    def connect(self, name):
        self.put(keys.alive(C, name), Alive(incarnation="a", connected_at=self.now))

    def join(self, name, pool="p", *, slots=None, is_started=True):
        """Register an instance, whose id is its machine's name."""
        provider = self.state.records(Kind.PROVIDER, pool)["s"].record
        given = {JOB_DIRECTORIES.attribute: "", **provider.attributes, **self.registers, POOL_ATTRIBUTE: pool}
        given |= {MACHINE_ATTRIBUTE: name} if is_started else {}
        has = resources(slots * SLOT if slots else provider.cpu, MEMORY, named=provider.resources)
        self.register(name, ContainerInstance(registered_resources=has, attributes=attributes(given)))

    # -- what they see ------------------------------------------------------------------------

    def status(self, pool="p"):
        return pool_view(self.state, C, pool).status

    def machines(self, *states, pool="p"):
        """Return the names of the machines in these states; by default, of all that should be running."""
        records = (at.record for at in pool_view(self.state, C, pool).machines.values())
        return [it.name for it in records if (it.state in states if states else it.is_wanted)]

    def record(self, name, pool="p"):
        return pool_view(self.state, C, pool).machines[name].record

    def outlook(self, pool="p"):
        return next(it for it in Forecast(Census(self.state, C, self.now)).outlooks if it.pool.name == pool)

    def acts(self):
        return [str(it.act) for it in self.decisions]

    # -- providers --------------------------------------------------------------------------

    def lists(self, *names):
        known = set(pool_view(self.state, C, "p").machines)
        while offer := differences(self.state, C, "p", listed=set(names), known=known, now=self.now):
            self.must(offer)

    def act(self):
        for pool in pool_names(self.state, C):
            for name, at in list(pool_view(self.state, C, pool).machines.items()):
                machine = at.record
                if machine.state is MachineState.STOPPING:
                    self._joins.pop(name, None)
                    if self.state.instance(C, name):
                        assert self.state.instance(C, name).status is InstanceStatus.INACTIVE
                        self.disconnect(name)
                    self.must(machine_stopped(C, pool, at, self.now))
                elif machine.state is MachineState.REQUESTED and not (machine.started_at or machine.error):
                    if isinstance(boot := self.boot(name), str):
                        self.must(machine_failed(C, pool, at, boot))
                    else:
                        self._joins[name] = self.now + boot, pool
                        self.must(machine_started(C, pool, at, self.now))
        for name, (at, pool) in list(self._joins.items()):
            if at <= self.now:
                del self._joins[name]
                self.join(name, pool)
        return min(super().act(), *(at for at, _ in self._joins.values()), inf)
