"""Task definitions with pinned volumes."""

from cluster.records import ContainerDefinition, DockerVolume, MountPoint, PortMapping, TaskDefinition, Volume

DATA = "shop_data"


def definition(
    label: str | None = "true", *, family: str = "shop-db", name: str = DATA, port: int = 0, **docker
) -> TaskDefinition:
    labels = {} if label is None else {"io.synod.pinned": label}
    configuration = DockerVolume(**{"scope": "shared", "autoprovision": True, "labels": labels, **docker})
    container = ContainerDefinition(
        name="db",
        image="db",
        command=("x",),
        memory=100,
        mount_points=(MountPoint(source_volume=name, container_path="/data"),),
        port_mappings=(PortMapping(container_port=port, host_port=port),) if port else (),
    )
    volume = Volume(name=name, docker_volume_configuration=configuration)
    return TaskDefinition(family=family, revision=1, container_definitions=(container,), volumes=(volume,))


KEPT = {"io.synod.pinned": "exclusive", "io.synod.replaces": DATA}
