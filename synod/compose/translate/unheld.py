"""The keys of Compose's reference that have no effect here, by their paths without names. PURE."""


def _under(path: str, effects: dict[str, str]) -> dict[str, str]:
    return {f"{path}.{key}": effect for keys, effect in effects.items() for key in keys.split()}


_ADDRESSES = "addresses are assigned when a task starts; use names"

NEEDLESS = frozenset(
    {
        *("version", "volumes", "networks", "secrets", "configs", "models"),  # read where they are used
        *("services.profiles", "services.attach", "services.expose", "services.deploy.labels"),
        "services.pull_refresh_after",
        *("services.ports.mode", "services.ports.name", "services.ports.app_protocol"),
        *("services.volumes.consistency", "networks.external", "networks.attachable"),
        *("secrets.name", "secrets.labels", "configs.name", "configs.labels"),
    }
)
"""These change nothing in what `docker compose up --detach` runs, or ask for what holds anyway."""

IGNORED = {
    **_under(
        "services",
        {
            "cpu_count cpu_percent credential_spec": "it is for Windows containers",
            "cpu_shares": "a task's share of a busy CPU follows deploy.resources.reservations.cpus",
            "develop": "files are not watched",
            "networks.priority": "the order in which networks are joined has no effect",
        },
    ),
    **_under(
        "services.deploy",
        {
            "endpoint_mode": "the service's name resolves to its tasks' addresses",
            "rollback_config": "a rollback goes like an update",
            "restart_policy.delay": "the delay grows with each failure",
            "restart_policy.window": "every restart counts toward max_attempts",
            "update_config.delay update_config.monitor": "an update goes on when the new tasks are healthy",
            "update_config.max_failure_ratio": "there is no failure_action",
        },
    ),
    **_under(
        "services.volumes",
        {
            "volume.labels": "the volume does not get them",
            "source bind volume tmpfs image": "it is for another type of mount",
        },
    ),
    "networks.labels": "the network does not get them",
}
"""With the effect of ignoring each. None may change a result, a placement or a protection."""

REFUSED = {
    **_under(
        "services",
        {
            "annotations": "containers get no annotations; use labels",
            "blkio_config": "disk I/O cannot be limited",
            "cgroup_parent": "the agent chooses the control group; use deploy.resources.limits",
            "cpu_rt_period cpu_rt_runtime": "containers get no real-time CPU",
            "deploy.resources.reservations.generic_resources": "use deploy.placement.constraints, or gpus",
            "external_links": "put both projects in one external network",
            "gpus.options deploy.resources.reservations.devices.options": "the driver's defaults apply",
            "mac_address networks.mac_address": "the engine chooses the MAC address",
            "models provider": "Synod runs only containers",
            "networks.ipv4_address networks.ipv6_address networks.link_local_ips": _ADDRESSES,
            "networks.driver_opts networks.gw_priority networks.interface_name": "Synod sets up interfaces",
            "oom_kill_disable": "a container is killed when it exceeds its memory; raise its limit",
            "pre_start": "make it a service, and depend on it with service_completed_successfully",
            "storage_opt": "the size of a container's file system cannot be set",
            "use_api_socket": "mount the engine's socket under volumes",
            "volumes.volume.subpath": "only a whole volume can be mounted",
        },
    ),
    **_under(
        "networks",
        {
            "driver_opts": "Synod sets up the network",
            "enable_ipv6": "networks have IPv4 addresses only",
            "ipam.config ipam.options": _ADDRESSES,
        },
    ),
    **_under("secrets", {"driver driver_opts template_driver": "use external, file or environment"}),
    **_under("configs", {"template_driver": "use external, file, content or environment"}),
}
"""Ignoring these could change a result, a placement or a protection. With the reason, or the way out."""
