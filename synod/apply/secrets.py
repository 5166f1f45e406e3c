"""Stores a project's own secrets, encrypted, in the offer that applies the project.

A definition refers to one version of a secret. So a new value is a new release, and a rollback has the old
value again. A version stays while a deployment or a kept release refers to it.
"""

import base64
import hmac
import uuid
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

from cluster import keys
from cluster.deployments.exposed_secrets import is_exposed
from cluster.deployments.projects import is_active, projects_of, services_of
from cluster.kinds import digest
from cluster.records import Tag, TaskDefinition
from cluster.records.container_options import OPTIONS_LABEL, ContainerOptions, options_in
from cluster.records.secrets import SecretVersion, StoredSecret
from cluster.secrets import references, store
from cluster.secrets.references import CURRENT, Reference, SecretMissing
from cluster.secrets.store import SECRETS
from cluster.secrets.versions import VALUE_BYTES_MAX, VERSIONS_MAX, NameRefused, new_secret, with_version
from journal.errors import VaultClosed
from journal.offers import Delete, DeleteRange, Mutation, Offer, Put, prefix_range
from synod.api.secretsmanager.lookup import arn_of
from synod.api.secretsmanager.rights import need_on
from synod.apply.rehearsal import Rehearsal
from synod.apply.steps import CREATE, UPDATE, PlanInvalid, Step
from synod.compose.project import OWN_SECRET, Member

PROJECT_TAG = "synod:project"
"""Marks a project's secret. An apply changes and deletes no other."""


class ProjectSecrets:
    """Those of one project, in one rehearsal. Raises ``PlanInvalid`` and ``ApiError``."""

    def __init__(self, rehearsal: Rehearsal, project: str) -> None:
        self._do, self._project = rehearsal, project
        self._call, self._journal = rehearsal.call, rehearsal.call.api.journal
        self._tag = Tag(key=PROJECT_TAG, value=f"{rehearsal.cluster}/{project}")
        self._record = projects_of(rehearsal.state, rehearsal.cluster).get(project)
        self._running = list(self._references(with_releases=False))
        self._kept = list(self._references(with_releases=True))
        self._stored: dict[str, str] = {}
        """By name, the ``valueFrom`` of each secret that the file gives a value."""
        self.steps: list[Step] = []

    @property
    def references(self) -> set[str]:
        return set(self._stored.values())

    async def prune(self, wanted: Iterable[TaskDefinition]) -> tuple[str, ...]:
        """With other changes, erase the secrets that nothing refers to; return the others' names."""
        new = (reference for definition in wanted for reference in _references_of(definition))
        used = {_name_in(reference) for reference in (*self._kept, *new)}
        names = {*self._stored, *(self._record.record.secrets if self._record else ())}
        if not self._do.offers:
            return tuple(sorted(names))
        for name in sorted(names - used):
            await self._erase(name)
        return tuple(sorted(names & used))

    async def erase_all(self) -> None:
        for name in self._record.record.secrets if self._record else ():
            await self._do.require([need_on(self._call, name, "DeleteSecret")])
            await self._erase(name)

    async def _erase(self, name: str) -> None:
        secret, revision = await SECRETS.read(self._journal, name)
        if secret is not None and self._tag in secret.tags:
            self._do.offers.append(store.erasure(keys.secret(name), revision))

    async def resolved(self, member: Member, values: Mapping[str, str]) -> Member:
        """Store the secrets of a member whose definition was checked, and return it with their references."""
        containers = []
        for container in member.definition["containerDefinitions"]:
            labels: dict[str, Any] = container.get("dockerLabels") or {}
            options = options_in(labels.get(OPTIONS_LABEL, "{}"))
            changed = await self._resolved_options(container["name"], options, values)
            new_labels = {"dockerLabels": labels | {OPTIONS_LABEL: changed.label()}}
            containers.append(container if changed == options else container | new_labels)
        return replace(member, definition={**member.definition, "containerDefinitions": containers})

    async def _resolved_options(
        self, container: str, options: ContainerOptions, values: Mapping[str, str]
    ) -> ContainerOptions:
        files = []
        for file in options.secret_files:
            if file.content.startswith(OWN_SECRET):
                key = file.content.removeprefix(OWN_SECRET)
                files.append(replace(file, content=await self._store(key, _value(key, values))))
            else:
                files.append(file)
        for file in filter(is_exposed, options.files):  # Data of 1.1.0, or sent by its command
            key = f"{container}/{digest(file.path)[:8]}"
            files.append(replace(file, content=await self._store(key, file.content.encode())))
        others = tuple(file for file in options.files if not is_exposed(file))
        return replace(options, files=others, secret_files=tuple(files))

    async def _store(self, key: str, value: bytes) -> str:
        """Return the reference to a version with this value, which is added unless there is one."""
        name = f"{self._project}/compose/{self._do.cluster}/{key}"
        if name in self._stored:
            return self._stored[name]
        if len(value) > VALUE_BYTES_MAX:
            raise PlanInvalid(f"secret {name} has over {VALUE_BYTES_MAX} bytes")
        secret, revision = await SECRETS.read(self._journal, name)
        is_new = secret is None or secret.deleted_at is not None
        # Also a dry run shows whether a value is the stored one, so it needs the permission to read that.
        writes = [] if self._do.dry_run else ["CreateSecret" if is_new else "PutSecretValue"]
        await self._do.require([need_on(self._call, name, action) for action in ("GetSecretValue", *writes)])
        if secret is not None and self._tag not in secret.tags:
            raise PlanInvalid(f"secret {name} exists, and is not the project's; remove it, or rename {key}")
        if secret is None or is_new:
            secret = self._new(name)
        version = await self._version_with(secret, value) or await self._add(secret, revision, value)
        self._stored[name] = f"{arn_of(self._call, secret)}:::{version}"
        return self._stored[name]

    def _new(self, name: str) -> StoredSecret:
        try:
            return replace(new_secret(name, self._call.now(), self._call.api.rng), tags=(self._tag,))
        except NameRefused as error:
            raise PlanInvalid(f"secret {name[:200]!r}: {error}") from None

    async def _version_with(self, secret: StoredSecret, value: bytes) -> str:
        """Return the version that has a value, of those that run and the current one; "" if none has."""
        running = (secret.version(id=it.version) for it in self._running if _name_in(it) == secret.name)
        for version in dict.fromkeys(it.id for it in (*running, secret.version(stage=CURRENT)) if it):
            stored = await store.read(self._journal, keys.secret(secret.name), version)
            if stored is not None and hmac.compare_digest(stored, value):
                return version
        return ""

    async def _add(self, secret: StoredSecret, revision: int, value: bytes) -> str:
        """Offer a new version, and return its id. If there is no room, the oldest unused ones go."""
        key, now = keys.secret(secret.name), self._call.now()
        version = str(uuid.UUID(int=self._call.api.rng.getrandbits(128), version=4))
        used = {reference.version for reference in self._kept}
        unused = [old.id for old in secret.versions if old.id not in used and not old.stages]
        going = unused[: max(0, len(secret.versions) + 1 - VERSIONS_MAX)]
        kept = tuple(old for old in secret.versions if old.id not in going)
        added = SecretVersion(id=version, stages=(CURRENT,), created_at=now, is_binary=not _is_text(value))
        after = with_version(replace(secret, versions=kept, changed_at=now), added)
        self.steps.append(Step("secret", secret.name, UPDATE if secret.versions else CREATE, ""))
        gone = store.exchanged(secret, after, version, value).gone
        mutations: list[Mutation] = [Put(key, after.pack()), *(Delete(keys.sealed(key, it)) for it in gone)]
        if not secret.versions:
            mutations.append(DeleteRange(*prefix_range(keys.sealed_values(key))))
        if not self._do.dry_run:
            place = keys.sealed(key, version)
            try:
                mutations.append(Put(place, await self._journal.seal(place, value)))
            except VaultClosed as error:
                raise PlanInvalid(f"secret {secret.name} cannot be encrypted: {error}") from None
        self._do.offers.append(Offer(tuple(mutations), expect=((key, revision),)))
        return version

    def _references(self, *, with_releases: bool) -> Iterator[Reference]:
        """Yield what the services' newest deployments refer to; or all deployments, and the kept releases."""
        state = self._do.state
        services = [it.service for it in services_of(state, self._do.cluster, self._project) if is_active(it)]
        deployments = [
            it for service in services for it in service.deployments[: None if with_releases else 1]
        ]
        if with_releases and (project := self._record and self._record.record):
            members = (
                *project.earlier,
                *project.before_pull,
                *(m for r in project.releases for m in r.members),
            )
            deployments += [member.release for member in members if member.release]
        for name in dict.fromkeys(deployment.task_definition for deployment in deployments):
            if at := state.definition(name):
                yield from _references_of(at.record)


def _value(key: str, values: Mapping[str, str]) -> bytes:
    try:
        return base64.b64decode(values[key], validate=True)
    except KeyError, ValueError:
        raise PlanInvalid(f"secret {key[:200]!r} has no value in Base64") from None


def _is_text(value: bytes) -> bool:
    return value.decode(errors="replace").encode() == value


def _references_of(definition: TaskDefinition) -> Iterator[Reference]:
    for need in references.needs(definition):
        with suppress(SecretMissing):
            yield references.parse(need.value_from)


def _name_in(reference: Reference) -> str:
    """Return the name of the secret that a whole ARN refers to."""
    return reference.name.rpartition("-")[0] if reference.is_secret else reference.name
