"""Records of tasks: desired state and observed status. PURE."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from cluster.codec import Record, empty_map, on_wire
from cluster.kinds import NAME
from cluster.records.bundles import FilesUse, ProjectFiles
from cluster.records.common import Claim, DesiredStatus, HealthStatus, LastStatus, StopCode, Tag
from cluster.records.containers import Protocol, TaskOverride
from cluster.records.definitions import TaskDefinition
from cluster.records.memberships import Membership
from cluster.syntax import index_sets
from journal.util.lazy import dataclass

SERVICE_GROUP = "service:"
FAMILY_GROUP = "family:"
MANAGED_TAG = "aws:ecs:"
TAKEN_IN = "taken-in"
"""What started a task that was taken in, as ``startedBy`` says it."""
NOWHERE = "unplaced"
"""In place of the instance, of a task that waited as PROVISIONING and never had one."""
CHECKPOINT_EVERY_S = 300.0
"""How often the checkpoint of a running task is saved, unless its step says otherwise."""
RELAY_S, RELAY_TASKS_MAX = 1.0, 32
"""For how long an agent starts the tasks of a relay (``schedulers.job.relays``), and how many it has."""
NO_CREDENTIALS = "NoCredentials"
"""What a container's reason begins with if its task has a role, and got no keys."""
INTERRUPTED = "DockerInterruptedError"
"""Begins the reason of a task that failed to start because its engine went away meanwhile."""
MACHINE_SHUT_DOWN, MACHINE_RESTARTED = "The machine was shut down", "The machine was restarted"
"""The reasons of tasks that were lost with their machine. Their stop code is TerminationNotice."""
SYNOD_STOPPED = "Synod was stopped on the machine"
"""Likewise, of tasks that were stopped together with their agent, as by ``synod down``."""
VANISHED = "ContainerVanishedError"
"""Begins the reason of a container that Docker may have stopped, or whose exit code is unknown."""
UNKNOWN_EXIT = "whose exit code is unknown"
"""Ends the reason of a task in which a container depended on such a one."""


def is_machine_end(code: StopCode | None, reason: str | None) -> bool:
    return code is StopCode.TERMINATION_NOTICE and reason in (
        MACHINE_SHUT_DOWN,
        MACHINE_RESTARTED,
        SYNOD_STOPPED,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class JobTask(Record):
    """Which attempt of which job a task is."""

    job: str
    step: str
    index: int
    attempt: int
    directories: bool = False
    """Whether it gets ``SYNOD_CHECKPOINT``, ``SYNOD_OUTPUT`` and ``SYNOD_INPUTS``."""
    inputs: tuple[str, ...] = ()
    """The steps of its job that it depends on and that have left outputs."""
    paired_inputs: tuple[str, ...] = ()
    """The same, for steps of which it needs only the task with its own index."""
    is_result: bool | None = None
    """Whether its output is kept on two machines: no step goes on from it."""
    lender: str = ""
    """The claimant that waited for its team's quota when it started, and may stop it to get that."""
    files: FilesUse | None = None
    script: str | None = None
    checkpoint_every_s: float | None = None
    """As its step has them."""
    files_bytes: int | None = None
    """What its copy of the files takes. That does not count against its claim of disk."""
    claim_of: str = ""
    """In a relay, the task whose claim it uses. It then has none of its own."""

    def problem(self) -> str | None:
        if not all(map(NAME.fullmatch, (self.job, self.step, *self.inputs, *self.paired_inputs))):
            return "job, step and inputs must be names"
        return None if self.index >= 0 and self.attempt >= 1 else "index counts from 0, attempt from 1"


@dataclass(frozen=True, slots=True, kw_only=True)
class FrameworkTask(Record):
    """Which Mesos framework a task belongs to, and as what.

    With only ``task_id`` it is a command or a container. With only ``executor_id`` it is a custom executor.
    With both it runs inside that executor: it has a claim of its own, but no process.
    """

    id: str
    name: str = ""
    """Both are the framework's."""
    task_id: str = ""
    task_name: str = ""
    executor_id: str = ""
    executor: str = ""
    """The task that is its executor, on the same instance."""

    @property
    def is_executor(self) -> bool:
        return not self.task_id

    @property
    def shown(self) -> dict[str, str]:
        """Return its names in Mesos, as lists and DescribeTasks show them."""
        names = {"framework": self.name, "framework_id": self.id, "task_id": self.task_id}
        return {name: value for name, value in {**names, "executor_id": self.executor_id}.items() if value}

    def problem(self) -> str | None:
        if not NAME.fullmatch(self.id) or (self.executor and not NAME.fullmatch(self.executor)):
            return "id and executor must be names"
        return None if self.task_id or self.executor_id else "taskId or executorId missing"


@dataclass(frozen=True, slots=True, kw_only=True)
class Task(Record):
    """What is desired of a task, and what it claims. Who places it writes it; who stops it changes it.

    ``cpu``, ``memory``, ``ports``, ``portsUdp`` and ``resources`` are the claim itself, copied from
    the definition, so that what is released is what was claimed whatever becomes of the definition.
    With ``claim_of`` they are only what it uses of another task's claim.
    """

    task_definition: str
    """``family:revision``"""
    cpu: int
    memory: int
    ports: tuple[int, ...] = ()
    ports_udp: tuple[int, ...] = ()
    resources: Mapping[str, int] = empty_map()
    desired_status: DesiredStatus = DesiredStatus.RUNNING
    started_by: str = ""
    """The deployment's id, for a task of a service."""
    group: str = ""
    """``service:<name>`` for a task of a service; ``family:<family>`` unless somebody says otherwise."""
    created_at: float = 0.0
    overrides: TaskOverride | None = None
    tags: tuple[Tag, ...] = ()
    propagate_tags: str = ""
    enable_execute_command: bool = False
    refuses_exec: bool | None = None
    """Whether ``enableExecuteCommand`` was sent as false. A service's task goes by its service."""
    enable_ecs_managed_tags: bool = on_wire("enableECSManagedTags", default=False)
    launch_type: str = ""
    platform_version: str = ""
    capacity_provider_name: str = ""
    network_configuration: Mapping[str, Any] = empty_map()
    """As it was asked for, of a task with the network mode awsvpc. Empty: its service's."""
    membership: Membership | None = None
    reference_id: str = ""
    image_digests: Mapping[str, str] = empty_map()
    """By container, the digest to run in place of its image's tag: that of its service's deployment."""
    project_files: ProjectFiles | None = None
    """Those of its deployment."""
    replaced_volumes: Mapping[str, str] = empty_map()
    """By task-scoped volume of its definition, the pinned volume that it mounts instead."""
    image_volumes_of: str = ""
    """The project whose pinned volumes it mounts at its images' ``VOLUME``; empty: it has its own."""
    borrows_from: str = ""
    """Of the command before a release: its label ``BORROWS_FROM``, which a scheduler has checked."""
    team: str = ""
    """Who it is charged to; empty: the operator."""
    confined: bool = False
    """Whether a tenant submitted it: see ``cluster.containers.confinement``."""
    abandoned: bool = False
    """Its instance was given up: it counts against its team no more, though it may still be running."""
    job: JobTask | None = None
    framework: FrameworkTask | None = None
    confirm_after_s: float | None = None
    """When it has run for so long, its agent is to inspect it, and report ``is_confirmed``."""
    protected_until: float | None = None
    """Services do not stop it before then."""
    stopping_at: float | None = None
    stop_code: StopCode | None = None
    stopped_reason: str | None = None
    """Why it should stop; what became of it is in its status."""

    @property
    def claim_of(self) -> str:
        """Return the task whose claim it uses; "" if it has its own."""
        return self.job.claim_of if self.job else ""

    def with_claim_of(self, holder: str) -> Task:
        return replace(self, job=replace(self.job, claim_of=holder)) if self.job else self

    @property
    def claim(self) -> Claim:
        return Claim() if self.claim_of else self._uses()

    def _uses(self) -> Claim:
        return Claim(
            cpu=self.cpu,
            memory=self.memory,
            ports=self.ports,
            ports_udp=self.ports_udp,
            resources=self.resources,
        )

    @property
    def security_groups(self) -> tuple[str, ...]:
        """Return those that restrict it."""
        return self.membership.groups if self.membership else ()

    @property
    def family(self) -> str:
        return self.task_definition.partition(":")[0]

    @property
    def service(self) -> str:
        """Return the service whose task it is, "" if it is none's."""
        return self.group.removeprefix(SERVICE_GROUP) if self.group.startswith(SERVICE_GROUP) else ""

    @property
    def is_charged(self) -> bool:
        """Say whether the report that it has stopped gives something back to its team."""
        return bool(self.team) and not (self.abandoned or self.claim_of) and self.started_by != TAKEN_IN

    def problem(self) -> str | None:
        if self.team and not NAME.fullmatch(self.team):
            return f"team {self.team[:100]!r} is not a name"
        return self._uses().problem() or group_problem(self.group)


def group_problem(group: str) -> str | None:
    """The name of a task's service becomes part of a key."""
    service = group.removeprefix(SERVICE_GROUP)
    if service in (group, "") or NAME.fullmatch(service):
        return None
    return f"group {group[:100]!r} does not name a service"


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkBinding(Record):
    """A port of a container as it is reached from outside."""

    bind_ip: str = on_wire("bindIP", default="")
    container_port: int | None = None
    host_port: int | None = None
    protocol: Protocol = Protocol.TCP
    container_port_range: str = ""
    host_port_range: str = ""

    def pairs(self) -> list[tuple[int, int]]:
        """Return each (container port, host port) that it stands for."""
        return list(zip(*self._ports(), strict=True))

    def host_port_of(self, container_port: int) -> int:
        """Return where it publishes a port of the container; 0: it does not."""
        inside, outside = self._ports()
        return outside[inside.index(container_port)] if container_port in inside else 0

    def _ports(self) -> tuple[Sequence[int], Sequence[int]]:
        """Return the container's ports and the host's; none if the ranges are malformed or do not match."""
        if not self.container_port_range:
            return ([self.container_port or 0], [self.host_port]) if self.host_port else ((), ())
        inside, outside = _port_range(self.container_port_range), _port_range(self.host_port_range)
        return (inside, outside) if len(inside) == len(outside) else ((), ())


def _port_range(text: str) -> range:
    found = re.fullmatch(r"([0-9]{1,5})-([0-9]{1,5})", text)
    return range(int(found[1]), int(found[2]) + 1) if found else range(0)


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkInterface(Record):
    """Where a task is reached that has a network of its own."""

    private_ipv4_address: str = on_wire("privateIpv4Address", default="")
    mac_address: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ManagedAgent(Record):
    """What serves ``exec`` in a container."""

    name: str
    last_status: str = ""
    reason: str = ""
    last_started_at: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ContainerStatus(Record):
    name: str
    last_status: LastStatus
    exit_code: int | None = None
    reason: str | None = None
    """``Name: message``, such as ``CannotStartContainerError: ...``."""
    runtime_id: str | None = None
    image_digest: str = ""
    health_status: HealthStatus | None = None
    network_bindings: tuple[NetworkBinding, ...] = ()
    network_interfaces: tuple[NetworkInterface, ...] = ()
    managed_agents: tuple[ManagedAgent, ...] = ()
    restart_count: int = 0
    address: str = ""
    """In its networks (``cluster.syntax.networks``), while it runs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskStatus(Record):
    """What the agent observed of a task. A task that has none is PENDING."""

    last_status: LastStatus
    containers: tuple[ContainerStatus, ...] = ()
    health_status: HealthStatus | None = None
    idle: bool | None = None
    """What its idle probes say (``container_hooks``). None: it has none, or does not run."""
    is_confirmed: bool | None = None
    """Whether it was seen running after ``confirm_after_s``. None: not asked, or not Synod's agent."""
    repeats: int | None = None
    """The revision of the report that this one only confirms. The task keeps that version."""
    unseen_since: float | None = None
    """Its agent cannot inspect it, so all else here may be out of date."""
    restarted_at: tuple[float, ...] | None = None
    """The last few times at which a restart policy started an essential container again."""
    stop_code: StopCode | None = None
    stopped_reason: str | None = None
    pull_started_at: float | None = None
    pull_stopped_at: float | None = None
    started_at: float | None = None
    stopping_at: float | None = None
    """When its agent began to stop it unasked. While it still runs, it is to get no new requests."""
    execution_stopped_at: float | None = None
    stopped_at: float | None = None
    told_at: float | None = None
    """When its end was reported, which is long after it where its agent was away. It is kept from then on."""
    output_bytes: int | None = None
    checkpoint_bytes: int | None = None
    """What a task of a job has left in these directories. None or 0: nothing."""
    output_copy: str = ""
    """Another instance that has synced its output."""
    cpu_s: float | None = None
    peak_memory_bytes: int | None = None
    """What a task of a job has used, if that was measured."""
    not_kept: str = ""
    """Which files that it wrote are lost, and why."""
    left_out: str = ""
    """The first names of what it wrote that does not count as output, such as caches."""
    lost_inputs: Mapping[str, str] = empty_map()
    """If it could not start: by step, the tasks whose output is gone (``cluster.syntax.index_sets``)."""

    @property
    def exit_code(self) -> int | None:
        """Return the first exit code other than 0, else 0 if there was one, else None.

        It is None if the task was interrupted: other containers' codes say nothing of its work then.
        """
        codes = [c.exit_code for c in self.containers if c.exit_code is not None]
        return next((code for code in codes if code != 0), 0) if codes and not self.was_interrupted else None

    @property
    def was_interrupted(self) -> bool:
        """Say whether it ended because a container vanished that was essential, or awaited."""
        if self.stop_code is StopCode.TASK_FAILED_TO_START:
            return (self.stopped_reason or "").endswith(UNKNOWN_EXIT)
        by_itself = self.stop_code in (StopCode.ESSENTIAL_CONTAINER_EXITED, None)
        return by_itself and (self.stopped_reason or "").startswith(VANISHED)

    @property
    def has_succeeded(self) -> bool:
        """Say whether it ended by itself with 0. A task that was stopped has not, whatever its exit code."""
        return self.stop_code in (StopCode.ESSENTIAL_CONTAINER_EXITED, None) and self.exit_code == 0

    def problem(self) -> str | None:
        return next(
            filter(None, (index_sets.problem(lostInputs=it) for it in self.lost_inputs.values())), None
        )


def managed_tags(cluster: str, group: str) -> tuple[Tag, ...]:
    """Return the tags that ``enableECSManagedTags`` adds: the cluster and, of a service, its name."""
    found = [Tag(key=MANAGED_TAG + "clusterName", value=cluster)]
    if group.startswith(SERVICE_GROUP):
        found.append(Tag(key=MANAGED_TAG + "serviceName", value=group.removeprefix(SERVICE_GROUP)))
    return tuple(found)


def task_of(
    definition: TaskDefinition,
    *,
    created_at: float,
    overrides: TaskOverride | None = None,
    group: str = "",
    started_by: str = "",
    tags: tuple[Tag, ...] = (),
    propagate_tags: str = "",
    enable_execute_command: bool = False,
    enable_ecs_managed_tags: bool = False,
    launch_type: str = "",
    reference_id: str = "",
    cluster: str = "",
    team: str = "",
    confined: bool = False,
) -> Task:
    """Return the record of a new task of a definition, with its claim. ``group`` "": its family's.

    ``cluster``: where it is to run, for the tags that ECS manages.
    """
    claim = definition.claim(overrides)
    if enable_ecs_managed_tags and cluster:
        tags = (*tags, *managed_tags(cluster, group))
    return Task(
        task_definition=definition.name,
        cpu=claim.cpu,
        memory=claim.memory,
        ports=claim.ports,
        ports_udp=claim.ports_udp,
        resources=claim.resources,
        started_by=started_by,
        group=group or FAMILY_GROUP + definition.family,
        created_at=created_at,
        overrides=overrides,
        tags=tags,
        propagate_tags=propagate_tags,
        enable_execute_command=enable_execute_command,
        enable_ecs_managed_tags=enable_ecs_managed_tags,
        launch_type=launch_type,
        reference_id=reference_id,
        team=team,
        confined=confined,
    )
