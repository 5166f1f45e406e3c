"""The container and the family of a task definition that is made for one command. PURE."""

from collections.abc import Mapping, Sequence

from cluster.containers.runtimes import ATTACH_LABEL, CONTAINER, RUNTIME_LABEL
from cluster.records import ContainerDefinition, KeyValue, PortMapping
from cluster.syntax.networks import NETWORKS_LABEL, networks_label


def definition_of_command(
    command: Sequence[str],
    *,
    image: str = "",
    interactive: bool = False,
    terminal: bool = False,
    environment: Mapping[str, str] | None = None,
    working_directory: str = "",
    ports: Sequence[int] = (),
    stop_timeout_s: int = 30,
    networks: Sequence[str] = (),
) -> ContainerDefinition:
    """Return the one container of an ad-hoc definition."""
    labels = {RUNTIME_LABEL: CONTAINER} if image else {}
    if networks:
        labels[NETWORKS_LABEL] = networks_label(dict.fromkeys(networks, ()))
    return ContainerDefinition(
        name="main",
        image=image,
        docker_labels=labels | {ATTACH_LABEL: "true"} if interactive else labels,
        interactive=interactive or None,
        pseudo_terminal=terminal or None,
        command=tuple(command),
        environment=tuple(KeyValue(name=k, value=v) for k, v in sorted((environment or {}).items())),
        working_directory=working_directory,
        stop_timeout=stop_timeout_s,
        port_mappings=tuple(PortMapping(container_port=port, host_port=port) for port in ports),
    )


def family_of_command(command: Sequence[str]) -> str:
    """Return the ad-hoc family of a command, after its program: ``run-sleep``."""
    program = command[0].rstrip("/").rpartition("/")[2] if command else ""
    return "run-" + ("".join(c if c.isascii() and c.isalnum() else "-" for c in program)[:60] or "command")
