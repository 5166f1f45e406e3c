"""The operations of ``synod volume``: move, pin and remove pinned volumes.

Each operation first changes the volume's record, which keeps tasks away and fences any earlier command. It
then has agents do the work, and checks the result before it changes the record again. Whenever it is killed,
the record names an instance with a whole copy, and the same command finishes the job.
"""

import time
from collections.abc import Callable, Sequence
from dataclasses import replace

from agent.client.reach import AgentAway
from agent.client.volumes import AgentFailed, Inspected, VolumeClient
from agent.volumes.archive import Checksum
from cluster import keys, offers
from cluster.deployments.host_paths import why_not_moved
from cluster.feed import ClusterFeed
from cluster.offers.shares import release_hold
from cluster.offers.tasks import stopping
from cluster.ops import ClusterError, TaskNotFound, near, stop_task
from cluster.records import InstanceStatus, StopCode, VolumeCopy, VolumeHome
from cluster.records.definitions import PINNED
from cluster.records.pins import Pinned
from cluster.records.shares import SERVICE
from cluster.state import At, ClusterState, InstanceView, TaskView
from cluster.status.volume_rows import known_names, mounting_services, partial_copies
from cluster.storage.volumes import (
    SHOWN,
    copies,
    home_of,
    in_use,
    named,
    taken_in_writers,
    tasks_using,
    volumes_of_service,
    volumes_of_task,
)
from journal.client import Journal, OfferRejected
from journal.offers import Offer, prefix_range
from journal.types import Revision
from journal.util.lazy import dataclass
from schedulers.service.successors import holding_room, why_not_following

OF_TASKS = "synod-"
"""Begins the names of tasks' containers, which a move stops by itself."""
MOVE_HELD_S = 24 * 3_600.0
"""How long room is held for a move that is slow, or was interrupted."""


class VolumeRefused(ClusterError):
    """Nothing was changed; the text says why, and what to do."""


@dataclass(frozen=True, slots=True)
class Moved:
    name: str
    instance: str
    verified: Checksum | None
    """None: no data had to be copied."""


@dataclass(frozen=True, slots=True)
class Volumes:
    """The volumes of one cluster. ``say`` is told of each step that may take long."""

    journal: Journal
    feed: ClusterFeed
    cluster: str
    agents: VolumeClient
    say: Callable[[str], None]

    @property
    def _state(self) -> ClusterState:
        return self.feed.state

    # -- move -------------------------------------------------------------------------

    async def move(self, names: Sequence[str], target: InstanceView) -> list[Moved]:
        """Move volumes to an instance. Moving one to its present home cancels an unfinished move."""
        homes = [self._home(name) for name in names]
        leaving = [at for at in homes if at.record.instance != target.id]
        if leaving:
            self._check_move(names, target)
        sources = {at.record.name: await self._check_ends(at.record, target) for at in leaving}
        for at in homes:
            if at.record.removing:
                raise VolumeRefused(f"volume {at.record.name} is being removed: run `synod volume rm` again")
        for at in leaving:
            self._require_only_services(
                tasks_using(self._state, self.cluster, at.record.name, at.record.instance)
            )
        # An earlier move may have left a copy on a third instance. Its agent knows whether that is whole.
        marks = [(replace(at.record, moving_to=target.id, moved_from=""), at.revision) for at in leaving]
        revision = await self._begin_move(marks, target) if marks else Revision(0)
        for home, _ in marks:
            await self._stop_users(home.name, home.instance, f"Volume {home.name} is being moved")
        verified = {
            home.name: await self._copy(home, revision, target, sources[home.name]) for home, _ in marks
        }
        if marks:
            done = [
                replace(home, instance=target.id, moving_to="", moved_from=home.instance) for home, _ in marks
            ]
            await self._put([(home, revision) for home in done])
        for name in names:
            await self._clean_up(name, target)
            await self._remove_partial_copies(name, target)
        return [Moved(name, target.id, verified.get(name)) for name in names]

    async def _begin_move(
        self, marks: Sequence[tuple[VolumeHome, Revision]], target: InstanceView
    ) -> Revision:
        """Mark the volumes. The same offer stops their services' tasks, and holds room at the target."""
        state, now, parts = (
            self._state,
            time.time(),
            [offers.put_volume(self.cluster, *mark) for mark in marks],
        )
        users = {
            task.id: (task, f"Volume {home.name} is being moved")
            for home, _ in marks
            for task in tasks_using(state, self.cluster, home.name, home.instance)
            if not task.is_to_stop
        }
        # An interrupted move to another instance has stopped the tasks already. Their holds follow this one.
        earlier = {where for home, _ in marks for where in self._holds_of(home.name) if where[0] != target.id}
        stopped = [task for _, name in sorted(earlier) if (task := state.task(self.cluster, name))]
        followers = {task.id: task for task in (*stopped, *(task for task, _ in users.values()))}
        if why := why_not_following(state, self.cluster, followers.values(), target.id):
            raise VolumeRefused(f"{why}; to move its data all the same, scale it to 0")
        for task, reason in users.values():
            if stop := stopping(task, StopCode.USER_INITIATED, reason, now):
                self.say(f"stopping task {task.id[:SHOWN]}")
                parts.append(stop)
        parts += (release_hold(state, self.cluster, *where) for where in sorted(earlier))
        parts += (
            holding_room(state, task, task.task.claim, now, MOVE_HELD_S, target.id)
            for task in followers.values()
        )
        return await self._offer(*parts)

    def _holds_of(self, name: str) -> list[tuple[str, str]]:
        """Return the instance and the name of each hold for the services that mount a volume."""
        claimants = {SERVICE + service for service in mounting_services(self._state, self.cluster, name)}
        holds = self._state.successor_holds(self.cluster)
        return [where for where, hold in holds.items() if hold.claimant in claimants]

    def _check_move(self, names: Sequence[str], target: InstanceView) -> None:
        if target.status is not InstanceStatus.ACTIVE:
            raise VolumeRefused(f"instance {target.id[:SHOWN]} is {target.status}: no task would run there")
        mounting = {
            name: mounting_services(self._state, self.cluster, name, running_only=True) for name in names
        }
        for view in self._state.services(self.cluster):
            together = {volume.name for volume in volumes_of_service(self._state, view)}
            for name in names:
                if view.name in mounting[name] and name not in together:
                    raise VolumeRefused(
                        f"service {view.name} mounts {name} without pinning it, and would not follow it;"
                        f" give the volume the label {PINNED}=true, or scale the service to 0"
                    )
            homes = [self._state.volume(self.cluster, name) for name in sorted(together - set(names))]
            behind = [at.record.name for at in homes if at and at.record.instance != target.id]
            if behind and together & set(names):
                raise VolumeRefused(
                    f"service {view.name} also mounts {', '.join(behind)}; move them together:"
                    f" synod volume move {' '.join([*names, *behind])} --to {target.id[:SHOWN]}"
                )

    async def _check_ends(self, home: VolumeHome, target: InstanceView) -> Inspected | None:
        """Return the volume at its home; None where the target shares that Docker engine, and so has it."""
        name, source = home.name, home.instance[:SHOWN]
        here, there = await self._with_data(home), await self._inspect(target.id, name)
        if here.store == there.store:
            if not there.exists or there.id != here.id:
                raise VolumeRefused(
                    f"instances {source} and {target.id[:SHOWN]} have the same Docker engine id"
                )
            return None
        if why := why_not_moved(self._state, self.cluster, name, target.id):
            raise VolumeRefused(why)
        if not here.portable:
            raise VolumeRefused(f"volume {name} has a driver or driver options: Synod cannot copy its data")
        for instance, inspected in ((source, here), (target.id[:SHOWN], there)):
            if not inspected.keeps_attributes:  # Upgrade from 1.1.0
                raise VolumeRefused(
                    f"the agent of instance {instance} is of an earlier release, and would drop the ACLs and"
                    f" extended attributes of volume {name}: upgrade it"
                )
        if outsiders := [user for user in here.users if not user.startswith(OF_TASKS)]:
            raise VolumeRefused(
                f"volume {name} is in use by container {outsiders[0]} on {source}, which is not Synod's"
            )
        if there.exists and home.moving_to != target.id:
            raise VolumeRefused(
                f"instance {target.id[:SHOWN]} has another copy of volume {name}, which would be overwritten;"
                f" delete it first with `synod volume rm {name} --on {target.id[:SHOWN]}`"
            )
        return here

    async def _with_data(self, home: VolumeHome) -> Inspected:
        """Return a volume as it is at its home, where it must exist."""
        found = await self._inspect(home.instance, home.name)
        if found.missing or not found.exists:
            where = f"on its instance {home.instance[:SHOWN]}"
            raise VolumeRefused(f"volume {home.name} has no data {where}: see `synod volume pin --help`")
        return found

    async def _copy(
        self, home: VolumeHome, revision: Revision, target: InstanceView, found: Inspected | None
    ) -> Checksum | None:
        if found is None:
            return None
        name, source = home.name, self._reachable(home.instance)
        again = (
            f"volume {name} is unchanged on instance {source.id[:SHOWN]}, and its tasks wait. Run the command"
            f" again, or cancel with --to {source.id[:SHOWN]}"
        )
        try:
            self.say(f"copying {name} from {source.id[:SHOWN]} to {target.id[:SHOWN]}")
            await self.agents.copy(source, target, name, revision, found.labels)
            self.say(f"verifying {name}")
            copied = await self.agents.checksum(target, name, revision)
            original = await self.agents.checksum(source, name, revision)
            if copied == original:
                await self.agents.accept(target, name, revision)
        except (AgentAway, AgentFailed) as error:
            raise type(error)(f"{error}; {again}") from None
        if copied != original:
            raise AgentFailed(
                f"the copy differs from the original ({copied.entries} entries and {copied.size} bytes,"
                f" expected {original.entries} and {original.size}; owners, modes, times and attributes"
                f" count too, and a process agent keeps owners only if it runs as root); {again}"
            )
        return copied

    async def _clean_up(self, name: str, home: InstanceView) -> None:
        """Delete the copy that a move left behind: the old one, or the part of a new one."""
        at = self._home(name)
        if at.record.instance != home.id:
            raise VolumeRefused(f"another command moved volume {name} concurrently")
        stale = at.record.moved_from or at.record.moving_to
        if not stale:
            await self._with_data(at.record)
            return
        if at.record.moving_to:
            await self._cancel_move(at)
            at = self._home(name)
        view = self._state.instance(self.cluster, stale)
        if view is not None and view.status is not InstanceStatus.INACTIVE:
            try:
                await self._remove_copy(at, stale)
            except ClusterError as error:
                raise AgentFailed(
                    f"volume {name} is on instance {home.id[:SHOWN]} and its tasks may start, but the copy on"
                    f" {stale[:SHOWN]} is not deleted yet ({error}); run the command again"
                ) from None
        await self._put([(replace(at.record, moved_from=""), at.revision)])

    async def _cancel_move(self, at: At[VolumeHome]) -> None:
        state, target = self._state, at.record.moving_to
        holds = (where for where in self._holds_of(at.record.name) if where[0] == target)
        releases = (release_hold(state, self.cluster, *where) for where in holds)
        cancelled = replace(at.record, moving_to="", moved_from=target)
        await self._offer(offers.put_volume(self.cluster, cancelled, at.revision), *releases)

    async def _remove_partial_copies(self, name: str, home: InstanceView) -> None:
        """Delete what moves to other instances left, where that can be done now."""
        for instance in partial_copies(self._state, self.cluster, name):
            if instance == home.id:
                continue
            try:
                await self._remove_copy(self._home(name), instance)
            except ClusterError as error:
                shown = instance[:SHOWN]
                self.say(
                    f"an unfinished copy stays on {shown} ({error}); delete it later with"
                    f" `synod volume rm {name} --on {shown}`"
                )

    async def _remove_copy(self, at: At[VolumeHome], instance: str) -> bool:
        """Delete a copy that is not at the volume's home; False if it is the same one, on a shared engine."""
        name = at.record.name
        home = await self._with_data(at.record)  # or this copy may be the only one
        if (await self._inspect(instance, name)).store == home.store:
            return False
        await self.agents.remove(self._reachable(instance), at.record.name, at.revision)
        return True

    # -- pin --------------------------------------------------------------------------

    async def pin(self, name: str, target: InstanceView, *, empty: bool) -> None:
        """Make an instance the home of a volume, with the copy that it has, or ``empty``."""
        volume, at = self._require_known(name), self._state.volume(self.cluster, name)
        found = await self._inspect(target.id, name)
        inventories = [each.record for each in self._state.inventories(self.cluster).values()]
        is_partial = found.partial or any(
            it.store == found.store and name in it.partial for it in inventories
        )
        if (at is not None and target.id == at.record.moving_to) or (is_partial and not empty):
            raise VolumeRefused(
                f"the copy of {name} on {target.id[:SHOWN]} is unfinished: `synod volume move` repeats it"
            )
        if found.exists == empty:
            raise VolumeRefused(
                f"instance {target.id[:SHOWN]} has a volume {name}: omit --empty to use it"
                if empty
                else f"instance {target.id[:SHOWN]} has no volume {name}: `synod volume move` copies it"
                " there, and --empty starts without its data"
            )
        if empty:
            self._require_together(name, target)
        using = tasks_using(self._state, self.cluster, name)
        elsewhere = [
            view
            for view in using
            if view.instance != target.id
            and name in {each.name for each in volumes_of_task(self._state, view)}
        ]
        self._require_only_services([view for view in elsewhere if self._is_connected(view.instance)])
        home = home_of(volume, target.id)
        await self._offer(
            offers.put_volume(self.cluster, home, at.revision if at else Revision(0)),
            *await self._listing(target.id, name, VolumeCopy(id=found.id) if found.exists else None),
        )
        await self._stop(elsewhere, f"Volume {name} was pinned to another instance")
        if tasks := set(taken_in_writers(self._state, self.cluster, name)) - {view.id for view in elsewhere}:
            self.say(f"volume {name} {in_use(tasks)}")

    def _require_together(self, name: str, target: InstanceView) -> None:
        """Refuse a home where a service's other volumes are not, unless they are lost or may yet follow."""
        state, own = self._state, self._state.volume(self.cluster, name)
        allowed = {target.id, own.record.instance if own else ""}
        for view in state.services(self.cluster):
            together = {volume.name for volume in volumes_of_service(state, view)}
            for other in sorted(together) if name in together else ():
                home = at.record.instance if (at := state.volume(self.cluster, other)) else target.id
                if home not in allowed and self._is_connected(home):
                    raise VolumeRefused(
                        f"service {view.name} also mounts {other}, which is on instance {home[:SHOWN]}:"
                        f" pin {name} there"
                    )

    async def _listing(self, instance: str, name: str, copy: VolumeCopy | None) -> list[Offer]:
        """Return the offer that corrects a volume's entry in an instance's inventory, if it has one."""
        record = await self.journal.get(keys.inventory(self.cluster, instance))
        await self.feed.reached(record.mod if record else 0)
        at = self._state.inventories(self.cluster).get(instance)
        if at is None:
            return []
        volumes = {key: value for key, value in at.record.volumes.items() if key != name}
        inventory = replace(at.record, volumes={**volumes, name: copy} if copy else volumes)
        return [offers.put_inventory(self.cluster, instance, inventory, at.revision)]

    # -- rm ---------------------------------------------------------------------------

    async def remove(self, name: str, *, forget: bool) -> tuple[list[str], list[str]]:
        """Delete every copy of a volume, and its record. Return the instances where the data was deleted, and
        those that could not be asked, which only ``forget`` allows."""
        volume = self._require_known(name)
        state, at = self._state, self._state.volume(self.cluster, name)
        recorded = {at.record.instance, at.record.moving_to, at.record.moved_from} - {""} if at else set()
        unfinished = partial_copies(state, self.cluster, name)
        holders = sorted({*copies(state, self.cluster, name, volume.processes_under), *unfinished, *recorded})
        if not holders:
            raise VolumeRefused(f"no instance has a volume {name}")
        lost = [each for each in holders if not self._is_connected(each)]
        if lost and not forget:
            raise VolumeRefused(
                f"the agent of instance {named(lost)} is not connected, so volume {name} cannot be deleted"
                " there; --forget drops the record and leaves that data"
            )
        using = [view for view in tasks_using(state, self.cluster, name) if view.instance not in lost]
        users = [
            f"service {each}" for each in mounting_services(state, self.cluster, name, running_only=True)
        ]
        users += [f"task {view.id[:SHOWN]}" for view in using]
        if users:
            raise VolumeRefused(f"volume {name} is in use by {', '.join(users[:10])}")
        ranges = tuple(prefix_range(keys.tasks_of(self.cluster, each)) for each in holders)
        still_unused = Offer(mutations=(), ranges=ranges, at=state.revision)
        reachable = [each for each in holders if each not in lost]
        for each in reachable:
            if users := (await self._inspect(each, name)).users:
                raise VolumeRefused(f"volume {name} is in use by container {users[0]} on {each[:SHOWN]}")
        home = replace(at.record if at else VolumeHome(name=name, instance=holders[0]), removing=True)
        revision = await self._offer(
            offers.put_volume(self.cluster, home, at.revision if at else Revision(0)), still_unused
        )
        for each in reachable:
            await self.agents.remove(self._reachable(each), name, revision)
        # Agents that share an engine list it too, and would get it pinned again before their next survey.
        listing = [i for i, it in self._state.inventories(self.cluster).items() if name in it.record.volumes]
        unlisted = [offer for each in listing for offer in await self._listing(each, name, None)]
        await self._offer(offers.forget_volume(self.cluster, name, revision), *unlisted)
        return reachable, lost

    async def remove_copy(self, name: str, instance: InstanceView) -> None:
        """Delete a copy that is not the volume's own."""
        at, shown = self._home(name), instance.id[:SHOWN]
        if instance.id in (at.record.instance, at.record.moving_to):
            raise VolumeRefused(f"volume {name} is on {shown} or is moving there: --on is for other copies")
        found = await self._inspect(instance.id, name)
        if not (found.exists or found.partial):
            raise VolumeRefused(f"instance {shown} has no copy of volume {name}")
        if not await self._remove_copy(at, instance.id):
            raise VolumeRefused(
                f"instance {shown} shares a Docker engine with the volume's instance: it is the same copy"
            )

    # -- what they share --------------------------------------------------------------

    def _require_known(self, name: str) -> Pinned:
        known = known_names(self._state, self.cluster)
        if name not in known:
            shown = name[:255]
            raise VolumeRefused(f"cluster {self.cluster} has no volume {shown!r}{near(shown, sorted(known))}")
        return known[name]

    def _home(self, name: str) -> At[VolumeHome]:
        """Return a volume's record; for one with a single copy and none, what it would be, at revision 0."""
        volume = self._require_known(name)
        if at := self._state.volume(self.cluster, name):
            return at
        found = copies(self._state, self.cluster, name, volume.processes_under)
        if len(found) != 1:
            where = (
                f"copies on {named(found)}: choose one with `synod volume pin`" if found else "no data yet"
            )
            raise VolumeRefused(f"volume {name} has {where}")
        return At(home_of(volume, found[0]), Revision(0))

    def _is_connected(self, instance: str) -> bool:
        view = self._state.instance(self.cluster, instance)
        return view is not None and view.connected

    def _reachable(self, instance: str) -> InstanceView:
        view = self._state.instance(self.cluster, instance)
        if view is None or not view.connected:
            raise AgentAway(f"the agent of instance {instance[:SHOWN]} is not connected")
        if instance not in self._state.inventories(self.cluster):
            raise AgentAway(f"the agent of instance {instance[:SHOWN]} has not reported its volumes yet")
        return view

    async def _inspect(self, instance: str, name: str) -> Inspected:
        return await self.agents.inspect(self._reachable(instance), name)

    def _require_only_services(self, tasks: Sequence[TaskView]) -> None:
        lone = [
            view.id[:SHOWN] for view in tasks if not view.task.service and view.desired_status == "RUNNING"
        ]
        if lone:
            raise VolumeRefused(
                f"no service would restart these tasks; stop them first: synod stop {' '.join(lone)}"
            )

    async def _stop_users(self, name: str, instance: str, reason: str) -> None:
        """Stop the tasks that mount a volume, and wait for their end."""
        while using := tasks_using(self._state, self.cluster, name, instance):
            self._reachable(instance)
            await self._stop([view for view in using if view.desired_status == "RUNNING"], reason)
            if tasks_using(self._state, self.cluster, name, instance):
                await self.feed.step()

    async def _stop(self, tasks: Sequence[TaskView], reason: str) -> None:
        for view in tasks:
            self.say(f"stopping task {view.id[:SHOWN]}")
            try:
                await self.feed.reached(
                    await stop_task(self.journal, view, now=time.time(), reason=reason) or 0
                )
            except TaskNotFound:
                continue

    async def _put(self, homes: Sequence[tuple[VolumeHome, Revision]]) -> Revision:
        return await self._offer(
            *(offers.put_volume(self.cluster, home, revision) for home, revision in homes)
        )

    async def _offer(self, *parts: Offer) -> Revision:
        try:
            revision = await self.journal.offer(offers.together(*parts))
        except OfferRejected as rejected:
            raise VolumeRefused(
                f"the volume or its tasks changed concurrently ({rejected}): try again"
            ) from None
        await self.feed.reached(revision)
        return revision
