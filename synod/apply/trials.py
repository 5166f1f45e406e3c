"""Prepares machines before an apply itself stops tasks: when a service is renamed, or its data moves.

The service scheduler cannot see to that (``schedulers.service.preparing``), because one offer takes the old
service away and creates the new one. So a machine gets the new images and files before that offer is made.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from typing import NamedTuple

from cluster.containers.runtimes import needs_container
from cluster.fit.feasible import MEMBER_OF, Judge, need_of_service
from cluster.kinds import Kind, digest
from cluster.records import ContainerDefinition, InstanceStatus, Service, TaskDefinition, task_of
from cluster.records.container_options import OPTIONS_LABEL
from cluster.records.preparations import PREPARES, Preparation, Prepared
from cluster.secrets.references import needs
from cluster.state import ClusterState
from journal.types import Revision
from schedulers.service.placing import pools_of
from synod.apply.steps import PlanInvalid


class Trial(NamedTuple):
    service: str
    names: tuple[str, str, str]
    """In the keys of its request and answer: cluster, instance, and a name that no service has."""
    request: Preparation

    def answer(self, state: ClusterState, asked: Revision) -> Prepared:
        """``asked``: the revision of the request."""
        cluster, instance, name = self.names
        request = state.records(Kind.PREPARATION, cluster, instance).get(name)
        answer = state.records(Kind.PREPARED, cluster, instance).get(name)
        machine = state.instance(cluster, instance)
        if machine is None or not machine.connected:
            return Prepared(asked=asked, failure=f"the agent of instance {instance[:8]} has disconnected")
        if state.revision >= asked and (request is None or request.revision != asked):
            return Prepared(asked=asked, failure="another command is applying the project")
        return answer.record if answer and answer.record.asked == asked else Prepared(asked=asked)


def trials_of(
    state: ClusterState, cluster: str, successors: Sequence[Service], vacated: Collection[str]
) -> Iterator[Trial]:
    """``vacated``: the instances whose tasks would be stopped. Successors mostly go there.

    Raises ``PlanInvalid``.
    """
    machines = [view for view in state.instances(cluster) if view.connected and PREPARES in view.attributes]
    machines.sort(key=lambda view: (view.id not in vacated, view.id))
    for service in (service for service in successors if service.desired_count or not service.is_replica):
        registered, primary = state.definition(service.task_definition), service.deployments[0]
        assert registered is not None
        if primary.before:
            raise PlanInvalid(
                f"nothing would serve while the command before {service.service_name} runs, since this apply"
                " stops another service: rename or remove that in an apply without the command's label"
            )
        containers = tuple(map(_without_secret_files, registered.record.container_definitions))
        definition: TaskDefinition = replace(registered.record, container_definitions=containers)
        judge = Judge(state, need_of_service(service, registered.record))
        machine = next((view for view in machines if judge.belongs(view) is None), None)
        if machine is None and not pools_of(state, cluster, service).items:
            _require_machine(judge, cluster, service)
        if machine and needs_container(definition) and not any(needs(definition)):
            name = f"trial-{digest(service.service_name)}"
            task = task_of(
                definition,
                created_at=primary.created_at,
                group=f"service:{name}",
                cluster=cluster,
                team=service.team,
                confined=service.confined,
            )
            task = replace(task, image_digests=primary.image_digests, project_files=primary.project_files)
            request = Preparation(task=task, definition=definition)
            yield Trial(service.service_name, (cluster, machine.id, name), request)


def check_constraints(state: ClusterState, cluster: str, service: Service) -> None:
    """Raise ``PlanInvalid`` if a definition's constraints keep it off every machine, and no pool may add one.

    Its old tasks would run on, where the file forbids them.
    """
    registered = state.definition(service.task_definition)
    if registered is None or not (registered.record.placement_constraints and service.desired_count):
        return
    judge = Judge(state, need_of_service(replace(service, placement_constraints=()), registered.record))
    if not service.is_replica or judge.looks_at_tasks or pools_of(state, cluster, service).items:
        return
    refusals = [
        judge.belongs(view) for view in state.instances(cluster) if view.status is InstanceStatus.ACTIVE
    ]
    reasons = [refusal.reason for refusal in refusals if refusal and refusal.code == MEMBER_OF]
    if reasons and all(refusals):
        raise PlanInvalid(f"no machine takes service {service.service_name}: one {reasons[0]}")


def _require_machine(judge: Judge, cluster: str, service: Service) -> None:
    active = (view for view in judge.state.instances(cluster) if view.status is InstanceStatus.ACTIVE)
    refusals = [*map(judge.belongs, active)]
    if refusals and all(refusals) and (first := refusals[0]):
        raise PlanInvalid(f"no machine takes service {service.service_name}: one {first.reason}")


def _without_secret_files(container: ContainerDefinition) -> ContainerDefinition:
    """Only a registered definition lets an agent open secrets. The apply checks that they exist."""
    if not container.options.secret_files:
        return container
    label = replace(container.options, secret_files=()).label() or "{}"
    return replace(container, docker_labels={**container.docker_labels, OPTIONS_LABEL: label})
