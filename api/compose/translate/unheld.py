"""The keys of Compose's reference that have no effect here, by their paths without names. PURE."""

from __future__ import annotations


def _under(path: str, effects: dict[str, str]) -> dict[str, str]:
    return {f"{path}.{key}": effect for keys, effect in effects.items() for key in keys.split()}


_WINDOWS = "it is for Windows containers"
_ADDRESSES = "addresses are assigned when a task starts; use names"

NEEDLESS = frozenset(
    {
        *("version", "volumes", "networks", "secrets", "configs", "models"),  # read where they are used
        *("services.profiles", "services.attach", "services.expose", "services.deploy.labels"),
        *("services.ports.mode", "services.ports.name", "services.ports.app_protocol"),
        *("services.volumes.consistency", "networks.external", "networks.attachable", "networks.enable_ipv4"),
        *("secrets.name", "secrets.labels", "configs.name", "configs.labels"),
    }
)
"""These change nothing in what `docker compose up --detach` runs, or ask for what holds anyway."""

IGNORED = {
    **_under(
        "services",
        {
            "annotations": "the container has no annotations; use labels",
            "blkio_config": "disk I/O is not limited",
            "cgroup_parent": "the agent chooses the control group",
            "cpu_count cpu_percent credential_spec isolation": _WINDOWS,
            "cpu_rt_period cpu_rt_runtime": "the container gets no real-time CPU",
            "cpu_shares": "a task's share of a busy CPU follows deploy.resources.reservations.cpus",
            "develop": "files are not watched",
            "external_links": "these names do not resolve; put both projects in one external network",
            "mac_address": "the engine chooses the MAC address",
            "oom_kill_disable": "the container is killed when it exceeds its memory",
            "post_start pre_stop": "the commands are not run",
            "pull_refresh_after": "the image is pulled again only by `synod apply --pull`",
            "storage_opt": "the container's file system has no size limit",
        },
    ),
    **_under(
        "services.deploy",
        {
            "endpoint_mode": "the service's name resolves to its tasks' addresses",
            "rollback_config": "a rollback goes like an update",
            "placement.constraints placement.preferences": "tasks may run on any machine",
            "placement.max_replicas_per_node": "a machine may run any number of the tasks",
            "resources.reservations.generic_resources": "these resources are not reserved",
            "restart_policy.delay": "the delay grows with each failure",
            "restart_policy.window": "every restart counts toward max_attempts",
            "update_config.delay update_config.monitor": "an update goes on when the new tasks are healthy",
            "update_config.max_failure_ratio": "the circuit breaker decides when an update has failed",
        },
    ),
    **_under(
        "services.networks",
        {
            "ipv4_address ipv6_address link_local_ips mac_address": _ADDRESSES,
            "driver_opts gw_priority interface_name priority": "Synod sets up the container's interfaces",
        },
    ),
    **_under(
        "services.volumes",
        {
            "bind.recursive": "submounts are mounted too",
            "volume.labels": "the volume does not get them",
            "source bind volume tmpfs image": "it is for another type of mount",
        },
    ),
    **_under(
        "services",
        {"gpus.options deploy.resources.reservations.devices.options": "the driver's defaults apply"},
    ),
    **_under(
        "networks",
        {
            "driver_opts labels": "Synod sets up the network",
            "enable_ipv6": "names resolve to IPv4 addresses only",
            "ipam": _ADDRESSES,
        },
    ),
}
"""With the effect of ignoring each."""

REFUSED = {
    **_under(
        "services",
        {
            "models provider": "Synod runs only containers",
            "pre_start": "make it a service, and depend on it with service_completed_successfully",
            "use_api_socket": "mount the engine's socket under volumes",
            "volumes.volume.subpath": "only a whole volume can be mounted",
        },
    ),
    **_under("secrets", {"driver driver_opts template_driver": "use external, file or environment"}),
    **_under("configs", {"template_driver": "use external, file, content or environment"}),
}
"""Without these a service would not do its work. With the way out."""
