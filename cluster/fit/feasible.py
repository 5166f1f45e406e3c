"""Placement filters: find the instances that can take a task, with a reason for each rejection. PURE.

One judgement for placement, for tasks that are started on named instances, for daemons, for the
dry run and for the API. A refusal has ECS's code where ECS has one, and a reason that a person
can read. Nothing is claimed by it: whether the world still looks like the state is for the
journal to check, offer by offer.

To add a filter: write a function (judge, view, taken) that yields refusals, and put it into ``_FILTERS``.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import field, replace

from cluster.containers.runtimes import processes_under, runtimes_of
from cluster.fit.demands import SECURITY_GROUPS, Demand, demands_of
from cluster.fit.strategies import allowed_pools
from cluster.kinds import Kind
from cluster.network.reach import Reach
from cluster.outdated import OLDEST_RELEASE, WAY_FORWARD, has_outdated_agent
from cluster.query import Budget, BudgetSpent, InstanceFacts, Query, QueryInvalid, compiled, facts_of
from cluster.records import (
    Capacity,
    CapacityProviderStrategyItem,
    Claim,
    ConstraintType,
    InstanceStatus,
    PlacementConstraint,
    SchedulingStrategy,
    Service,
    ServiceStatus,
    TaskDefinition,
    TaskOverride,
)
from cluster.records.bundles import ProjectFiles
from cluster.records.common import ALL_THERE_IS, RESOURCE_FIELD
from cluster.records.instances import workload_name
from cluster.records.memberships import Membership
from cluster.records.pins import Pinned
from cluster.records.pools import MACHINE_ATTRIBUTE, POOL_ATTRIBUTE
from cluster.records.shares import SERVICE, UNLIMITED, Quota, charge_of
from cluster.records.tasks import SERVICE_GROUP
from cluster.state import At, ClusterState, InstanceView
from cluster.state.indexes import PAGE_MAX
from cluster.state.planned import less
from cluster.storage.volumes import Whereabouts, is_in_directory, volumes_of
from journal.offers import Offer
from journal.util.lazy import dataclass

MEMBER_OF = "MemberOf placement constraint unsatisfied"
DISTINCT_INSTANCE = "DistinctInstance placement constraint unsatisfied"
VOLUME = "VOLUME"
NETWORK = "NETWORK"
QUOTA = "QUOTA"
POOL = "CAPACITY_PROVIDER"
MEMBER_OF_MARK = "memberOf("
"""In the reason of every ``MEMBER_OF`` refusal. Events are derived from stored reasons: never change it."""
FILLED = (
    "such a task seems to have filled the disk of instance {} with files that stay; an operator must delete"
    " them (`synod status` names the largest), or deregister that instance"
)
ROOM_MAX = 1_000_000
"""Tasks that claim nothing: so many of them fit."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Need:
    """What one task needs of an instance."""

    claim: Claim
    group: str = ""
    """``distinctInstance`` is one task of it on an instance."""
    constraints: tuple[PlacementConstraint, ...] = ()
    attributes: Mapping[str, str] = field(default_factory=dict, hash=False)
    """Attributes that an instance must have, with these values."""
    demands: tuple[Demand, ...] = ()
    """What its definition asks for without a constraint."""
    volumes: tuple[Pinned, ...] = ()
    team: str = ""
    """Whose maximum limits how many tasks a plan has (``over_quota``)."""
    avoid: frozenset[str] = frozenset()
    """Instances that it must not go to."""
    networks: frozenset[str] = frozenset()
    """It must reach their other members."""
    daemon: bool = False
    lost: frozenset[str] = frozenset()
    """Instances whose services' tasks are being replaced: its networks do not stay with those."""
    processes_under: frozenset[tuple[str, ...]] = frozenset()
    """See ``cluster.containers.runtimes``. There it can start while Docker is down."""
    pools: tuple[CapacityProviderStrategyItem, ...] = ()
    launch_type: str = ""
    """Both as in ``cluster.fit.strategies.strategy_in``."""
    workload: str = ""
    """See ``workload_name``."""


def need_of(
    definition: TaskDefinition,
    *,
    overrides: TaskOverride | None = None,
    group: str = "",
    constraints: Iterable[PlacementConstraint] = (),
    attributes: Mapping[str, str] | None = None,
    daemon: bool = False,
    team: str = "",
    confined: bool = False,
    pools: Iterable[CapacityProviderStrategyItem] = (),
    launch_type: str = "",
    membership: Membership | None = None,
    files: ProjectFiles | None = None,
) -> Need:
    """Return what a task of a definition needs: what is asked for, and what its definition asks for.

    ``daemon``: it is a task of a DAEMON service. ``confined``: a member of ``team`` submitted it.
    """
    demands = demands_of(definition, tenant=team if confined else "", overrides=overrides, files=files)
    group = group or f"family:{definition.family}"
    return Need(
        claim=definition.claim(overrides),
        group=group,
        workload=workload_name(team, group, definition.name),
        constraints=(*constraints, *definition.placement_constraints),
        attributes=attributes or {},
        demands=(*demands, SECURITY_GROUPS) if membership and membership.groups else demands,
        volumes=volumes_of(definition, overrides, daemon=daemon),
        processes_under=processes_under(definition, overrides),
        team=team,
        networks=definition.networks,
        daemon=daemon,
        pools=tuple(pools),
        launch_type=launch_type,
    )


def need_of_service(service: Service, definition: TaskDefinition) -> Need:
    return need_of(
        definition,
        group=service.group,
        constraints=service.placement_constraints,
        daemon=not service.is_replica,
        team=service.team,
        confined=service.confined,
        pools=service.capacity_provider_strategy,
        launch_type=service.launch_type,
        membership=service.primary.membership if service.primary else None,
        files=service.primary.project_files if service.primary else None,
    )


def allowance(state: ClusterState, cluster: str, need: Need) -> int:
    """Return how many more tasks of a need its team's maximum allows."""
    if not need.team:
        return ROOM_MAX
    quota = state.quota(cluster, need.team)
    if quota is None or need.team not in state.shares(cluster):
        return 0
    left, own_holds = Counter(quota.record.extra), 0
    for (_, task), hold in state.successor_holds(cluster).items():  # successors keep their part of it
        if SERVICE_GROUP + hold.claimant.removeprefix(SERVICE) == need.group:
            own_holds += 1
        elif hold.team == need.team:
            view = state.task(cluster, task)
            charged = charge_of(view.task.claim) if view and view.task.is_charged and not view.stopped else {}
            left.subtract(Counter(charge_of(hold.each)) - Counter(charged))
    charge = charge_of(need.claim)
    held = min(own_holds, quota.record.allows(charge))  # two holders must not wait for each other
    return min(ROOM_MAX, max(held, Quota(extra=left).allows(charge)))


def over_quota(state: ClusterState, cluster: str, need: Need, taken: int = 0) -> str:
    """Return why a team may have no more than ``taken`` more tasks of a need; "" if it may."""
    if taken < allowance(state, cluster, need):
        return ""
    quota, share = state.quota(cluster, need.team), state.shares(cluster).get(need.team)
    if quota is None or share is None:
        return f"team {need.team} has no share of cluster {cluster} (synod quota set {need.team})"
    charge, maximum = charge_of(need.claim), share.record.maximum
    name = min(charge, key=lambda name: quota.record.left(name) // charge[name])
    limit = f"{name.removeprefix(RESOURCE_FIELD)}={maximum.get(name)}"
    if charge[name] > maximum.get(name, UNLIMITED):
        return f"one task needs more than team {need.team}'s maximum of {limit}"
    return f"team {need.team} is at its maximum of {limit}"


@dataclass(frozen=True, slots=True)
class Refusal:
    """Why an instance does not take a task."""

    code: str
    reason: str
    """For a person; goes on from "instance x"."""
    needs: str = field(default="", compare=False)
    """What would have to be there instead: ``512 more MiB``."""
    short: float = field(default=0.0, compare=False)
    """Of an amount: how much is missing, as a part of what a task claims. 0: no matter of amounts."""
    is_certain: bool = field(default=True, compare=False)
    """False: the instance was not checked. That is a reason to start no task there, and none to stop one."""


class Judge:
    """One need, read once, asked of any number of instances of one state.

    ``taken`` is how many tasks of this need were given to the instance since the state was. ``first`` is
    the instance that the first of them got: volumes and networks without a home are there from then on.
    All patterns share one budget; an instance that it does not suffice for is refused, with that reason.
    Raises ``cluster.query.QueryInvalid`` for a constraint that cannot be read.
    """

    def __init__(self, state: ClusterState, need: Need, first: str = "") -> None:
        self.state = state
        self._first = first
        self._whereabouts: dict[str, Whereabouts] = {}
        self._reaches: dict[str, Reach] = {}
        self._daemons: dict[str, list[Judge]] = {}
        self._bars: dict[str, str] = {}
        self.need = need
        of_type = {kind: [c for c in need.constraints if c.type is kind] for kind in ConstraintType}
        self.queries: tuple[Query, ...] = tuple(
            compiled(constraint.expression) for constraint in of_type[ConstraintType.MEMBER_OF]
        )
        budget = Budget()
        self.checks = tuple(query.within(budget) for query in self.queries)
        self.distinct = bool(of_type[ConstraintType.DISTINCT_INSTANCE])
        self._exclusive = any(volume.exclusive for volume in need.volumes)
        self.looks_at_tasks = any(query.looks_at_tasks for query in self.queries)
        self.pools = allowed_pools(need.pools) if need.pools else ()
        self._wishes: tuple[Filter, ...] = (
            *((_in_pool,) if self.pools else ()),
            *((_not_avoided,) if need.avoid else ()),
            *((_attributes,) if need.attributes else ()),
            *((_demands,) if need.demands else ()),
            *((_member_of,) if self.queries else ()),
            *((_has_volumes, _mounts_volumes) if need.volumes else ()),
            *((_in_reach,) if need.networks else ()),
            *((_distinct,) if self.distinct else ()),
        )
        """The filters that this need gives something to do, but for those of amounts."""

    @property
    def alone(self) -> bool:
        """Say whether a constraint looks at the instance's other tasks: then a placement stands on them."""
        return self.distinct or self.looks_at_tasks or self._exclusive

    def whereabouts(self, cluster: str) -> Whereabouts:
        """Return where the need's pinned volumes are."""
        if cluster not in self._whereabouts:
            self._whereabouts[cluster] = Whereabouts(self.state, cluster, self.need.volumes, self._first)
        return self._whereabouts[cluster]

    def reach(self, cluster: str) -> Reach:
        """Return where the need's networks are, if it has any."""
        if cluster not in self._reaches:
            need = self.need
            self._reaches[cluster] = Reach(
                self.state, cluster, need.networks, self._first, daemon=need.daemon, lost=need.lost
            )
        return self._reaches[cluster]

    def volume_conditions(self, cluster: str, instance: str) -> tuple[Offer, ...]:
        """Return what to offer together with tasks for an instance, for their pinned volumes and networks."""
        of_networks = self.reach(cluster).conditions() if self.need.networks else ()
        return (*self.whereabouts(cluster).conditions(instance), *of_networks)

    def refusal(self, view: InstanceView, taken: int = 0) -> Refusal | None:
        """Return the first reason why an instance does not take one task more; None if it does."""
        return next(self.refusals(view, taken), None)

    def refusals(self, view: InstanceView, taken: int = 0) -> Iterator[Refusal]:
        """Yield every reason why an instance does not take one task more, the gravest first."""
        for check in _FILTERS:
            yield from check(self, view, taken)

    def belongs(self, view: InstanceView) -> Refusal | None:
        """Return why an instance is none that is meant, whatever room it has and whether it is connected."""
        for check in _BELONGING:
            for refusal in check(self, view, 0):
                return refusal
        return None

    def room(self, view: InstanceView) -> int:
        """Return how many tasks of this need an instance takes, one after the other: 0 where it is refused.

        What a plan asks of every instance, so amounts are looked at first, and no reason is made.
        """
        if view.capacity is None or view.alive is None or view.status is not InstanceStatus.ACTIVE:
            return 0
        alive = view.alive.record
        if (alive.trouble or alive.refused_services or self.barred(view.cluster)) and self.trouble(view):
            return 0
        if has_outdated_agent(view):
            return 0
        left, claim = view.capacity.record, self.need.claim
        if MACHINE_ATTRIBUTE in view.attributes:
            if _is_being_stopped(self.state, view):
                return 0
            left = self.after_daemons(view, left)
        one_only = self.distinct or self._exclusive or claim.ports or claim.ports_udp
        room = 1 if one_only else ROOM_MAX
        if left.cpu < 0 or left.memory < 0:  # it is held, and the journal would refuse even a claim of 0
            return 0
        if claim.cpu:
            room = min(room, left.cpu // claim.cpu)
        if claim.memory:
            room = min(room, left.memory // claim.memory)
        for name, number in claim.resources.items():
            if number >= ALL_THERE_IS:
                room = min(room, int(left.resources.get(name, 0) > number - ALL_THERE_IS))
            elif number:
                room = min(room, left.resources.get(name, 0) // number)
        if room <= 0:
            return 0
        if claim.ports or claim.ports_udp:
            tcp, udp = self.taken_ports(view, left)
            if not (tcp.isdisjoint(claim.ports) and udp.isdisjoint(claim.ports_udp)):
                return 0
        for check in self._wishes:
            for _ in check(self, view, 0):
                return 0
        # A group is on an instance or not: if one of this need's does not keep out another, none does.
        return 1 if room > 1 and self.looks_at_tasks and self.refusal(view, 1) is not None else room

    def taken_ports(self, view: InstanceView, left: Capacity) -> tuple[set[int], set[int]]:
        """Return the TCP and UDP host ports that tasks have, or that the successors of stopped ones need.

        A state in which a stopped task's ports are free also has its hold, so the offer needs no condition.
        Of two successors that need one port, that of the older hold gets it.
        """
        tcp, udp = set(left.ports), set(left.ports_udp)
        holds = (at.record for at in self.state.holds_on(view.cluster, view.id).values())
        for hold in sorted(holds, key=lambda hold: (hold.taken_at, hold.claimant)):
            name = hold.claimant.removeprefix(SERVICE)
            if not (hold.is_for_successor and (service := self.state.service(view.cluster, name))):
                continue
            if service.service.group == self.need.group:
                break
            if definition := self.state.definition(service.service.task_definition):
                claim = definition.record.claim(None)
                tcp.update(claim.ports)
                udp.update(claim.ports_udp)
        return tcp, udp

    def after_daemons(self, view: InstanceView, left: Capacity) -> Capacity:
        """Return what is left of a pool's machine once it has the daemons that it lacks and could take now.

        The work that it was started for would fill it before them. Tenants' daemons do not count: nobody is
        charged for this room.
        """
        if self.need.daemon or MACHINE_ATTRIBUTE not in view.attributes:
            return left
        if view.cluster not in self._daemons:
            self._daemons[view.cluster] = list(_daemons_of(self.state, view.cluster))
        for daemon in self._daemons[view.cluster]:
            if not self.state.wanted_on(view.cluster, view.id).get(daemon.need.group) and daemon.room(view):
                left = less(left, daemon.need.claim)
        return left

    def barred(self, cluster: str) -> str:
        """Return why no instance takes such a task. A daemon is on the other instances already."""
        if cluster not in self._bars:
            filled = not self.need.daemon and self.state.disk_fillers(cluster).get(self.need.workload)
            self._bars[cluster] = FILLED.format(filled) if filled else ""
        return self._bars[cluster]

    def trouble(self, view: InstanceView) -> str:
        """Return why a connected agent cannot start such a task now; continues "instance x"."""
        if why := self.barred(view.cluster):
            return f"takes none: {why}"
        if view.alive is not None and self.need.workload in view.alive.record.refused_services:
            return "is low on disk space, because a task of this service filled it"
        if view.alive is None or not (alive := view.alive.record).trouble:
            return ""
        if alive.takes_pinned and self.need.volumes and self.need.group.startswith(SERVICE_GROUP):
            # It can run nowhere else, and the disk may have filled while a backup had it stopped.
            locations = self.whereabouts(view.cluster).locations
            if all(location.recorded and location.instance == view.id for location in locations):
                return ""
        if not alive.takes_processes:
            return f"cannot start tasks: {alive.trouble}"
        if runtimes_of(view.attributes) not in self.need.processes_under:
            return f"cannot start containers: {alive.trouble}"
        for name in (volume.name for volume in self.need.volumes):
            if not is_in_directory(self.state, view.cluster, view.id, name):  # Docker may have the copy
                return f"cannot look for volume {name}: {alive.trouble}"
        return ""

    def facts(self, view: InstanceView, taken: int) -> InstanceFacts:
        facts = facts_of(self.state, view)
        if not taken or self.need.group in facts.groups:
            return facts
        return InstanceFacts(
            attributes=facts.attributes,
            connected=facts.connected,
            agent_version=facts.agent_version,
            ec2_instance_id=facts.ec2_instance_id,
            registered_at=facts.registered_at,
            running_tasks=facts.running_tasks,
            groups=(*facts.groups, self.need.group),
        )


def _daemons_of(state: ClusterState, cluster: str) -> Iterator[Judge]:
    page = state.list_services(
        cluster, status=ServiceStatus.ACTIVE, strategy=SchedulingStrategy.DAEMON, limit=PAGE_MAX
    )
    for service in (view.service for view in page.items if not view.service.confined):
        if at := state.definition(service.task_definition):
            need = need_of_service(service, at.record)
            if allowance(state, cluster, need):
                with suppress(QueryInvalid):
                    yield Judge(state, need)


# -- filters ------------------------------------------------------------------------------

Filter = Callable[[Judge, InstanceView, int], Iterator[Refusal]]


def _is_being_stopped(state: ClusterState, view: InstanceView) -> bool:
    """Say whether it is a pool's machine that registered after it was given up."""
    machines = state.records(Kind.MACHINE, view.cluster, view.attributes.get(POOL_ATTRIBUTE, ""))
    at = machines.get(view.attributes.get(MACHINE_ATTRIBUTE, ""))
    return at is not None and not at.record.is_wanted


def _active(judge: Judge, view: InstanceView, _: int) -> Iterator[Refusal]:
    status = view.status
    if status is not InstanceStatus.ACTIVE:
        yield Refusal(str(status), f"is {status}, not ACTIVE", f"status ACTIVE instead of {status}")
    elif _is_being_stopped(judge.state, view):
        yield Refusal("INACTIVE", "joined after its pool gave it up", "a machine that stays")


def _connected(judge: Judge, view: InstanceView, _: int) -> Iterator[Refusal]:
    if not view.connected:
        yield Refusal("AGENT", "has no agent connected", "a connected agent")
    elif trouble := judge.trouble(view):
        yield Refusal("AGENT", trouble, "an agent that can start tasks")
    elif has_outdated_agent(view):
        reason = f"has an agent that is older than {OLDEST_RELEASE}. {WAY_FORWARD}"
        yield Refusal("AGENT", reason, f"an agent of release {OLDEST_RELEASE} or later")


def _not_avoided(judge: Judge, view: InstanceView, _: int) -> Iterator[Refusal]:
    if view.id in judge.need.avoid:
        yield Refusal("AVOIDED", "is avoided, because attempts have failed there", "no recent failures")


def _in_pool(judge: Judge, view: InstanceView, _: int) -> Iterator[Refusal]:
    if judge.pools and view.attributes.get(POOL_ATTRIBUTE) not in judge.pools:
        pools = " or ".join(sorted(judge.pools))
        yield Refusal(POOL, f"is not in pool {pools}", f"membership of pool {pools}")


def _attributes(judge: Judge, view: InstanceView, _: int) -> Iterator[Refusal]:
    for name, wanted in sorted(judge.need.attributes.items()):
        found = view.attributes.get(name)
        needs = f"attribute {name}={wanted}"
        if found is None:
            yield Refusal("ATTRIBUTE", f"has no attribute {name}", needs)
        elif found != wanted:
            found = found or "no value"
            yield Refusal("ATTRIBUTE", f"needs {needs}, has {found}", f"{needs} instead of {found}")


def _demands(judge: Judge, view: InstanceView, _: int) -> Iterator[Refusal]:
    for demand in judge.need.demands:
        reason = demand.refusal(view.attributes)
        if reason is not None:
            yield Refusal("ATTRIBUTE", reason, demand.needs)


def _member_of(judge: Judge, view: InstanceView, taken: int) -> Iterator[Refusal]:
    if not judge.queries:
        return
    facts = judge.facts(view, taken)
    for query, matches in zip(judge.queries, judge.checks, strict=True):
        try:
            is_meant = matches(facts)
        except BudgetSpent as error:
            reason = f"was not checked against the constraints: {error}"
            yield Refusal(MEMBER_OF, reason, "simpler patterns", is_certain=False)
            return
        if not is_meant:
            reason = f"does not satisfy {MEMBER_OF_MARK}{query.text}) ({_found(query, facts)})"
            yield Refusal(MEMBER_OF, reason, f"a match for {query.text}")


def _has_volumes(judge: Judge, view: InstanceView, _: int) -> Iterator[Refusal]:
    if judge.need.volumes:
        for reason, needs in judge.whereabouts(view.cluster).elsewhere(view):
            yield Refusal(VOLUME, reason, needs)


def _mounts_volumes(judge: Judge, view: InstanceView, taken: int) -> Iterator[Refusal]:
    if judge.need.volumes:
        for reason, needs in judge.whereabouts(view.cluster).unavailable(view, taken):
            yield Refusal(VOLUME, reason, needs)


def _in_reach(judge: Judge, view: InstanceView, _: int) -> Iterator[Refusal]:
    if judge.need.networks and (reason := judge.reach(view.cluster).refusal(view)):
        yield Refusal(NETWORK, reason, "routes to the other machines' tasks")


def _distinct(judge: Judge, view: InstanceView, taken: int) -> Iterator[Refusal]:
    if judge.distinct:
        group = judge.need.group
        if taken or judge.state.wanted_on(view.cluster, view.id).get(group):
            reason = f"has a task of group {group} already"
            yield Refusal(DISTINCT_INSTANCE, reason, f"no other task of group {group}")


def _resources(judge: Judge, view: InstanceView, taken: int) -> Iterator[Refusal]:
    if view.capacity is None:
        yield Refusal("RESOURCE:CPU", "has no readable capacity record", "a capacity record")
        return
    left, claim = view.capacity.record, judge.need.claim
    holds = judge.state.holds_on(view.cluster, view.id).values()
    team = judge.need.team  # its members read the reason
    names = {at.record.claimant if team in ("", at.record.team) else "others" for at in holds}
    held = f" (room is held for {', '.join(sorted(names))})" if names else ""
    yield from _short("RESOURCE:CPU", "CPU units", claim.cpu, left.cpu - taken * claim.cpu, held)
    yield from _short("RESOURCE:MEMORY", "MiB", claim.memory, left.memory - taken * claim.memory, held)
    tcp, udp = judge.taken_ports(view, left) if claim.ports or claim.ports_udp else ((), ())
    for code, what, wanted, used in (
        ("RESOURCE:PORTS", "host port", claim.ports, tcp),
        ("RESOURCE:PORTS_UDP", "UDP host port", claim.ports_udp, udp),
    ):
        for port in wanted:
            if taken or port in used:
                yield Refusal(code, f"needs {what} {port}, which is taken", f"{what} {port} free")
    for name, number in sorted(claim.resources.items()):
        if number >= ALL_THERE_IS:
            needed = number - ALL_THERE_IS + 1
            if taken or left.resources.get(name, 0) < needed:
                yield Refusal(f"RESOURCE:{name}", f"has no {name} left", f"{needed} {name} or more")
        elif number:
            rest = left.resources.get(name, 0) - taken * number
            yield from _short(f"RESOURCE:{name}", name, number, rest, held)


def _leaves_room_for_daemons(judge: Judge, view: InstanceView, taken: int) -> Iterator[Refusal]:
    if (at := view.capacity) is None or (left := judge.after_daemons(view, at.record)) is at.record:
        return
    later = replace(view, capacity=At(left, at.revision))
    if any(_resources(judge, later, taken)) and not any(_resources(judge, view, taken)):
        yield Refusal("DAEMON", "keeps its room for a daemon that has not started", "room beside its daemons")


def _short(code: str, unit: str, wanted: int, left: int, held: str = "") -> Iterator[Refusal]:
    if wanted > left:
        missing, left = wanted - left, max(left, 0)
        reason = f"needs {wanted} {unit}, {left}{' MiB' if unit == 'MiB' else ''} left{held}"
        yield Refusal(code, reason, f"{missing} more {unit}", missing / max(wanted, 1))


def _found(query: Query, facts: InstanceFacts) -> str:
    """Return what an instance has of the attributes that a constraint asks about."""
    told = [
        f"{name} is {facts.attributes[name] or 'without a value'}"
        if name in facts.attributes
        else f"no {name}"
        for name in sorted(query.attributes)
    ]
    if query.looks_at_tasks:
        told.append(f"groups {', '.join(sorted(facts.groups)) or 'none'}, {facts.running_tasks} running")
    return "; ".join(told) or f"agent {facts.agent_version or 'unknown'}, {facts.ec2_instance_id or 'no id'}"


_BELONGING: tuple[Filter, ...] = (_active, _in_pool, _attributes, _demands, _member_of, _has_volumes)
_FILTERS: tuple[Filter, ...] = (
    _active,
    _in_pool,
    _connected,
    _not_avoided,
    _attributes,
    _demands,
    _member_of,
    _has_volumes,
    _mounts_volumes,
    _in_reach,
    _distinct,
    _resources,
    _leaves_room_for_daemons,
)
"""In the order in which they are asked; the first refusal is the one that is told."""
