"""Images that `synod apply` builds. No registry has them: agents keep them, and pass them on. PURE.

The name of such an image is its content: a digest of its layers and of how it is run. So a build that changes
nothing restarts nothing, and an agent can check what another one sends. The engine's own id would not do: it
covers the time of the build, and differs between the engine's two kinds of store.
"""

import hashlib
import json
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from cluster.records import ContainerInstance, InstanceStatus

BUILT = "synod.invalid/"
"""Before such an image's name. No registry can have that host (RFC 2606)."""
KEEPS_IMAGES = "synod.built-images"
"""The attribute of an instance whose agent keeps such images."""
COPIES = 3
"""How many machines get an image when it is built."""

_NAME = re.compile(rf"{re.escape(BUILT)}[a-z0-9]+(?:[-.][a-z0-9]+)*:[0-9a-f]{{64}}")
_NAME_CHARACTERS_MAX = 100
HOW_IT_RUNS = (
    *("Cmd", "Entrypoint", "Env", "ExposedPorts", "Healthcheck", "Labels"),
    *("Shell", "StopSignal", "User", "Volumes", "WorkingDir"),
)


def is_built(image: str) -> bool:
    return len(image) < 256 and _NAME.fullmatch(image) is not None


def content_digest(platform: str, layers: Sequence[str], config: Mapping[str, Any]) -> str:
    """``platform``: as ``linux/amd64``. ``layers``: the digests of the uncompressed layers."""
    content = [platform, layers, how_it_runs(config)]
    return hashlib.sha256(json.dumps(content, sort_keys=True).encode()).hexdigest()


def how_it_runs(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings of an image that reach its containers, as every engine would write them."""
    how = {key: config[key] for key in HOW_IT_RUNS if config.get(key)}
    if check := {key: value for key, value in how.pop("Healthcheck", {}).items() if value}:
        how["Healthcheck"] = check
    return how


def built_name(project: str, service: str, digest: str) -> str:
    family = f"{project}-{service}".replace(".", "-")
    return f"{repository_of(family)}:{digest}"


def repository_of(family: str) -> str:
    """Return the name of a service's built images, without the digest.

    No two families have the same: whoever may deploy the one could push out the builds of the other.
    """
    if (words := plain_name(family)) != family:
        words = f"{words}.{hashlib.sha256(family.encode()).hexdigest()[:32]}".lstrip(".")
    return BUILT + words


def plain_name(name: str) -> str:
    """Return a name in the characters that an image's may have."""
    return "-".join(re.findall("[a-z0-9]+", name.lower()[:_NAME_CHARACTERS_MAX]))


def keepers(image: str, instances: Iterable[tuple[str, ContainerInstance]]) -> list[tuple[str, str]]:
    """Return the id and the address of the instances that may have an image, the likeliest first.

    Whoever builds sends it to the first, and whoever needs it asks them first. Those that are being drained
    come last.
    """

    def rank(instance: tuple[str, ContainerInstance]) -> tuple[bool, bytes]:
        name, record = instance
        spread = hashlib.sha256(f"{image.partition(':')[0]} {name}".encode()).digest()
        return record.status is not InstanceStatus.ACTIVE, spread

    return [
        (name, record.logs)
        for name, record in sorted(instances, key=rank)
        if record.logs and record.status is not InstanceStatus.INACTIVE
        if any(attribute.name == KEEPS_IMAGES for attribute in record.attributes)
    ]
