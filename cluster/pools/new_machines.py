"""Predicts a pool's next machine, so that placement rules can be evaluated against it. PURE.

The provider describes its size and attributes. Only its agent knows the rest, such as its runtimes. So the
registration of the latest machine is kept as a sample; without one, the agent is assumed to meet whatever a
task definition demands of it, and to have the runtime and platform that a constraint asks for.
"""

import re
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

from cluster.containers.runtimes import RUNTIME
from cluster.fit.feasible import Judge, Need, need_of_service
from cluster.kinds import digest
from cluster.pools import PoolView
from cluster.query import QueryInvalid
from cluster.records import Alive, ContainerInstance, ServiceStatus, attributes, resources
from cluster.records.instances import ADDRESS_ATTRIBUTE, HOST_ATTRIBUTE
from cluster.records.pools import MACHINE_ATTRIBUTE, POOL_ATTRIBUTE, MachineSample
from cluster.records.providers import Provider
from cluster.state import At, ClusterState, InstanceView
from cluster.state.planned import less
from journal.types import Revision

NEW = "(new)"
"""In place of an instance's id."""
_OF_ONE_MACHINE = (HOST_ATTRIBUTE, ADDRESS_ATTRIBUTE, MACHINE_ATTRIBUTE)
_FOUND_BY_AGENT = frozenset((RUNTIME, "ecs.os-type", "ecs.cpu-architecture"))
_NAMED = re.compile(r"attribute:([\w./-]+)")


class NewMachine(NamedTuple):
    view: InstanceView
    """Connected, and empty but for its daemons. It is in no state."""
    is_sampled: bool

    def asked(self, need: Need) -> Need:
        """Return as much of a need as can be checked against it."""
        if self.is_sampled:
            return need
        known = tuple(demand for demand in need.demands if demand.attribute in self.view.attributes)
        unknown = _FOUND_BY_AGENT.difference(self.view.attributes)
        constraints = tuple(
            it for it in need.constraints if unknown.isdisjoint(_NAMED.findall(it.expression))
        )
        return replace(need, demands=known, constraints=constraints, networks=frozenset())


def new_machine(state: ClusterState, pool: PoolView, provider: Provider) -> NewMachine:
    sample = pool.status.sample
    if sample is not None and sample.description != _digest_of(provider):
        sample = None
    described = resources(provider.cpu, provider.memory, named=provider.resources)
    record = sample.instance if sample else ContainerInstance(registered_resources=described)
    registered = {attribute.name: attribute.value or "" for attribute in record.attributes}
    view = InstanceView(
        cluster=pool.cluster,
        id=NEW,
        registration=At(record, Revision(0)),
        capacity=At(record.capacity(), Revision(0)),
        alive=At(Alive(incarnation=""), Revision(0)),
        attributes={**(registered if sample else provider.attributes), POOL_ATTRIBUTE: pool.name},
    )
    machine, left = NewMachine(view, sample is not None), record.capacity()
    for service in (it.service for it in state.services(pool.cluster) if not it.service.is_replica):
        if service.status is ServiceStatus.ACTIVE and (at := state.definition(service.task_definition)):
            need = machine.asked(need_of_service(service, at.record))
            with suppress(QueryInvalid):
                if Judge(state, need).room(machine.view):
                    left = less(left, need.claim)
                    machine = machine._replace(view=replace(view, capacity=At(left, Revision(0))))
    return machine


def sample_of(instance: InstanceView, provider: Provider, now: float) -> MachineSample:
    record = instance.record
    common = {it.name: it.value or "" for it in record.attributes if it.name not in _OF_ONE_MACHINE}
    sample = ContainerInstance(
        registered_resources=record.registered_resources,
        attributes=attributes(common),
        version_info=record.version_info,
        registered_at=record.registered_at,
    )
    return MachineSample(instance=sample, description=_digest_of(provider), taken_at=now)


def _digest_of(provider: Provider) -> str:
    named = sorted(provider.resources.items()), sorted(provider.attributes.items())
    return digest(repr((provider.cpu, provider.memory, named)))[:16]
