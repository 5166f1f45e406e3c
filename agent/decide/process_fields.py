"""Finds the fields of a definition that a plain process would ignore, to its harm. PURE."""

import re
from collections.abc import Iterator

from cluster.records import ContainerDefinition, NetworkMode, TaskDefinition

_NO_NEW_PRIVILEGES = re.compile(r"no-new-privileges([:=]true)?")
_LIFTS_PROTECTION = re.compile(
    r"no-new-privileges[:=]false|(seccomp|apparmor|systempaths)[:=]unconfined|label[:=]disable"
)


def forbids_new_privileges(container: ContainerDefinition) -> bool:
    return any(map(_NO_NEW_PRIVILEGES.fullmatch, container.docker_security_options))


def unmet_fields(
    definition: TaskDefinition,
    container: ContainerDefinition,
    *,
    is_root: bool,
    is_confined: bool,
    has_resolver: bool,
) -> Iterator[str]:
    """Yield the fields that only a container obeys. ``is_root``: whether the process would run as root.

    ``has_resolver``: whether it would get a ``resolv.conf`` of its own.
    """
    if definition.sandbox is not None:  # it obeys what it does not refuse itself
        return
    linux = container.linux_parameters
    gets_no_capabilities = is_confined or (not is_root and forbids_new_privileges(container))
    asked = {
        "networkMode none": definition.network_mode is NetworkMode.NONE,
        "ipcMode none": definition.ipc_mode == "none",
        "disableNetworking": container.disable_networking,
        "dockerSecurityOptions other than no-new-privileges": not all(
            _NO_NEW_PRIVILEGES.fullmatch(option) or _LIFTS_PROTECTION.fullmatch(option)
            for option in container.docker_security_options
        ),
        "linuxParameters.capabilities.drop": (
            linux and linux.capabilities and linux.capabilities.drop and not gets_no_capabilities
        ),
        "linuxParameters.tmpfs": linux and linux.tmpfs,
        "linuxParameters.devices with another containerPath": (
            linux and any(each.container_path not in ("", each.host_path) for each in linux.devices)
        ),
        "systemControls": container.system_controls,
        "hostname": container.hostname,
        "extraHosts": container.extra_hosts,
        "links": container.links,
        "dnsServers": container.dns_servers and not has_resolver,
        "dnsSearchDomains": container.dns_search_domains and not has_resolver,
    }
    yield from (field for field, is_asked in asked.items() if is_asked)
