"""Turns a model's ``build:`` keys into `docker build` requests, and substitutes the built images. PURE."""

import graphlib
import posixpath
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from journal.util.lazy import dataclass
from synod.compose.load.values import is_remote
from synod.files.shape import Unfit, join, said

_OF_SERVICE = "service:"
_VALUES = {"target": "target", "network": "network", "shm_size": "shm-size"}
_LISTS = {"cache_from": "cache-from", "cache_to": "cache-to", "extra_hosts": "add-host", "ssh": "ssh"}
_LISTS |= {"tags": "tag", "entitlements": "allow", "no_cache_filter": "no-cache-filter"}
_PAIRS = {"args": "build-arg", "labels": "label"}
_FLAGS = {"no_cache": "no-cache", "pull": "pull"}
_IGNORED = ("provenance", "sbom")


@dataclass(frozen=True, slots=True)
class Build:
    service: str
    tag: str
    """The name that Compose gives the image. It has it in the local engine, so other builds can use it."""
    context: str
    options: tuple[str, ...]
    dockerfile: str
    """Its text, if it is written in the Compose file."""
    secrets: Mapping[str, str]
    """Environment variables that the options name."""
    can_pull: bool
    """The service also names an image, which will do if it cannot be built."""
    notes: tuple[str, ...]


def builds_of(model: Mapping[str, Any]) -> list[Build]:
    """Return the builds, each after those that it may use. Raises ``Unfit``."""
    services = model["services"]
    order = graphlib.TopologicalSorter[str]()
    for name, service in services.items():
        contexts = service.get("build", {}).get("additional_contexts", {}).values()
        bases = [each.removeprefix(_OF_SERVICE) for each in contexts if each.startswith(_OF_SERVICE)]
        for base in bases:
            if "build" not in services.get(base, ()):
                raise Unfit(
                    f"{join('services', name)}.build.additional_contexts: no service {said(base)} is built"
                )
        order.add(name, *bases, *service.get("depends_on", ()))
    try:
        return [_build(model, name) for name in order.static_order() if "build" in services.get(name, ())]
    except graphlib.CycleError as error:
        raise Unfit(
            f"services: their builds need each other in a cycle: {' -> '.join(error.args[1])}"
        ) from None


def with_images(model: Mapping[str, Any], built: Sequence[tuple[Build, str]]) -> dict[str, Any]:
    """Return the model with built images in place of ``build``, also where a service names another's."""
    by_service = {build.service: image for build, image in built}
    by_tag = {_with_tag(build.tag): image for build, image in built}
    services = {}
    for name, service in model["services"].items():
        image = by_service.get(name) or by_tag.get(_with_tag(service.get("image", "")))
        kept = {key: value for key, value in service.items() if key not in ("build", "pull_policy")}
        services[name] = kept | {"image": image} if image else service
    return {**model, "services": services}


def _with_tag(image: str) -> str:
    return image if ":" in image.rpartition("/")[2] else f"{image}:latest"


def _tag(model: Mapping[str, Any], name: str) -> str:
    return str(model["services"][name].get("image") or f"{model['name']}-{name}".lower())


def _build(model: Mapping[str, Any], name: str) -> Build:
    service, where = model["services"][name], f"{join('services', name)}.build"
    build = service["build"]
    if not build["context"]:
        raise Unfit(f"{where}: context is required")
    if build.get("privileged"):
        raise Unfit(f"{where}.privileged: not supported: use entitlements")
    if build.get("isolation", "default") != "default":
        raise Unfit(f"{where}.isolation: expected default, got {said(build['isolation'])}")
    platforms = [service["platform"]] if "platform" in service else build.get("platforms", [])
    if len(platforms) > 1:
        raise Unfit(f"{where}.platforms: one image is built; choose with the service's platform")
    options = [*_options(model, build), *(f"--platform={each}" for each in platforms)]
    secrets = {}
    for index, grant in enumerate(build.get("secrets", ())):
        secret, key = model["secrets"][grant["source"]], grant.get("target", grant["source"])
        if "file" in secret:
            options.append(f"--secret={_field('id', key)},{_field('src', secret['file'])}")
        elif "content" in secret:
            secrets[variable := f"SYNOD_BUILD_SECRET_{index}"] = secret["content"]
            options.append(f"--secret={_field('id', key)},env={variable}")
        else:
            raise Unfit(f"{where}.secrets: {grant['source']} has neither a file nor a variable that is set")
    return Build(
        service=name,
        tag=_tag(model, name),
        context=build["context"],
        options=tuple(options),
        dockerfile=build.get("dockerfile_inline", ""),
        secrets=secrets,
        can_pull="image" in service and service.get("pull_policy") != "build",
        notes=tuple(f"{where}.{key} is ignored" for key in _IGNORED if key in build),
    )


def _field(key: str, value: str) -> str:
    """Return a field of an option that docker reads as CSV."""
    quoted = value.replace('"', '""')
    return f'"{key}={quoted}"'


def _options(model: Mapping[str, Any], build: Mapping[str, Any]) -> Iterator[str]:
    file, context = build.get("dockerfile", "-"), build["context"]
    is_on_disk = "dockerfile" in build and not is_remote(context)
    yield f"--file={posixpath.join(context, file) if is_on_disk else file}"
    yield from (f"--{option}={build[key]}" for key, option in _VALUES.items() if key in build)
    yield from (f"--{option}" for key, option in _FLAGS.items() if key in build)
    for key, option in _LISTS.items():
        yield from (f"--{option}={each}" for each in build.get(key, ()))
    for key, option in _PAIRS.items():
        yield from (f"--{option}={name}={value}" for name, value in build.get(key, {}).items())
    for name, limit in build.get("ulimits", {}).items():
        soft_and_hard = f"{limit.get('soft', 0)}:{limit.get('hard', 0)}" if isinstance(limit, dict) else limit
        yield f"--ulimit={name}={soft_and_hard}"
    for name, other in build.get("additional_contexts", {}).items():
        base = other.removeprefix(_OF_SERVICE)
        yield f"--build-context={name}={other if base == other else f'docker-image://{_tag(model, base)}'}"
