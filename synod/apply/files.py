"""Extracts the task definitions and services that a file describes, in any of their formats.

People keep what they once sent to the API, and what it answered: then it is wrapped in ``taskDefinition`` or
``services``, and has ARNs, a revision, a status and nulls. What only answers have is left out; what neither
has is refused, for it is most likely misspelled.
"""

import difflib
import json
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

from cluster.codec import RecordInvalid
from cluster.keys import DEFAULT_CLUSTER, NameInvalid, check_name
from journal.util.lazy import dataclass
from journal.util.text import printable
from synod.api.aws import model, shapes
from synod.api.aws.errors import ApiError
from synod.api.ecs.definitions import CONTAINERS_MAX
from synod.api.ecs.errors import invalid
from synod.api.ecs.expressions import check_constraint
from synod.apply.compose_files import ComposeFile
from synod.apply.steps import Service, name_of, settled
from synod.compose.load import File
from synod.compose.load.forms import TAGS, untagged
from synod.files.json_text import InputInvalid
from synod.files.read import read
from synod.files.shape import Unfit, as_map, integer, join, said, structure, text, unknown

UNDERSTOOD = (
    "a task definition (containerDefinitions), a service (serviceName), a Marathon app or group (id)"
    " or a docker-compose.yml (services)"
)
_OF_COMPOSE = (
    "name",
    "version",
    "include",
    "services",
    "volumes",
    "networks",
    "secrets",
    "configs",
    "models",
)
OF_A_CALL = ("clientToken", "forceNewDeployment", "ResponseMetadata", "service", "include")
"""What a call of the API may have that says nothing of what is wanted."""


@dataclass(frozen=True, slots=True)
class Definition:
    """A task definition that a file describes."""

    params: Mapping[str, Any]
    """Of RegisterTaskDefinition."""
    revision: int | None
    """Which one it was where it was copied from."""
    source: str

    @property
    def family(self) -> str:
        return str(self.params["family"])


@dataclass(frozen=True, slots=True)
class Described:
    """All that files describe."""

    definitions: tuple[Definition, ...] = ()
    services: tuple[Service, ...] = ()
    compose: tuple[ComposeFile, ...] = ()
    apps: tuple[tuple[str, Mapping[str, Any]], ...] = ()
    """Marathon's apps and groups, each after where it is from. The API checks them."""


def describe(data: bytes, source: str, path: str) -> Described:
    """Return what the file at ``path`` describes. Raises ``InputInvalid``, which names it and the place."""
    tagged = read(data, source, tags=TAGS)
    if not tagged:
        raise InputInvalid(f"{source}: it is empty")
    if all(map(_is_compose, tagged)):
        return Described(compose=(ComposeFile(File(source, data), path, _name_in(tagged[-1])),))
    found, documents = _Found(source, path), read(data, source)
    try:
        for number, document in enumerate(documents):
            found.take(document, "" if len(documents) == 1 else f"[{number}]")
    except Unfit as error:
        raise InputInvalid(f"{source}: {error}") from None
    return Described(tuple(found.definitions), tuple(found.services), tuple(found.compose), tuple(found.apps))


def _is_compose(document: Any) -> bool:
    """An override file may have no services."""
    if not isinstance(document, dict) or isinstance(document.get("taskDefinition"), dict):
        return False
    if isinstance(services := untagged(document.get("services")), dict | list):
        return isinstance(services, dict)
    return bool(document) and all(key in _OF_COMPOSE or key.startswith("x-") for key in document)


def _is_compose_service(value: Any) -> bool:
    return isinstance(value, dict) and bool(value.keys() & {"image", "build"})


def _is_like_services(key: str) -> bool:
    return key != "services" and bool(difflib.get_close_matches(key[:60].lower(), ["services"], cutoff=0.8))


def _name_in(document: Mapping[str, Any]) -> str:
    return name if isinstance(name := document.get("name"), str) else ""


def together(each: list[Described], cluster: str | None) -> Described:
    """Return what several files describe, their services in ``cluster`` if it is given.

    Raises ``InputInvalid`` where two describe the same thing.
    """
    definitions = [one for described in each for one in described.definitions]
    services = [
        replace(one, cluster=cluster or one.cluster) for described in each for one in described.services
    ]
    seen: dict[tuple[str, ...], str] = {}
    named: list[tuple[tuple[str, ...], str]] = [
        (("task definition", one.family), one.source) for one in definitions
    ]
    named += [(("service", one.name, one.cluster), one.source) for one in services]
    for name, source in named:
        if name in seen:
            also = "" if seen[name] == source else f", and in {seen[name]}"
            raise InputInvalid(f"{source}: the {name[0]} {name[1]} is defined twice{also}")
        seen[name] = source
    compose, apps = (tuple(it for one in each for it in getattr(one, name)) for name in ("compose", "apps"))
    return Described(tuple(definitions), tuple(services), compose, apps)


class _Found:
    """Collects what the documents of one file describe."""

    def __init__(self, source: str, path: str) -> None:
        self.definitions: list[Definition] = []
        self.services: list[Service] = []
        self.compose: list[ComposeFile] = []
        self.apps: list[tuple[str, Mapping[str, Any]]] = []
        self._source = source
        self._path = path

    def take(self, value: Any, where: str) -> None:
        if isinstance(value, list) and value:
            for number, each in enumerate(value):
                self.take(each, f"{where}[{number}]")
        elif isinstance(value, dict):
            self._take_map(value, where)
        else:
            raise Unfit(f"{where}{where and ': '}expected {UNDERSTOOD}, got {said(value)}")

    def _take_map(self, value: dict[str, Any], where: str) -> None:
        match value:
            case {"taskDefinition": dict(inner)}:
                self._definition({"tags": value.get("tags"), **inner}, join(where, "taskDefinition"))
            case {"containerDefinitions": _}:
                self._definition(value, where)
            case {"services": list(services)}:
                for number, each in enumerate(services):
                    self._service(each, f"{join(where, 'services')}[{number}]")
                if value.get("failures") or not services:
                    raise Unfit(f"{join(where, 'services')}: DescribeServices did not find all of them")
            case {"service": dict(inner)} if any(map(_is_compose_service, inner.values())):
                raise unknown("service", _OF_COMPOSE, where)
            case {"service": dict(inner)}:
                self._service(inner, join(where, "service"))
            case {"serviceName": _} | {"service": str()}:
                self._service(value, where)
            case {"services": dict()}:
                file = File(self._source + where, json.dumps(value).encode())
                self.compose.append(ComposeFile(file, self._path, _name_in(value)))
            case {"app": dict(inner)}:
                self.apps.append((self._source + where, inner))
            case {"id": _} | {"apps": list()} | {"groups": list()}:
                self.apps.append((self._source + where, value))
            case _ if value and all(map(_is_compose_service, value.values())):
                raise Unfit(f"{where}{where and ': '}a Compose file has its services under `services:`")
            case _ if wrong := next(filter(_is_like_services, value), None):
                raise unknown(wrong, _OF_COMPOSE, where)
            case _:
                names = ", ".join(printable(name[:60]) for name in [*value][:5]) or "no fields"
                raise Unfit(f"{where}{where and ': '}expected {UNDERSTOOD}, got a mapping with {names}")

    def _definition(self, value: dict[str, Any], where: str) -> None:
        operation = model.load("ecs").operations["RegisterTaskDefinition"]
        answered = operation.output.members["taskDefinition"].members
        params = structure(operation.input.members, value, where, ignored={*answered, *OF_A_CALL})
        with _at(where):
            shapes.check(operation.input, params)
            _check_containers(params, where)
            _check_constraints(params)
            settled(params)
        revision = None if value.get("revision") is None else integer(value["revision"], "revision")
        self.definitions.append(Definition(params, revision, self._source))

    def _service(self, given: Any, where: str) -> None:
        value = as_map(given, where)
        operation = model.load("ecs").operations["CreateService"]
        answered = operation.output.members["service"].members
        members = {name: shape for name, shape in operation.input.members.items() if name not in OF_A_CALL}
        value = {**_of_deployment(value), **value}
        value.setdefault("serviceName", value.get("service"))
        params = structure(members, value, where, ignored={*answered, *OF_A_CALL})
        cluster = params.pop("cluster", None) or value.get("clusterArn")
        if "serviceArn" in value and params.get("schedulingStrategy") == "DAEMON":
            params.pop("desiredCount", None)  # ECS counts the tasks of a daemon, and takes no number
        with _at(where):
            shapes.check(operation.input, params)
            _check_constraints(params)
        with _at(join(where, "serviceName")):
            check_name(params["serviceName"], "service")
        if "taskDefinition" in params:
            params["taskDefinition"] = name_of(params["taskDefinition"])
        named = DEFAULT_CLUSTER if cluster is None else name_of(text(cluster, join(where, "cluster")))
        self.services.append(Service(params, named, self._source))


def _of_deployment(service: Mapping[str, Any]) -> dict[str, Any]:
    """Return what an answer says of a service's present deployment only."""
    deployments = service.get("deployments")
    for each in deployments if isinstance(deployments, list) else []:
        if isinstance(each, dict) and each.get("status") == "PRIMARY":
            names = ("serviceConnectConfiguration", "volumeConfigurations")
            return {name: each[name] for name in names if each.get(name)}
    return {}


@contextmanager
def _at(where: str) -> Iterator[None]:
    """Raise the errors of the API's own checks as ``Unfit``, with their place in the file."""
    try:
        yield
    except (ApiError, RecordInvalid, NameInvalid) as error:
        why = error.message if isinstance(error, ApiError) else printable(str(error))
        raise Unfit(f"{where}: {why}" if where else why) from None


def _check_containers(params: Mapping[str, Any], where: str) -> None:
    containers = params["containerDefinitions"]
    place = join(where, "containerDefinitions")
    if not 0 < len(containers) <= CONTAINERS_MAX:
        raise Unfit(f"{place}: expected 1 to {CONTAINERS_MAX} containers, got {len(containers)}")
    for number, container in enumerate(containers):
        for name in ("name", "image"):
            if not container.get(name):
                raise Unfit(f"{place}[{number}]: {name} is missing")
        if not (params.get("memory") or container.get("memory") or container.get("memoryReservation")):
            raise Unfit(
                f"{place}[{number}]: memory is missing: set memory, memoryReservation or the task's memory"
            )


def _check_constraints(params: Mapping[str, Any]) -> None:
    for constraint in params.get("placementConstraints", []):
        check_constraint(constraint, invalid)
