"""Mesos's ``ContainerInfo``. PURE. Everything here raises ``Invalid``."""

import posixpath
from dataclasses import replace

from cluster.batch.submission import MAIN
from cluster.containers.docker_options import with_option
from cluster.records import Claim, ContainerDefinition, NetworkMode, PortMapping, Protocol, Volume
from cluster.records.containers import MountPoint
from cluster.records.definitions import DockerVolume, HostVolume
from journal.util.lazy import dataclass
from synod.api.mesos.wire import Message

SANDBOX = "/mnt/mesos/sandbox"

_NETWORKS = {1: "HOST", 2: "BRIDGE", 3: "NONE"}


@dataclass(frozen=True, slots=True)
class Container:
    main: ContainerDefinition
    volumes: tuple[Volume, ...] = ()
    network: NetworkMode = NetworkMode.HOST
    is_docker: bool = False
    """Whether it is written for the Docker containerizer."""


def container_of(info: Message, claim: Claim) -> Container:
    """Without an image it is a process."""
    docker = info.part("docker")
    is_docker = info.choice("type", {1: "DOCKER", 2: "MESOS"}, "DOCKER" if docker else "MESOS") == "DOCKER"
    info.refuse("linux_info", "rlimit_info", "tty_info")
    info.part("mesos").part("image").refuse("appc")
    for network in info.parts("network_infos"):
        network.refuse("name", "ip_addresses")  # without a name, Mesos too ignores its port mappings
    if is_docker and not docker.text("image"):
        raise docker.invalid("image", "is required")
    image = (
        docker.text("image") if is_docker else info.part("mesos").part("image").part("docker").text("name")
    )
    if not image:
        info.refuse("volumes", "hostname", why="needs an image")
    volumes = [_volume(each, number, docker) for number, each in enumerate(info.parts("volumes"))]
    main = ContainerDefinition(
        name=MAIN, image=image, hostname=info.text("hostname"), mount_points=tuple(it for _, it in volumes)
    )
    distinct = tuple({volume.name: volume for volume, _ in volumes}.values())
    if not is_docker:
        is_cached = info.part("mesos").part("image").flag("cached", True)
        return Container(replace(main, always_pulls=not is_cached or None), distinct)
    mode = NetworkMode(docker.choice("network", _NETWORKS, "HOST").lower())
    if mode is not NetworkMode.BRIDGE:
        docker.refuse("port_mappings", why="needs the network BRIDGE")
    mappings = tuple(_mapping(each, claim) for each in docker.parts("port_mappings"))
    main = replace(main, privileged=docker.flag("privileged") or None, port_mappings=mappings)
    main = replace(main, always_pulls=docker.flag("force_pull_image") or None)
    for parameter in docker.parts("parameters"):
        main = _with_parameter(main, parameter)
    return Container(main, distinct, mode, is_docker=True)


def _mapping(mapping: Message, claim: Claim) -> PortMapping:
    if (host := mapping.port("host_port")) not in claim.ports:
        raise mapping.invalid("host_port", f"{host} is not among the task's resources")
    protocol = Protocol(mapping.choice("protocol", {0: "TCP", 1: "UDP"}, "TCP").lower())
    return PortMapping(container_port=mapping.port("container_port"), host_port=host, protocol=protocol)


def _volume(given: Message, number: int, docker: Message) -> tuple[Volume, MountPoint]:
    source = given.part("source")
    given.refuse("image")
    source.refuse("sandbox_path", "secret", "csi_volume")
    named, path = (
        source.part("docker_volume"),
        given.text("host_path") or source.part("host_path").text("path"),
    )
    driver = docker.text("volume_driver")
    for parameter in docker.parts("parameters"):
        driver = parameter.text("value") if parameter.text("key") == "volume-driver" else driver
    if named or (driver and path and not path.startswith("/")):
        options = named.part("driver_options").parts("parameter")
        shared = DockerVolume(
            scope="shared",
            autoprovision=True,
            driver=named.text("driver") or driver,
            driver_opts={each.text("key"): each.text("value") for each in options},
        )
        volume = Volume(name=named.text("name") or path, docker_volume_configuration=shared)
    elif path and not path.startswith("/"):
        raise given.invalid("host_path", "expected an absolute path")
    else:
        volume = Volume(name=f"volume-{number}", host=HostVolume(source_path=path))
    if not volume.name or not given.text("container_path"):
        raise given.invalid("container_path", "is required, as is the name of a Docker volume")
    inside = posixpath.join(SANDBOX, given.text("container_path"))
    read_only = given.choice("mode", {1: "RW", 2: "RO"}, "RW") == "RO"
    return volume, MountPoint(source_volume=volume.name, container_path=inside, read_only=read_only)


def _with_parameter(main: ContainerDefinition, parameter: Message) -> ContainerDefinition:
    """Apply an option of ``docker run``."""
    key, value = parameter.text("key"), parameter.text("value")
    try:
        return main if key == "volume-driver" else with_option(main, key, value)
    except ValueError as error:
        raise parameter.invalid("key", str(error)) from None
