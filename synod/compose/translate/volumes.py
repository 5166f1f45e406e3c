"""A service's volumes, bind mounts and tmpfs. PURE.

The names and labels of volumes are how their data is found again: they must never change.
"""

import posixpath
import re
from dataclasses import replace
from typing import Any

from cluster.records.definitions import EXCLUSIVE, NO, PINNED, YES
from cluster.records.pins import (
    COMPOSE_PROJECT,
    COMPOSE_VOLUME,
    OF_THE_SYSTEM,
    REPLACES,
    anonymous_name,
    host_paths_name,
    path_name,
)
from journal.util.lazy import dataclass
from synod.compose.translate.draft import Draft, Drafts
from synod.compose.translate.grants import Grants
from synod.compose.translate.network import host_of
from synod.compose.translate.reliance import behind_proxy
from synod.compose.translate.section import Section, listed, mib
from synod.files.shape import said

TMPFS_MIB = 64
"""Of a tmpfs without a size: a definition needs one."""
INHERITED_MAX = 2000
"""Mounts that a project's ``volumes_from`` stand for: along a chain, each service has all before it."""
NOT_COPIED = "host paths are not copied; a machine that lacks one mounts an empty directory"
_NETWORK_FILE_SYSTEMS = ("nfs", "nfs4", "cifs", "smb3", "ceph", "glusterfs", "lustre")
_DATABASES = {
    "postgres": "/var/lib/postgresql",
    "mysql": "/var/lib/mysql",
    "mariadb": "/var/lib/mysql",
    "mongo": "/data",
    "redis": "/data",
    "valkey": "/data",
    "rabbitmq": "/var/lib/rabbitmq",
}
"""Well-known images with a ``VOLUME``, and where it is. Images are not read here."""


@dataclass(frozen=True, slots=True)
class _Mount:
    volume: dict[str, Any]
    """Of the task definition."""
    target: str
    read_only: bool
    options: tuple[str, ...] = ()
    is_unpinned: bool = False
    """The file says that every machine reaches its data."""
    must_exist: bool = False

    @property
    def configuration(self) -> dict[str, Any]:
        return dict(self.volume.get("dockerVolumeConfiguration", {}))

    @property
    def host_path(self) -> str:
        """Return where on a machine its data is, unless a pin knows that or every machine reaches it."""
        options = self.configuration.get("driverOpts", {})
        if device := _device(options):
            return device
        if options.get("type") == "tmpfs":
            return f"tmpfs:{self.volume['name']}"
        return str(self.volume.get("host", {}).get("sourcePath", ""))

    @property
    def writes_data(self) -> bool:
        """Whether it writes to a machine's path what the service's next task must find."""
        path = _as_folder(self.host_path)
        is_data = self.host_path.startswith("/") and not path.startswith(OF_THE_SYSTEM)
        return is_data and not self.read_only and not self.is_unpinned


class Volumes:
    """Those of one project."""

    def __init__(self, drafts: Drafts, model: Section, project: str, grants: Grants) -> None:
        self._drafts, self._model, self._project, self._grants = drafts, model, project, grants
        self._lenders = {
            it.partition(":")[0] for d in drafts.values() for it in d.given.texts("volumes_from")
        }
        self._mounts: dict[str, dict[str, _Mount]] = {}
        self._inherited = 0

    def mount_all(self) -> None:
        for draft in self._drafts.values():
            in_memory = _tmpfs(draft)
            files = self._grants.give(draft)
            mounts = [
                *self._of(draft).values(),
                *(_Mount(_bind(it.path, it.grant), it.target, read_only=True) for it in files),
            ]
            draft.set(mountPoints=[_point(draft, mount) for mount in mounts])
            options = {mount.target: mount.options for mount in mounts if mount.options}
            existing = tuple(mount.target for mount in mounts if mount.must_exist)
            if not draft.is_process:  # for which nothing is relabelled or copied
                draft.set_option(draft.given, "volumes", mount_options=options)
            draft.set_option(draft.given, "volumes", existing_mounts=existing)
            path = _DATABASES.get(re.split("[:@]", draft.container["image"].rpartition("/")[2])[0])
            is_kept = draft.is_process or host_of(draft, self._drafts).is_single
            targets = (*in_memory, *(mount.target for mount in mounts))
            if path and not is_kept and not any(_overlap(path, target) for target in targets):
                raise draft.given.refuse("image", _lost(f"its VOLUME in {path}"))
        self._note_host_paths()
        self._pin_host_paths()
        self._keep_together()

    def _of(self, draft: Draft, asking: tuple[str, ...] = ()) -> dict[str, _Mount]:
        """Return a service's mounts by their targets: those of ``volumes_from``, and over them its own."""
        given = draft.given
        if draft.name in asking:
            raise given.refuse("volumes_from", f"a cycle: {' -> '.join((*asking, draft.name))}")
        if draft.name in self._mounts:
            return self._mounts[draft.name]
        found = {}
        for line in given.texts("volumes_from"):
            name, _, how = line.partition(":")
            if name == "container" and how not in ("", "ro", "rw"):
                raise given.refuse("volumes_from", f"{said(line)}: only a service's volumes can be mounted")
            other = self._drafts.named_by(given, "volumes_from", name)
            if not (lent := self._of(other, (*asking, draft.name))):
                raise given.refuse(
                    "volumes_from", f"an image's VOLUME is not shared: list it in {name}'s volumes"
                )
            given.note("volumes_from", f"it gets the volumes that {name} lists, but no VOLUME of its image")
            for target, mount in lent.items():
                self._inherited += 1
                if self._inherited > INHERITED_MAX:
                    raise given.refuse(
                        "volumes_from", f"the project inherits more than {INHERITED_MAX} mounts"
                    )
                found[target] = replace(mount, read_only=mount.read_only or how == "ro")
        for each in given.parts("volumes"):
            if each.choice("type", ("volume", "bind", "tmpfs")) != "tmpfs":
                found[each.text("target")] = self._mount(draft, each)
        self._mounts[draft.name] = found
        return found

    def _mount(self, draft: Draft, given: Section) -> _Mount:
        source, target, bind = given.text("source"), _target(given), given.part("bind")
        options = [bind.text("selinux"), bind.text("propagation")]
        options.append("nocopy" if given.part("volume").flag("nocopy") else "")
        bind.choice("recursive", ("enabled",))
        must_exist = bind.flag("create_host_path") is False and given.text("type") == "bind"
        if must_exist and bind.text("selinux"):
            raise bind.refuse("selinux", "Docker cannot combine it with `create_host_path: false`")
        if given.text("type") == "bind":
            volume = _bind(source, given)
        else:
            volume = self._named(source, given) if source else self._anonymous(draft, target, given)
        is_named = bool(source) and "host" not in volume
        is_unpinned = (
            is_named and self._model.entry("volumes", source, given).settings("labels").get(PINNED) == NO
        )
        read_only = bool(given.flag("read_only"))
        return _Mount(volume, target, read_only, tuple(filter(None, options)), is_unpinned, must_exist)

    def _named(self, name: str, user: Section) -> dict[str, Any]:
        """Return a volume that outlives its tasks, under the name that Compose gives it."""
        given = self._model.entry("volumes", name, user)
        external = bool(given.flag("external"))
        configuration: dict[str, Any] = {"scope": "shared", "autoprovision": not external}
        if driver := given.text("driver"):
            configuration["driver"] = driver
        if options := given.settings("driver_opts"):
            configuration["driverOpts"] = options
        labels = given.settings("labels")
        if PINNED not in labels:
            why = ""
            kind = options.get("type") if driver in ("", "local") else None
            if kind in _NETWORK_FILE_SYSTEMS:
                why = f"its type {kind} is reachable from every machine"
            elif kind == "tmpfs":
                why = "a tmpfs keeps no data"
            elif any(self._mounts_globally(draft, name) for draft in self._drafts.values()):
                why = "a global service mounts it, so each machine has its own"
            if why:
                given.note("", f"not pinned to one machine: {why}")
            elif driver not in ("", "local") or options:
                given.note("", f"pinned to one machine; if all reach its data, label it {PINNED}=false")
            labels[PINNED] = NO if why else YES
        configuration["labels"] = {**labels, COMPOSE_PROJECT: self._project, COMPOSE_VOLUME: name}
        full = given.text("name") or (name if external else f"{self._project}_{name}")
        return {"name": full, "dockerVolumeConfiguration": configuration}

    @staticmethod
    def _mounts_globally(draft: Draft, volume: str) -> bool:
        return draft.is_global and any(it.text("source") == volume for it in draft.given.parts("volumes"))

    def _anonymous(self, draft: Draft, target: str, given: Section) -> dict[str, Any]:
        """Return a volume without a name. As in Compose, a service's next container gets its data."""
        own = path_name(f"{draft.name}-{target}")
        if not draft.is_single:
            raise given.refuse("", _lost(target))
        pinned = YES if draft.name in self._lenders else EXCLUSIVE
        return self._pinned(
            anonymous_name(self._project, draft.container_name, target), {PINNED: pinned, REPLACES: own}
        )

    def _pinned(self, name: str, labels: dict[str, str]) -> dict[str, Any]:
        labels = {**labels, COMPOSE_PROJECT: self._project}
        return {
            "name": name,
            "dockerVolumeConfiguration": {"scope": "shared", "autoprovision": True, "labels": labels},
        }

    def _pin_host_paths(self) -> None:
        """Services whose data is in a machine's path get an empty pinned volume: those that share a path
        which one of them writes, and all that write there. Elsewhere it would start on an empty one.

        Nothing mounts the volume, but all that have it run at its home.
        """
        users: dict[str, set[str]] = {}
        written: set[str] = set()
        kept: set[str] = set()
        for draft in self._drafts.values():
            for mount in () if draft.is_global else self._mounts[draft.name].values():
                if path := mount.host_path:
                    users.setdefault(_as_folder(path), set()).add(draft.name)
                    if not mount.read_only:
                        written.add(_as_folder(path))
                    if mount.writes_data:
                        kept.add(draft.name)
        sharers = {path: set(names) for path, names in users.items()}
        around: list[str] = []
        for path in sorted(users):  # what is in a folder comes right after it
            around = [outer for outer in around if path.startswith(outer)]
            for outer in around:
                sharers[outer] |= users[path]
                sharers[path] |= users[outer]
            around.append(path)
        anchor = self._pinned(host_paths_name(self._project), {PINNED: YES})
        kept.update(*(sharers[it] for it in written if len(sharers[it]) > 1))
        proxied = behind_proxy(self._drafts)
        for name in kept | proxied:
            self._drafts[name].volumes[anchor["name"]] = anchor
        where = f"the machine that has the volume {anchor['name']}"
        if proxied:
            self._model.remark(
                f"a proxy sees only its own engine, so these stay on {where}: {listed(proxied)}"
            )
        if kept:
            self._model.remark(
                f"because of the data in their host paths, these stay on {where}: {listed(kept)}"
            )

    def _note_host_paths(self) -> None:
        volumes = [(it.name, each) for it in self._drafts.values() for each in it.volumes.values()]
        mounted = [(name, path) for name, each in volumes if (path := each.get("host", {}).get("sourcePath"))]
        if paths := [path for _, path in mounted if not _as_folder(path).startswith(OF_THE_SYSTEM)]:
            self._model.remark(f"{NOT_COPIED}: {listed(paths)}")
        for name in sorted({name for name, path in mounted if path.endswith("/docker.sock")}):
            self._drafts[name].given.note(
                "volumes",
                "the engine shows only its machine's containers, without Compose's labels, and named"
                " synod-TASK-SERVICE whatever their container_name",
            )

    def _keep_together(self) -> None:
        """Have services that are linked by pinned volumes each list all of those, mounted or not.

        Then whichever is placed first gives all one home. Otherwise two could get different homes, and a
        service that mounts both could run nowhere. For the same reason they share their constraints.
        """
        groups: list[tuple[set[str], dict[str, dict[str, Any]]]] = []
        for draft in self._drafts.values():
            pinned = {name: it for name, it in draft.volumes.items() if _labels(it).get(PINNED, NO) != NO}
            hosts = {host_of(draft, self._drafts).name}
            for group in [it for it in groups if it[0] & hosts or it[1].keys() & pinned.keys()]:
                groups.remove(group)
                hosts, pinned = hosts | group[0], group[1] | pinned
            groups.append((hosts, pinned))
        for hosts, pinned in groups:
            together = [it for it in self._drafts.values() if host_of(it, self._drafts).name in hosts]
            constraints = {expression for draft in together for expression in draft.constraints}
            for host in hosts:
                self._drafts[host].constraints |= constraints
            for name, volume in sorted(pinned.items()):
                # An anonymous volume must be created by its own service, which may have data to fill it with.
                if _labels(volume)[PINNED] == YES and REPLACES not in _labels(volume):
                    for host in hosts:
                        self._drafts[host].volumes.setdefault(name, volume)


def _lost(what: str) -> str:
    return (
        f"each of several replicas would lose {what} when it is replaced: mount a named volume there, which"
        " those on one machine share, or a tmpfs for data that may go; or run one replica"
    )


def _device(options: dict[str, str]) -> str:
    """Return the machine's path that a volume's ``driver_opts`` bind; "" if none."""
    return options.get("device", "") if {"bind", "rbind"} & {*options.get("o", "").split(",")} else ""


def _labels(volume: dict[str, Any]) -> dict[str, str]:
    return dict(volume.get("dockerVolumeConfiguration", {}).get("labels", {}))


def _target(given: Section) -> str:
    if not (target := given.text("target")).startswith("/") or ":" in target:
        raise given.refuse("target", f"expected an absolute path without a colon, got {said(target)}")
    return target


def _bind(path: str, given: Section) -> dict[str, Any]:
    if not path.startswith("/"):
        raise given.refuse("", f"expected an absolute path, got {said(path)}")
    path = posixpath.normpath(path)
    return {"name": path_name(path), "host": {"sourcePath": path}}


def _point(draft: Draft, mount: _Mount) -> dict[str, Any]:
    point: dict[str, Any] = {"sourceVolume": add(draft.volumes, mount.volume), "containerPath": mount.target}
    return {**point, "readOnly": True} if mount.read_only else point


def add(volumes: dict[str, dict[str, Any]], volume: dict[str, Any]) -> str:
    """Add a volume to a task's, and return its name there."""
    while "host" in volume and volumes.get(volume["name"], volume) != volume:
        volume = {**volume, "name": volume["name"] + "-"}  # another path that differs in signs only
    volumes.setdefault(volume["name"], volume)
    return str(volume["name"])


def _tmpfs(draft: Draft) -> list[str]:
    """Give a service its tmpfs mounts, and return their paths."""
    given, found = draft.given, []
    for line in given.texts("tmpfs"):
        path, _, rest = line.partition(":")
        if not path.startswith("/"):
            raise given.refuse("tmpfs", f"expected an absolute path, got {said(path)}")
        options = [each for each in rest.split(",") if each]
        sizes = [mib(each[5:], given.at("tmpfs")) for each in options if each.startswith("size=")]
        found.append((path, sizes[-1] if sizes else 0, [it for it in options if not it.startswith("size=")]))
    for each in given.parts("volumes"):
        if each.text("type") == "tmpfs":
            mode = each.part("tmpfs").mode("mode")
            options = [*([f"mode={mode:o}"] if mode else []), *(["ro"] if each.flag("read_only") else [])]
            found.append((_target(each), each.part("tmpfs").mib("size"), options))
    for path in (path for path, size, _ in found if not size):
        given.note("", f"the tmpfs {path} has no size, and gets {TMPFS_MIB} MiB")
    draft.set_linux(
        tmpfs=[
            {
                "containerPath": path,
                "size": size or TMPFS_MIB,
                **({"mountOptions": options} if options else {}),
            }
            for path, size, options in found
        ]
    )
    return [path for path, _, _ in found]


def _as_folder(path: str) -> str:
    return path.rstrip("/") + "/"


def _overlap(one: str, other: str) -> bool:
    one, other = _as_folder(one), _as_folder(other)
    return one.startswith(other) or other.startswith(one)
