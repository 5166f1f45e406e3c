"""Every key of a Compose file, with its form. PURE."""

import posixpath
import re
from collections.abc import Callable
from typing import Any

from synod.compose.load import short, values
from synod.compose.load.forms import Fields, Form, Many, Named, Pairs, Place, Value, untagged
from synod.files.shape import said

_PULL_POLICY = re.compile(r"always|never|build|missing|refresh|daily|weekly|every_(?:[0-9]+[wdhms])+")


def _each(keys: str, form: Form) -> dict[str, Form]:
    return dict.fromkeys(keys.split(), form)


def _choice(*choices: str) -> Value:
    return Value(values.one_of(*choices))


def _only(key: str) -> Callable[[Any, Place], dict[str, Any]]:
    """Return a short syntax that is the value of one key."""
    return lambda value, place: {key: values.string(value, place)}


def _pull_policy(value: Any, place: Place) -> str:
    policy = "missing" if value == "if_not_present" else values.string(value, place)
    if not _PULL_POLICY.fullmatch(policy):
        raise place.invalid(
            f"expected always, never, missing, build, daily, weekly or every_TIME, got {said(value)}"
        )
    return policy


def _duration_unless_zero(value: Any, place: Place) -> str:
    return "" if (duration := values.duration(value, place)) == "0s" else duration


def _ulimit(value: Any, place: Place) -> Any:
    if not isinstance(value, dict):
        return values.integer(value, place)
    return _SOFT_AND_HARD.finish(_SOFT_AND_HARD.read(value, place), place.where)


def _external(value: Any, place: Place) -> Any:
    """Return true or false; or, of the old syntax ``external: {name: ...}``, the name."""
    if isinstance(value, dict):
        return Fields({"name": STRING}).read(value, place).get("name") or True
    return values.flag(value, place)


def _has_another_driver(earlier: dict[str, Any], later: dict[str, Any]) -> bool:
    return "driver" in earlier and "driver" in later and earlier["driver"] != later["driver"]


class _Mount(Fields):
    __slots__ = ()

    def read(self, value: Any, place: Place) -> Any:
        mount = super().read(value, place)
        if mount.get("type") == "bind":
            if not mount.get("source"):
                raise place.invalid("source is required for a bind mount")
            mount["source"] = values.path(mount["source"], place)
        if mount.get("target"):
            mount["target"] = posixpath.normpath(mount["target"])
        if mount.get("bind", {}).get("create_host_path"):
            del mount["bind"]["create_host_path"]  # the default, wherever there is `bind`
        return mount


class _Volume(Fields):
    __slots__ = ()

    def read(self, value: Any, place: Place) -> Any:
        volume = super().read(value, place)
        options = volume.get("driver_opts")
        is_bind = volume.get("driver") == "local" and isinstance(options, dict) and options.get("o") == "bind"
        if is_bind and isinstance(options.get("device"), str):
            options["device"] = values.path(options["device"], place / "driver_opts" / "device")
        return volume


class _Hosts(Form):
    def read(self, value: Any, place: Place) -> Any:
        return short.hosts(value, place)

    def merge(self, earlier: Any, later: Any) -> Any:
        return [*earlier, *later]

    def finish(self, value: Any, where: str) -> Any:
        return sorted(set(value))


class _Requests(Many):
    """Of devices. One that names neither a count nor devices is for all."""

    __slots__ = ()

    def read(self, value: Any, place: Place) -> Any:
        requests = super().read([{}] if value == "all" else untagged(value), place)
        if any("count" in each and "device_ids" in each for each in requests):
            raise place.invalid("count and device_ids exclude each other")
        return [each if "device_ids" in each else {"count": -1, **each} for each in requests]


STRING, FLAG = Value(values.string), Value(values.flag)
INTEGER, COUNT, NUMBER = Value(values.integer), Value(values.count), Value(values.number)
SIZE, DURATION, PATH = Value(values.size), Value(values.duration), Value(values.path)
COMMAND = Value(short.command, takes_null=True)
STRINGS, SET, ONE_OR_SET = Many(STRING), Many(STRING, key=str), Many(STRING, key=str, single=True)
SETTINGS, VARIABLES = Pairs(values.setting), Pairs(values.setting, alone=None)

_SOFT_AND_HARD = Fields(_each("soft hard", INTEGER), required=("soft", "hard"))
_ULIMITS = Named(Value(_ulimit), takes_null=False)
_GRANT = Fields(
    _each("source target uid gid", STRING) | {"mode": Value(values.file_mode)},
    short=_only("source"),
    required=("source",),
)
_HOOK = _each("user working_dir", STRING) | {"command": COMMAND, "privileged": FLAG, "environment": VARIABLES}
_REQUESTS = _Requests(
    Fields(
        _each("capabilities device_ids", STRINGS)
        | {"count": Value(values.device_count), "driver": STRING, "options": SETTINGS}
    )
)

_BUILD = Fields(
    _each("dockerfile dockerfile_inline network target isolation provenance sbom", STRING)
    | _each("entitlements cache_from cache_to platforms", STRINGS)
    | _each("no_cache pull privileged", FLAG)
    | {
        "context": Value(values.context),
        "additional_contexts": Pairs(values.context),
        "args": VARIABLES,
        "extra_hosts": _Hosts(),
        "labels": SETTINGS,
        "no_cache_filter": ONE_OR_SET,
        "secrets": Many(_GRANT),
        "shm_size": SIZE,
        "ssh": Pairs(values.path),
        "tags": SET,
        "ulimits": _ULIMITS,
    },
    short=_only("context"),
)

_UPDATE = Fields(
    _each("delay monitor", Value(_duration_unless_zero))
    | {
        "parallelism": COUNT,
        "failure_action": STRING,
        "max_failure_ratio": NUMBER,
        "order": _choice("start-first", "stop-first"),
    },
    kept=("parallelism",),
)
_GENERIC = Fields({"discrete_resource_spec": Fields({"kind": STRING, "value": INTEGER})})
_DEPLOY = Fields(
    _each("mode endpoint_mode", STRING)
    | _each("update_config rollback_config", _UPDATE)
    | {
        "replicas": COUNT,
        "labels": SETTINGS,
        "resources": Fields(
            {
                "limits": Fields({"cpus": NUMBER, "memory": SIZE, "pids": INTEGER}),
                "reservations": Fields(
                    {
                        "cpus": NUMBER,
                        "memory": SIZE,
                        "devices": _REQUESTS,
                        "generic_resources": Many(_GENERIC),
                    }
                ),
            }
        ),
        "restart_policy": Fields(
            _each("delay window", DURATION) | {"condition": STRING, "max_attempts": COUNT},
            kept=("max_attempts",),
        ),
        "placement": Fields(
            {
                "constraints": STRINGS,
                "preferences": Many(Fields({"spread": STRING})),
                "max_replicas_per_node": COUNT,
            }
        ),
    },
    defaults={"resources": {}, "placement": {}},
    kept=("replicas",),
)

_PORT = Fields(
    _each("name mode published protocol app_protocol", STRING)
    | {"host_ip": Value(short.host_ip), "target": COUNT},
    required=("target",),
    defaults={"mode": "ingress", "protocol": "tcp"},
)
_MOUNT = _Mount(
    _each("source target consistency", STRING)
    | {
        "type": _choice("bind", "volume", "tmpfs", "cluster", "npipe", "image"),
        "read_only": FLAG,
        "bind": Fields(
            {
                "propagation": STRING,
                "create_host_path": FLAG,
                "recursive": _choice("enabled", "disabled", "writable", "readonly"),
                "selinux": _choice("z", "Z"),
            },
            kept=("create_host_path",),
        ),
        "volume": Fields({"labels": SETTINGS, "nocopy": FLAG, "subpath": STRING}),
        "tmpfs": Fields({"size": SIZE, "mode": COUNT}),
        "image": Fields({"subpath": STRING}),
    },
    short=short.mount,
    required=("type", "target"),
)
_DEPENDENCY = Fields(
    _each("restart required", FLAG)
    | {"condition": _choice("service_started", "service_healthy", "service_completed_successfully")},
    defaults={"condition": "service_started", "required": True},
    kept=("required",),
)
_ATTACHMENT = Fields(
    _each("interface_name ipv4_address ipv6_address mac_address", STRING)
    | _each("aliases link_local_ips", SET)
    | _each("priority gw_priority", INTEGER)
    | {"driver_opts": SETTINGS}
)
_WATCH = Fields(
    _each("ignore include", ONE_OR_SET)
    | _each("action target", STRING)
    | {
        "path": PATH,
        "exec": Fields(_HOOK, defaults={"command": None}, kept=("command",)),
        "initial_sync": FLAG,
    },
    required=("path", "action"),
    defaults={"exec": {}},
)

SERVICE = Fields(
    _each("cgroup_parent container_name cpuset domainname hostname image ipc isolation mac_address", STRING)
    | _each("network_mode pid platform pull_refresh_after restart runtime stop_signal user", STRING)
    | _each("userns_mode uts working_dir", STRING)
    | _each("attach init oom_kill_disable privileged read_only stdin_open tty use_api_socket", FLAG)
    | _each("cpu_count cpu_period cpu_quota cpu_rt_period cpu_rt_runtime cpu_shares", INTEGER)
    | _each("oom_score_adj pids_limit", INTEGER)
    | _each("cpus cpu_percent", NUMBER)
    | _each("mem_limit mem_reservation mem_swappiness memswap_limit shm_size", SIZE)
    | _each("cap_add cap_drop device_cgroup_rules dns_opt expose external_links group_add links", SET)
    | _each("profiles security_opt volumes_from", SET)
    | _each("dns dns_search tmpfs", ONE_OR_SET)
    | _each("annotations labels storage_opt sysctls", SETTINGS)
    | _each("command entrypoint", COMMAND)
    | _each("post_start pre_stop", Many(Fields(_HOOK, required=("command",))))
    | {
        "blkio_config": Fields(
            _each(
                "device_read_bps device_read_iops device_write_bps device_write_iops",
                Many(Fields({"path": STRING, "rate": SIZE})),
            )
            | {"weight": COUNT, "weight_device": Many(Fields({"path": STRING, "weight": COUNT}))}
        ),
        "build": _BUILD,
        "cgroup": _choice("host", "private"),
        "configs": Many(_GRANT, key=lambda grant: grant.get("target", f"/{grant['source']}")),
        "credential_spec": Fields(_each("config file registry", STRING)),
        "depends_on": Named(
            _DEPENDENCY, listed=lambda: {"condition": "service_started", "required": True}, takes_null=False
        ),
        "deploy": _DEPLOY,
        "develop": Fields({"watch": Many(_WATCH)}),
        "devices": Many(
            Fields(
                _each("source target permissions", STRING), short=short.device, required=("source", "target")
            ),
            key=lambda device: device["target"],
        ),
        "env_file": Many(
            Fields(
                {"path": PATH, "format": _choice("raw", ""), "required": FLAG},
                short=_only("path"),
                required=("path",),
                defaults={"required": True},
            ),
            key=lambda file: file["path"],
            single=True,
        ),
        "environment": VARIABLES,
        "extends": Fields({"service": STRING, "file": Value(values.local_file)}, short=_only("service")),
        "extra_hosts": _Hosts(),
        "gpus": _REQUESTS,
        "healthcheck": Fields(
            _each("interval timeout start_period start_interval", DURATION)
            | {"test": Value(short.health_test), "retries": COUNT, "disable": FLAG},
            kept=("retries",),
        ),
        "label_file": Many(PATH, single=True),
        "logging": Fields({"driver": STRING, "options": SETTINGS}, replaces=_has_another_driver),
        "models": Named(Fields(_each("endpoint_var model_var", STRING)), listed=lambda: None),
        "networks": Named(_ATTACHMENT, listed=lambda: None),
        "ports": Many(
            _PORT,
            key=lambda port: (
                port.get("host_ip", "0.0.0.0"),
                *map(port.get, ("published", "target", "protocol")),
            ),
            expand=short.ports,
        ),
        "pre_start": Many(Fields(_HOOK | {"image": STRING, "per_replica": FLAG})),
        "provider": Fields({"type": STRING, "options": Named(Many(STRING, single=True))}, required=("type",)),
        "pull_policy": Value(_pull_policy),
        "scale": COUNT,
        "secrets": Many(_GRANT, key=lambda grant: grant.get("target", f"/run/secrets/{grant['source']}")),
        "stop_grace_period": DURATION,
        "ulimits": _ULIMITS,
        "volumes": Many(_MOUNT, key=lambda mount: mount["target"]),
    },
    defaults={"command": None, "entrypoint": None},
    kept=("command", "entrypoint", "attach", "init", "scale"),
)

_RESOURCE: dict[str, Form] = {"name": STRING, "external": Value(_external), "labels": SETTINGS}
_DRIVER: dict[str, Form] = {"driver": STRING, "driver_opts": SETTINGS}
_CONTENT = _each("environment template_driver", STRING) | {"file": PATH}
_POOL = Fields(_each("subnet ip_range gateway", STRING) | {"aux_addresses": SETTINGS})
_NETWORK = Fields(
    _RESOURCE
    | _DRIVER
    | _each("internal attachable enable_ipv4 enable_ipv6", FLAG)
    | {
        "ipam": Fields(
            {
                "driver": STRING,
                "config": Many(_POOL, key=lambda pool: pool.get("subnet")),
                "options": SETTINGS,
            }
        )
    },
    kept=("enable_ipv4", "enable_ipv6"),
)
_LOCAL_FILES = Many(Value(values.local_file), single=True)

RESOURCES = ("networks", "volumes", "secrets", "configs", "models")
FILE = Fields(
    _each("name version", STRING)
    | {
        "include": Many(
            Fields(_each("path env_file", _LOCAL_FILES) | {"project_directory": PATH}, short=_only("path"))
        ),
        "services": Named(SERVICE),
        "networks": Named(_NETWORK),
        "volumes": Named(_Volume(_RESOURCE | _DRIVER)),
        "secrets": Named(Fields(_RESOURCE | _DRIVER | _CONTENT)),
        "configs": Named(Fields(_RESOURCE | _CONTENT | {"content": STRING}, kept=("content",))),
        "models": Named(
            Fields(
                _each("name model", STRING) | {"context_size": COUNT, "runtime_flags": STRINGS},
                required=("model",),
            )
        ),
    }
)
