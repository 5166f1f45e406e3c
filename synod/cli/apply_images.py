"""Builds and sends the images of a Compose file's ``build:`` keys, for ``synod apply``."""

import os
from collections.abc import Mapping
from functools import partial
from typing import Any

import click
import trio

from agent.images.archive import ImageError
from agent.images.client import Keeper
from cluster.containers.images import BUILT
from cluster.deployments.projects import service_name
from cluster.syntax.sizes import size
from journal.util.text import printable
from synod.apply.build import build_image, no_engine, send_image
from synod.cli.api_client import KeyTarget
from synod.cli.by_key import image_keepers
from synod.cli.failures import FAILED, UNAVAILABLE, CommandFailed, misuse
from synod.compose.builds import Build, builds_of, with_images
from synod.compose.load.values import is_remote

UNCHANGED = "No service was changed."
ELSEWHERE = "Or push the image to a registry, and name it with image:."

_say = partial(click.echo, err=True)


def with_built_images(
    model: Mapping[str, Any], api: KeyTarget, cluster: str, *, dry_run: bool
) -> tuple[dict[str, Any], list[str]]:
    """Build a model's images and, unless ``dry_run``, send them. Return the model with them, and notes.

    A service that cannot be built here keeps its ``build``, if its ``image`` will do.
    """
    obstacle, notes, possible = no_engine(), [], []
    for build in builds_of(model):
        try:
            if obstacle:
                raise ImageError(f"there is no Docker engine to build with: {obstacle}")
            _require_context(build)
            possible.append((build, _agents(api, cluster, service_name(model["name"], build.service))))
        except ImageError as why:
            if not build.can_pull:
                raise misuse(f"services.{build.service}.build: {why}", ELSEWHERE) from None
            notes.append(f"services.{build.service} is not built: {why}")
    built = [(build, _build(model["name"], build)) for build, _ in possible]
    for (build, image), (_, agents) in zip(built, possible, strict=True):
        notes += build.notes
        if not dry_run:
            notes += _send(build, image, agents)
    return with_images(model, built), notes


def _require_context(build: Build) -> None:
    if not (is_remote(build.context) or os.path.isdir(build.context)):  # noqa: PTH112  (never raises)
        raise ImageError(f"there is no directory {printable(build.context)}")


def _agents(api: KeyTarget, cluster: str, family: str) -> list[Keeper]:
    """Return the agents that can keep a service's image. Raises ``ImageError``."""
    try:
        if agents := image_keepers(api, cluster, family):
            return agents
        why = f"cluster {cluster} has no connected agent with Docker and a port (--logs)"
    except ImageError as error:
        why = printable(str(error))
    raise ImageError(f"a built image cannot be sent: {why}")


def _build(project: str, build: Build) -> str:
    _say(f"building {build.service}")
    try:
        return build_image(project, build)
    except ImageError as error:
        raise CommandFailed(f"services.{build.service}.build: {error}", hint=UNCHANGED, code=FAILED) from None


def _announce(image: str, instance: str, sizes: tuple[int, int] | None) -> None:
    amount = " of ".join(map(size, dict.fromkeys(sizes))) if sizes else "in one piece"
    _say(f"sending {image.partition(':')[0].removeprefix(BUILT)} to instance {instance[:8]}: {amount}")


def _send(build: Build, image: str, agents: list[Keeper]) -> list[str]:
    try:
        failures = trio.run(send_image, image, agents, partial(_announce, image))
    except ImageError as error:
        why = printable(f"services.{build.service}.build: {error}")
        raise CommandFailed(why, hint=UNCHANGED, code=UNAVAILABLE) from None
    return [f"the image of {build.service} has fewer copies than it should: {why}" for why in failures[:1]]
