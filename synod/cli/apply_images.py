"""What ``synod apply`` does about a Compose file's ``build:``."""

from __future__ import annotations

import os
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import click
import trio

from agent.images.archive import ImageError
from agent.images.client import Keeper
from api.compose.builds import Build, builds_of, with_images
from api.compose.load.values import is_remote
from cluster.images import KEEPS_IMAGES, keepers
from cluster.records import ContainerInstance
from journal.security.access import Access
from journal.text import printable
from synod.apply.build import build_image, no_engine, send_image
from synod.cli.api_client import LOOPBACK, KeyTarget, local_url
from synod.cli.common import find_target, load_state
from synod.cli.failures import FAILED, UNAVAILABLE, CommandFailed, misuse
from synod.cli.options import parse_endpoints

UNCHANGED = "No service was changed."
ELSEWHERE = "Or push the image to a registry, and name it with image:."

_say = partial(click.echo, err=True)


def with_built_images(
    model: Mapping[str, Any],
    api: KeyTarget,
    folder: Path,
    identity: Path | None,
    cluster: str,
    *,
    dry_run: bool,
) -> tuple[dict[str, Any], list[str]]:
    """Build a model's images and, unless ``dry_run``, send them. Return the model with them, and notes.

    A service that cannot be built here keeps its ``build``, if its ``image`` will do.
    """
    instances: list[tuple[str, ContainerInstance]] = []
    access, notes = None, []
    if obstacle := no_engine():
        obstacle = f"there is no Docker engine to build with: {obstacle}"
    else:
        try:
            access, instances = _agents(api, folder, identity, cluster)
        except ImageError as error:
            obstacle = f"a built image cannot be sent: {error}"
    possible = []
    for build in builds_of(model):
        why = obstacle or _no_context(build)
        if why and not build.can_pull:
            raise misuse(f"services.{build.service}.build: {why}", ELSEWHERE)
        if why:
            notes.append(f"services.{build.service} is not built: {why}")
        else:
            possible.append(build)
    built = [(build, _build(model["name"], build)) for build in possible]
    for build, image in built:
        notes += build.notes
        if not dry_run:
            notes += _send(build, image, [Keeper(access, *each) for each in keepers(image, instances)])
    return with_images(model, built), notes


def _no_context(build: Build) -> str:
    is_there = is_remote(build.context) or os.path.isdir(build.context)  # noqa: PTH112  (never raises)
    return "" if is_there else f"there is no directory {printable(build.context)}"


def _agents(
    api: KeyTarget, folder: Path, identity: Path | None, cluster: str
) -> tuple[Access | None, list[tuple[str, ContainerInstance]]]:
    """Return as whom to ask agents, and those that can keep an image. Raises ``ImageError``."""
    listed = os.environ.get("SYNOD_ENDPOINTS")
    try:
        if not listed and not _is_of(folder, api):
            raise ImageError("that takes SYNOD_ENDPOINTS and an operator's identity, not only an access key")
        target = find_target(
            parse_endpoints(listed) if listed else None, folder, None, api.timeout_s, False, identity
        )
        views = list(load_state(target).instances(cluster))
    except (CommandFailed, ValueError) as error:
        raise ImageError(str(error)) from None
    instances = [
        (view.id, view.record) for view in views if view.connected and KEEPS_IMAGES in view.attributes
    ]
    if not keepers("", instances):
        raise ImageError(
            f"cluster {cluster} has no connected agent of this version with Docker and a port (--logs)"
        )
    return target.access(), instances


def _is_of(folder: Path, api: KeyTarget) -> bool:
    """Say whether an API is that of the cluster in ``folder``: its agents are no other cluster's."""
    try:
        own, given = urlsplit(local_url(folder) or ""), urlsplit(api.url)
    except CommandFailed:
        return False
    return own.port == given.port and given.hostname in (own.hostname, *LOOPBACK)


def _build(project: str, build: Build) -> str:
    _say(f"building {build.service}")
    try:
        return build_image(project, build)
    except ImageError as error:
        raise CommandFailed(f"services.{build.service}.build: {error}", hint=UNCHANGED, code=FAILED) from None


def _send(build: Build, image: str, agents: list[Keeper]) -> list[str]:
    try:
        failures = trio.run(send_image, image, agents, _say)
    except ImageError as error:
        why = printable(f"services.{build.service}.build: {error}")
        raise CommandFailed(why, hint=UNCHANGED, code=UNAVAILABLE) from None
    return [f"the image of {build.service} has fewer copies than it should: {why}" for why in failures[:1]]
