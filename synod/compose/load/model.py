"""Builds the model of a project: its name, its active services, and what Compose adds to them. PURE."""

import posixpath
import re
from collections import ChainMap
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from journal.util.lazy import dataclass
from synod.compose.load.consistency import check, check_resource, references
from synod.compose.load.files import Document, Files, documents
from synod.compose.load.forms import untagged
from synod.compose.load.schema import FILE, RESOURCES
from synod.compose.load.source import File, Reading, Source, naming
from synod.files.json_text import InputInvalid
from synod.files.shape import Unfit, join, said, text


@dataclass(frozen=True, slots=True)
class Loaded:
    model: dict[str, Any]
    notes: tuple[str, ...] = ()
    """What the user may not expect."""
    inactive: tuple[str, ...] = ()
    """Services whose profiles are not active. The model lacks them, but for a ``depends_on`` that is not
    required."""
    former_names: tuple[str, ...] = ()
    """See ``ProjectSpec``."""


def load(files: Sequence[File], source: Source) -> Loaded:
    """Return the model of one or more files, each laid over those before it.

    Raises ``InputInvalid``, which names the file and the place.
    """
    reading = Reading(source)
    variables = reading.variables()
    written = documents(files)
    name = _project_name(written, variables, reading)
    former = () if source.name else tuple(sorted({*_former_names(written, variables, reading)} - {name, ""}))
    variables["COMPOSE_PROJECT_NAME"] = name
    whole = Files(reading, source.folder, variables).merged(written)
    with naming(", ".join(file for file, _ in files)):
        whole["services"] = {key: service or {} for key, service in whole.get("services", {}).items()}
        whole = FILE.finish(whole, "")
        if "services" not in whole:
            raise Unfit("services: there is no service")
        profiles = {*(source.profiles or map(str.strip, variables.get("COMPOSE_PROFILES", "").split(",")))}
        active = {key: it for key, it in whole["services"].items() if _is_active(it, profiles)}
        inactive = dict.fromkeys(key for key in whole["services"] if key not in active)
        for key, service in active.items():
            _add_implicit(service, variables)
            _read_env_files(service, variables, reading, join("services", key))
        model = {"name": name, "services": active, **_used_resources(whole, active, name, variables)}
        check(whole | model | {"networks": {"default": None, **whole.get("networks", {})}}, inactive)
    notes = [f"the variable {each} is not set: it is empty" for each in sorted(reading.interpolation.unset)]
    notes += [f"{join('services', key)} is skipped: its profiles are not active" for key in inactive]
    return Loaded(model, tuple(dict.fromkeys([*notes, *reading.notes])), tuple(inactive), former)


def project_name(files: Sequence[File], source: Source) -> str:
    """Return the name that ``load`` would give, even if the rest of the files is wrong."""
    reading = Reading(source)
    return _project_name(documents(files), reading.variables(), reading)


def _project_name(written: Sequence[Document], variables: Mapping[str, str], reading: Reading) -> str:
    """Return the first there is of ``-p``, COMPOSE_PROJECT_NAME, the last ``name:``, and the directory's."""
    if given := reading.source.name or variables.get("COMPOSE_PROJECT_NAME"):
        if _usable(given) != given:
            raise InputInvalid(
                f"the project name {said(given)} is invalid: it may have lowercase letters, digits, hyphens"
                " and underscores, and begins with a letter or a digit"
            )
        return given
    name = ""
    for document in written:
        name = _name_in(document, variables, reading) or name
    name = name or _folder_name(reading)
    if not _usable(name):  # under one default name, such projects would replace each other's services
        with naming(written[0].file):
            which = f" {said(name)}" if name else ""
            raise Unfit(f"name: the project{which} needs a `name:` with letters a to z or digits")
    return _usable(name)


def _former_names(
    written: Sequence[Document], variables: Mapping[str, str], reading: Reading
) -> Iterator[str]:
    """Data of 0.2.0: it named each file by itself, and put ``name:`` before COMPOSE_PROJECT_NAME."""
    for document in written:
        if isinstance(document.value, dict) and "services" in document.value:
            own = _name_in(document, variables, reading)
            yield _usable(own or variables.get("COMPOSE_PROJECT_NAME") or _folder_name(reading))


def _name_in(document: Document, variables: Mapping[str, str], reading: Reading) -> str:
    if not isinstance(document.value, dict) or (own := untagged(document.value.get("name"))) is None:
        return ""
    with naming(document.file):
        return text(reading.interpolation.fill(own, variables, "name"), "name")


def _folder_name(reading: Reading) -> str:
    return posixpath.basename(reading.source.folder.rstrip("/"))


def _usable(name: str) -> str:
    return re.sub(r"[^a-z0-9_-]", "", name.lower()).lstrip("_-")


def _is_active(service: Mapping[str, Any], profiles: set[str]) -> bool:
    return "profiles" not in service or not profiles.isdisjoint(("*", *service["profiles"]))


def _implied_dependencies(service: Mapping[str, Any]) -> Iterator[tuple[str, bool]]:
    """Yield the services that one needs without ``depends_on``, and whether it restarts with them."""
    for link in service.get("links", ()):
        yield link.partition(":")[0], True
    for key in ("network_mode", "ipc", "pid", "uts"):
        if service.get(key, "").startswith("service:"):
            yield service[key].removeprefix("service:"), True
    for line in service.get("volumes_from", ()):
        if not line.startswith("container:"):
            yield line.partition(":")[0], False


def _add_implicit(service: dict[str, Any], variables: Mapping[str, str]) -> None:
    if not service.keys() & {"network_mode", "networks", "provider"}:
        service["networks"] = {"default": None}
    for other, restarts in _implied_dependencies(service):
        implied = {"condition": "service_started", "required": True} | ({"restart": True} if restarts else {})
        service.setdefault("depends_on", {}).setdefault(other, implied)
    for grant in service.get("secrets", ()):
        grant.setdefault("target", f"/run/secrets/{grant['source']}")
    if (build := service.get("build")) is not None:
        if "dockerfile_inline" not in build:
            build.setdefault("dockerfile", "Dockerfile")
        given = _resolved(build.pop("args", {}), variables)
        if args := {name: value for name, value in given.items() if value is not None}:
            build["args"] = args
        if "ssh" in build:
            build["ssh"] = [f"{key}={path}" if path else key for key, path in build["ssh"].items()]


def _resolved(own: Mapping[str, str | None], variables: Mapping[str, str]) -> dict[str, str | None]:
    """Return variables in which a name alone has the value that the project has for it, if any."""
    return {name: variables.get(name) if value is None else value for name, value in own.items()}


def _read_env_files(service: dict[str, Any], variables: dict[str, str], reading: Reading, where: str) -> None:
    """Lay ``environment`` over what ``env_file`` has, and ``labels`` over ``label_file``."""
    own = _resolved(service.get("environment", {}), variables)
    for name, value in service.get("environment", {}).items():
        if value is None:
            reading.interpolation.count(own[name] or "", f"{where}.environment")
    scope = ChainMap(variables, {name: value for name, value in own.items() if value is not None})
    environment: dict[str, str] = {}
    for file in service.pop("env_file", ()):
        path = file["path"]
        data = reading.required(path, f"{where}.env_file") if file.get("required") else reading.optional(path)
        reading.read_env(path, data or b"", scope, environment, raw="format" in file)
    labels: dict[str, str] = {}
    for path in service.get("label_file", ()):
        reading.read_env(path, reading.required(path, f"{where}.label_file"), {}, labels)
    if environment or own:
        service["environment"] = {**environment, **own}
    if labels:
        service["labels"] = labels | service.get("labels", {})


def _used_resources(
    whole: Mapping[str, Any], services: Mapping[str, Any], project: str, variables: Mapping[str, str]
) -> dict[str, Any]:
    """Return the networks, volumes, secrets, configs and models that services use, each with its name."""
    used = {reference for service in services.values() for reference in references(service)}
    resources: dict[str, Any] = {}
    for kind in RESOURCES:
        declared = {"default": None, **whole.get(kind, {})} if kind == "networks" else whole.get(kind, {})
        for key, given in declared.items():
            resource, where = dict(given or {}), join(kind, key)
            if isinstance(name := resource.get("external"), str):
                if resource.setdefault("name", name) != name:
                    raise Unfit(f"{where}: name and external.name differ; keep name")
                resource["external"] = True
            check_resource(kind, resource, where)
            if kind != "models":
                resource.setdefault("name", key if resource.get("external") else f"{project}_{key}")
            if kind == "networks":
                resource.setdefault("ipam", {})
            if resource.get("environment") in variables:
                resource["content"] = variables[resource["environment"]]
            if (kind, key) in used:
                resources.setdefault(kind, {})[key] = resource
    return resources
