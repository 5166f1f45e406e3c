"""Takeover of a project that Docker Compose runs, or has run, on one of the cluster's machines.

Its services start on that machine, with its data and the very images that its containers have. The service
scheduler has those stopped: see ``schedulers.service.preparing``.

They cannot be adopted, since an engine cannot change a container's labels or network. They are kept as the
way back.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from cluster import offers
from cluster.records import InstanceStatus, TaskDefinition, VolumeHome
from cluster.records.pins import anonymous_name, host_paths_name, own_family, pinned_volumes
from cluster.records.services import Takeover
from cluster.records.volumes import ComposeContainer
from cluster.state import ClusterState
from cluster.storage.volumes import SHOWN, copies, home_of, named
from journal.offers import Offer
from journal.types import Revision
from synod.apply.steps import PlanInvalid
from synod.compose.translate.draft import container_name
from synod.compose.translate.section import listed


class Predecessor(NamedTuple):
    instance: str
    containers: Sequence[ComposeContainer]

    @property
    def running(self) -> list[str]:
        return [container.name for container in self.containers if container.is_running]

    def of(self, definition: TaskDefinition) -> Predecessor:
        """Return the part that a service replaces."""
        names = {container.name for container in definition.container_definitions}
        return self._replace(containers=[it for it in self.containers if container_name(it.service) in names])

    def takeover(self) -> Takeover:
        return Takeover(instance=self.instance, containers=tuple(it.id for it in self.containers))

    def digests(self, definition: TaskDefinition) -> dict[str, str]:
        images = {container.name: container.image for container in definition.container_definitions}
        return {
            container_name(it.service): it.image_digest
            for it in self.containers
            if it.image_digest and it.image == images.get(container_name(it.service)) and "@" not in it.image
        }


def predecessor(state: ClusterState, cluster: str, project: str) -> Predecessor | None:
    """Raises ``PlanInvalid`` if several machines have one, and it is not plain which counts."""
    by_engine: dict[str, Predecessor] = {}
    for instance, at in state.inventories(cluster).items():
        view = state.instance(cluster, instance)
        containers = [container for container in at.record.of_compose if container.project == project]
        if not containers or view is None or view.status is InstanceStatus.INACTIVE:
            continue
        engine = min(container.id for container in containers)  # agents may share one
        if engine not in by_engine or (view.connected and view.status is InstanceStatus.ACTIVE):
            by_engine[engine] = Predecessor(instance, containers)
    candidates = [it for it in by_engine.values() if it.running] or [*by_engine.values()]
    if len(candidates) > 1:
        raise PlanInvalid(
            f"Docker Compose has project {project} on instances {named([it.instance for it in candidates])}:"
            " remove all but one with `docker compose down`, or give this project another name (-p)"
        )
    return next(iter(candidates), None)


def refusal(project: str, former: Predecessor) -> PlanInvalid:
    return PlanInvalid(
        f"Docker Compose runs project {project} on instance {former.instance[:SHOWN]}:"
        f" {listed(former.running)}. `synod apply --take-over` stops those containers, and starts the"
        " services with their data"
    )


def pins(
    state: ClusterState,
    cluster: str,
    project: str,
    former: Predecessor,
    wanted: Mapping[str, TaskDefinition],
    *,
    is_asked: bool,
) -> tuple[list[Offer], list[str]]:
    """Return the offers that give these services' volumes their home where the data is, and notes.

    ``is_asked``: for a takeover, which must not start a service on other data than Compose has.
    """
    homes: dict[str, VolumeHome] = {}
    notes = []
    for definition in wanted.values():
        for volume in pinned_volumes(definition):
            # Not by ``copies``, which names just one of the agents that share an engine.
            copy = state.inventories(cluster)[former.instance].record.volumes.get(volume.name)
            if (copy and not copy.missing) or volume.name == host_paths_name(project):
                homes[volume.name] = home_of(volume, former.instance)
        for home, source in _anonymous(project, former.of(definition), definition):
            if isinstance(home, str):
                notes.append(f"{source} is not taken over: {home}")
            elif not _has_other_data(state, cluster, home):
                homes[home.name] = home
                notes.append(f"{source} is copied to volume {home.name}")
            elif is_asked:
                raise PlanInvalid(
                    f"{source} cannot be taken over: volume {home.name} has what Synod ran on before. To run"
                    f" on Compose's data, `synod volume rm {home.name}`; on Synod's, `docker compose down`"
                )
            else:
                notes.append(f"{source} is not taken over: volume {home.name} exists")
    running = (old for definition in wanted.values() for old in former.of(definition).containers)
    named_in_file = {new.image for definition in wanted.values() for new in definition.container_definitions}
    if local := {old.image for old in running if not old.image_digest} & named_in_file:
        notes.append(f"no other machine can pull {listed(local)}: push it to a registry, or use `build:`")
    for name in homes:
        if (at := state.volume(cluster, name)) and at.record.instance != former.instance:
            there = former.instance[:SHOWN]
            raise PlanInvalid(
                f"volume {name} is pinned to instance {at.record.instance[:SHOWN]}, but Docker Compose has"
                f" its data on {there}: `synod volume pin {name} {there}` chooses that"
            )
    new = (home for name, home in homes.items() if not state.volume(cluster, name))
    return [offers.put_volume(cluster, home, Revision(0)) for home in new], notes


def _has_other_data(state: ClusterState, cluster: str, home: VolumeHome) -> bool:
    """A takeover that did not get to start a task has left only the record."""
    at = state.volume(cluster, home.name)
    return bool(copies(state, cluster, home.name) or (at and at.record.starts_from != home.starts_from))


def _anonymous(
    project: str, former: Predecessor, definition: TaskDefinition
) -> Iterator[tuple[VolumeHome | str, str]]:
    """Yield for each anonymous volume its successor, or why it has none; and what it is, for people."""
    listed_in_file = {volume.name: volume for volume in pinned_volumes(definition)}
    for old in former.containers:
        name = container_name(old.service)
        [container] = (it for it in definition.container_definitions if it.name == name)
        for path, source in sorted(old.anonymous_volumes.items()):
            successor, shown = anonymous_name(project, name, path), f"{path} of container {old.name}"
            if sum(it.service == old.service for it in former.containers) > 1:
                yield "the service has several replicas", shown
            elif successor in listed_in_file:
                yield replace(home_of(listed_in_file[successor], former.instance), starts_from=source), shown
            elif path in container.mounted_paths():
                yield "in the file it has several replicas, or another mount there", shown
            else:  # an image's VOLUME
                family = own_family(project, name)
                yield (
                    VolumeHome(name=successor, instance=former.instance, family=family, starts_from=source),
                    shown,
                )
