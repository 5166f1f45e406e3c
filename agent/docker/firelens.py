"""``awsfirelens``: routes the output of a task's containers to the log router container in its definition.

The engine sends it to a socket in the agent's folder, where the router listens. The router's configuration is
made here, out of each container's log options. While the router is not up, no container is held up.
"""

import hashlib
import os
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from agent.decide.model import LocalTask
from agent.decide.volumes import Unfit
from cluster.records import ContainerDefinition, Secret
from journal.util.files import exists, is_symlink

DRIVER, ROUTER = "awsfirelens", "firelensConfiguration"
FOLDER = ".firelens"
"""In the task's folder."""
SOCKET = "fluent.sock"
SOCKET_CHARACTERS_MAX = 107
LINK_PREFIX = "synod-firelens-"
RUN = "/var/run"
"""Where the router finds its socket."""
CONFIGS = {"fluentbit": "/fluent-bit/etc/fluent-bit.conf", "fluentd": "/fluentd/etc/fluent.conf"}
"""Where each kind of router looks for its configuration."""


def routed(
    config: Mapping[str, Any], local: LocalTask, container: ContainerDefinition, folder: Path
) -> dict[str, Any]:
    """Return a create call's body with what routes logs. ``folder``: the task's own. Raises ``Unfit``."""
    host = dict(config["HostConfig"])
    logs, router = container.log_configuration, container.extra.get(ROUTER)
    if logs is not None and logs.log_driver == DRIVER:
        if not any(ROUTER in each.extra for each in local.containers):
            raise Unfit("logDriver awsfirelens needs a container with a firelensConfiguration")
        host["LogConfig"] = {"Type": "fluentd", "Config": _driver(local, container, folder)}
    if router:
        kind, options = router.get("type"), router.get("options") or {}
        if kind not in CONFIGS:
            raise Unfit(f"firelensConfiguration: type {kind!r} is neither fluentd nor fluentbit")
        (folder / "socket").mkdir(parents=True, exist_ok=True)
        if options.get("config-file-type") == "s3" and options.get("config-file-value"):
            external, inside = folder / "external.conf", str(Path(CONFIGS[kind]).with_name("external.conf"))
            external.write_text(local.given.texts[options["config-file-value"]], "utf-8")
            host["Binds"] = [*host["Binds"], f"{external}:{inside}:ro"]
            options = {**options, "config-file-value": inside}
        file = folder / "router.conf"
        make = _fluentbit if kind == "fluentbit" else _fluentd
        if secrets := [f"{name}={value}" for name, value in _secrets(local)]:
            config = {**config, "Env": [*config["Env"], *secrets]}
        file.write_text("\n".join(make(local, options)) + "\n", "utf-8")
        host["Binds"] = [*host["Binds"], f"{folder / 'socket'}:{RUN}", f"{file}:{CONFIGS[kind]}:ro"]
    return {**config, "HostConfig": host}


def remove_link(folder: Path) -> None:
    """Delete what ``routed`` created outside the task's folder."""
    with suppress(OSError):  # most tasks have none, and the directory may be read-only
        _link(folder).unlink()


def _link(folder: Path) -> Path:
    """It is in a directory that only the agent's user can write, because the engine follows it as root."""
    runtime = f"/run/user/{os.geteuid()}" if os.geteuid() else "/run"
    return Path(runtime, LINK_PREFIX + hashlib.sha256(os.fsencode(folder)).hexdigest()[:32])


def _address(folder: Path) -> Path:
    """Return the path of the router's socket: through a link, if its own is too long to connect to."""
    socket, link = folder / "socket" / SOCKET, _link(folder)
    if len(os.fsencode(socket)) <= SOCKET_CHARACTERS_MAX:
        return socket
    try:
        socket.parent.mkdir(parents=True, exist_ok=True)
        for other in link.parent.glob(f"{LINK_PREFIX}*"):
            if not exists(other):  # its agent's directory was deleted
                other.unlink(missing_ok=True)
        if not is_symlink(link):
            link.symlink_to(socket.parent)
    except OSError as error:
        raise Unfit(
            f"logDriver awsfirelens: the path {socket} is too long for a socket,"
            f" and no link can be created in {link.parent}: {error.strerror}"
        ) from None
    return link / SOCKET


def _driver(local: LocalTask, container: ContainerDefinition, folder: Path) -> dict[str, str]:
    return {
        "fluentd-address": f"unix://{_address(folder)}",
        "fluentd-async": "true",
        "fluentd-sub-second-precision": "true",
        "tag": _tag(local, container),
    }


def _tag(local: LocalTask, container: ContainerDefinition) -> str:
    return f"{container.name}-firelens-{local.id}"


def _facts(local: LocalTask, options: Mapping[str, str]) -> dict[str, str]:
    """Return what is added to each record, unless it is not wanted."""
    if options.get("enable-ecs-log-metadata") == "false":
        return {}
    return {"ecs_task_id": local.id, "ecs_task_definition": local.definition.name}


def _outputs(local: LocalTask, variable: Callable[[str], str]) -> Iterator[tuple[str, dict[str, str]]]:
    """Yield the tag and the options of each container whose output has a place to go. ``variable``: how the
    router's configuration refers to one."""
    for container in local.containers:
        logs = container.log_configuration
        if logs is not None and logs.log_driver == DRIVER and logs.options:
            for name, value in logs.options.items():
                if "\n" in name + value:
                    raise Unfit(f"container {container.name}: log option {name!r} contains a line break")
            own = {name: value for name, value in logs.options.items() if name != "log-driver-buffer-limit"}
            own.update({each.name: variable(_variable(container, each)) for each in logs.secret_options})
            yield _tag(local, container), own


def _secrets(local: LocalTask) -> Iterator[tuple[str, str]]:
    """Yield the variables by which the router gets log options that must be in no file."""
    for container in local.containers:
        logs = container.log_configuration
        if logs is not None and logs.log_driver == DRIVER:
            for option in logs.secret_options:
                yield _variable(container, option), local.given.texts[option.value_from]


def _variable(container: ContainerDefinition, option: Secret) -> str:
    return re.sub("[^A-Z0-9]", "_", f"SYNOD_LOG_{container.name}_{option.name}".upper())


def _fluentbit(local: LocalTask, options: Mapping[str, str]) -> Iterator[str]:
    yield from ("[INPUT]", "    Name forward", f"    unix_path {RUN}/{SOCKET}")
    yield from ("[INPUT]", "    Name forward", "    Listen 127.0.0.1", "    Port 24224")
    if facts := _facts(local, options):
        yield from ("[FILTER]", "    Name record_modifier", "    Match *")
        yield from (f"    Record {name} {value}" for name, value in facts.items())
    if options.get("config-file-value"):
        yield f"@INCLUDE {options['config-file-value']}"
    for tag, own in _outputs(local, "${{{}}}".format):
        yield from ("[OUTPUT]", *(f"    {name} {value}" for name, value in own.items()), f"    Match {tag}")


def _fluentd(local: LocalTask, options: Mapping[str, str]) -> Iterator[str]:
    yield from ("<source>", "  @type unix", f"  path {RUN}/{SOCKET}", "</source>")
    yield from ("<source>", "  @type forward", "  bind 127.0.0.1", "  port 24224", "</source>")
    if facts := _facts(local, options):
        yield from ("<filter **>", "  @type record_transformer", "  <record>")
        yield from (*(f"    {name} {value}" for name, value in facts.items()), "  </record>", "</filter>")
    if options.get("config-file-value"):
        yield f"@include {options['config-file-value']}"
    for tag, own in _outputs(local, "\"#{{ENV['{}']}}\"".format):
        yield from (f"<match {tag}>", *(f"  {name} {value}" for name, value in own.items()), "</match>")
