"""Reads an app's container, network and ports, in their older forms too. PURE."""

import re

from cluster.containers import docker_options
from synod.api.marathon.errors import unprocessable
from synod.api.marathon.fields import Fields, Json, integer, quoted

HOST, BRIDGE, CONTAINER = "host", "container/bridge", "container"
PORTS_MAX = 50
PORT_MAX = 65_535

_OLD_MODES = {"": "", "HOST": HOST, "BRIDGE": BRIDGE, "USER": CONTAINER}
_PORT_NAME = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")


def read_container(app: Fields) -> Json:
    """Return ``networks``, ``requirePorts``, ``container`` if there is one, and in the host's network
    ``portDefinitions``. A service port of 0 is still to be assigned."""
    container = app.inner("container")
    docker = container.inner("docker")
    address = app.inner("ipAddress")
    network = _network(app, docker, address)
    is_host = network["mode"] == HOST
    read: Json = {"networks": [network], "requirePorts": app.flag("requirePorts")}
    mappings = _mappings(container, network["mode"]) or _mappings(docker, network["mode"])
    if docker.raw("portMappings") and container.raw("portMappings"):
        docker.fail("portMappings", "they are also given as container.portMappings")
    discovered = _discovered(address)
    if mappings and discovered:
        address.fail("discovery", "give either these ports or portMappings")
    mappings += discovered
    definitions = _definitions(app, is_host=is_host)
    if is_host:
        read["portDefinitions"] = definitions
    elif read["requirePorts"]:
        app.fail("requirePorts", "it needs the network mode host; use hostPort")
    kind = container.choice("type", "DOCKER", "MESOS")
    shown: Json = {"type": kind, "volumes": [_volume(each) for each in container.objects("volumes")]}
    if docker.given or (container.given and kind == "DOCKER"):
        shown["docker"] = _docker(docker)
    elif not is_host:
        app.fail("networks", "this mode needs container.docker.image")
    if not is_host:
        shown["portMappings"] = mappings
    container.refuse({"appc": "use a Docker image", "linuxInfo": "seccomp profiles cannot be chosen"})
    container.done()
    return {**read, "container": shown} if container.given else read


def ports_of(spec: Json) -> list[Json]:
    """Return an app's port definitions or port mappings."""
    ports: list[Json] = spec.get("portDefinitions") or spec.get("container", {}).get("portMappings", [])
    return ports


def service_port_field(port: Json) -> str:
    return "port" if "port" in port else "servicePort"


def service_ports(spec: Json) -> list[int]:
    return [port[service_port_field(port)] for port in ports_of(spec)]


def _network(app: Fields, docker: Fields, address: Fields) -> Json:
    older = _OLD_MODES[docker.choice("network", *_OLD_MODES)]
    networks = []
    for each in app.objects("networks"):
        network: Json = {"mode": each.choice("mode", CONTAINER, HOST, BRIDGE)}
        if name := each.text("name"):
            network["name"] = name
        each.refuse({"labels": "nothing reads a network's labels"})
        networks.append(network)
    if len(networks) > 1:
        raise unprocessable(app.at("networks(1)"), "not supported: a task has one network")
    if "ipAddress" in app.given:  # until Marathon 1.4, this asked for the mode container
        if networks:
            app.fail("ipAddress", "give either ipAddress or networks")
        name = address.text("networkName")
        networks = [{"mode": CONTAINER, **({"name": name} if name else {})}]
    if older and networks and networks[0]["mode"] != older:
        docker.fail("network", f"it contradicts the app's network, which has the mode {networks[0]['mode']}")
    return networks[0] if networks else {"mode": older or HOST}


def _discovered(address: Fields) -> list[Json]:
    """Return the ports of ``ipAddress`` as port mappings."""
    discovery = address.inner("discovery")
    ports: list[Json] = []
    for each in discovery.objects("ports"):
        port = _port(each, ports)
        ports.append({**port, "containerPort": each.integer("number", 0, 1, PORT_MAX), "hostPort": 0})
    discovery.done()
    address.refuse({"groups": "there are no network groups", "labels": "nothing reads a network's labels"})
    address.done()
    return [{**port, "servicePort": 0} for port in ports]


def _port(fields: Fields, others: list[Json]) -> Json:
    port: Json = {"protocol": fields.choice("protocol", "tcp", "udp"), "labels": fields.strings("labels")}
    if len(others) == PORTS_MAX:
        raise unprocessable(fields.path, f"an app has at most {PORTS_MAX} ports")
    if name := fields.text("name"):
        if not _PORT_NAME.fullmatch(name):
            fields.fail("name", f"expected lowercase letters, digits and hyphens, got {quoted(name)}")
        if any(other.get("name") == name for other in others):
            fields.fail("name", f"another port is also named {name}")
        port["name"] = name
    return port


def _number(fields: Fields, name: str, port: Json, others: list[Json]) -> int:
    number = fields.integer(name, 0, 0, PORT_MAX)
    if number and any((other[name], other["protocol"]) == (number, port["protocol"]) for other in others):
        fields.fail(name, f"{number} appears twice")
    return number


def _definitions(app: Fields, *, is_host: bool) -> list[Json]:
    older = [integer(*item, 0, PORT_MAX) for item in app.items("ports")]
    ports: list[Json] = []
    given = app.objects("portDefinitions")
    if older and not app.raw("portDefinitions"):
        given = (Fields({"port": port}, app.at(f"ports({index})")) for index, port in enumerate(older))
    for each in given:
        port = _port(each, ports)
        ports.append({**port, "port": _number(each, "port", port, ports)})
    if older and older != [port["port"] for port in ports]:
        app.fail("ports", "they differ from portDefinitions; give only one of the two")
    if not is_host:
        mappings = app.inner("container").inner("docker").raw("portMappings")
        if ports and not mappings:  # beside those, Marathon 1.4 repeats the service ports here
            app.fail("portDefinitions", "they need the network mode host; use container.portMappings")
        return []
    if app.given.keys() & {"ports", "portDefinitions"}:
        return ports
    return [{"protocol": "tcp", "labels": {}, "name": "default", "port": 0}]


def _mappings(owner: Fields, mode: str) -> list[Json]:
    ports: list[Json] = []
    for each in owner.objects("portMappings"):
        if mode == HOST:
            owner.fail("portMappings", f"they need the network mode {BRIDGE} or {CONTAINER}")
        port = _port(each, ports)
        for name in ("containerPort", "hostPort", "servicePort"):
            port[name] = _number(each, name, port, ports)
        if mode == CONTAINER and port.pop("hostPort", 0):
            each.fail("hostPort", "not supported: in this mode a task is reached at its own address")
        if mode == CONTAINER and not port["containerPort"]:
            each.fail("containerPort", "it is required in this network mode")
        each.refuse({"networkNames": "a task has one network"})
        ports.append({**port, "hostPort": port.get("hostPort", 0)})
    return ports


def _volume(fields: Fields) -> Json:
    instead = "use hostPath, or a service with a pinned volume"
    fields.refuse({"persistent": instead, "external": instead, "secret": "use a service with secrets"})
    volume = {name: fields.required(name) for name in ("containerPath", "hostPath")}
    for name, path in volume.items():
        if not path.startswith("/"):
            fields.fail(name, f"expected an absolute path, got {quoted(path)}")
    return {**volume, "mode": fields.choice("mode", "RW", "RO")}


def _docker(docker: Fields) -> Json:
    instead = "log the agents in to the registry"
    docker.refuse({"credential": instead, "pullConfig": instead})
    read = {
        "image": docker.required("image"),
        "privileged": docker.flag("privileged"),
        "forcePullImage": docker.flag("forcePullImage"),
        "parameters": [
            {"key": each.choice("key", *sorted(docker_options.KEYS)), "value": each.text("value")}
            for each in docker.objects("parameters")
            if each.required("key")
        ],
    }
    docker.done()
    return read
