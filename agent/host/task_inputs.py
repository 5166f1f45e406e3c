"""Gets what a task is given besides its definition: secrets, and environment files."""

import errno
import json
import os
import re
import stat
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

import trio

from agent.decide import sdk
from agent.decide.model import NOTHING_GIVEN, PREPARATION, Given, LocalTask
from agent.decide.volumes import Unfit
from agent.host.metadata_tokens import token_of
from agent.task_hooks import HookRunner
from cluster import keys
from cluster.records import ContainerDefinition, EnvironmentFile
from cluster.secrets import store
from cluster.secrets.policies import from_task, why_denied
from cluster.secrets.references import (
    CREDENTIALS,
    Need,
    SecretMissing,
    find_all,
    given_of,
    needs,
    needs_of,
    registry_secret,
)
from journal.client import Journal
from journal.errors import JournalError, PermissionDenied, VaultClosed
from journal.util.lazy import dataclass
from journal.util.text import decode_text

FILE_BYTES_MAX: Final = 1024 * 1024
LOGIN_S_MAX: Final = 3.0
"""A public image is pulled without the journal, too."""
REGION: Final = "us-east-1"
METADATA_URI: Final = "ECS_CONTAINER_METADATA_URI_V4"
_BUCKET: Final = "arn:aws:s3:::"


@dataclass(eq=False)
class Giver:
    """Of one agent. ``file_systems``: folders by name, among them those that stand for buckets."""

    journal: Journal
    cluster: str
    instance: str
    file_systems: Mapping[str, str]
    hooks: HookRunner

    async def given(self, local: LocalTask) -> Given:
        """Return all that the containers of a task are given, or why they cannot have it. Raises
        ``JournalError`` where that is not known at present."""
        try:
            given = await self.hooks.prepare(local)
        except (PermissionDenied, VaultClosed) as error:
            return Given(problem=str(SecretMissing(str(error))))
        return given if given.problem else await self.texts(local, given)

    async def texts(self, local: LocalTask, given: Given = NOTHING_GIVEN) -> Given:
        """The same, of its secrets and environment files alone."""
        try:
            secrets = await self._secrets(local, list(needs(local.definition)))
            return replace(given, texts={**secrets, **await self._files(local)})
        except SecretMissing as missing:
            return Given(problem=str(missing))
        except (PermissionDenied, VaultClosed) as error:
            return Given(problem=str(SecretMissing(str(error))))

    async def cluster_login(self, local: LocalTask, image: str) -> dict[str, str] | None:
        """Return what `synod secret login` has stored for an image's registry. A tenant does not get it."""
        name = registry_secret(self.cluster, image)
        with trio.move_on_after(LOGIN_S_MAX), suppress(SecretMissing, JournalError):
            if not local.task.confined:
                return _login_in((await self._secrets(local, [Need("", CREDENTIALS, "", name)]))[name])
        return None

    async def _secrets(self, local: LocalTask, wanted: Sequence[Need]) -> dict[str, str]:
        read = await store.reading(self.journal, [need.value_from for need in wanted])
        found = find_all(wanted, read, REGION)
        kind = keys.Kind.PREPARATION if local.is_preparation else keys.Kind.TASK
        reason = kind.key(self.cluster, self.instance, local.id.removeprefix(PREPARATION))
        texts = {}
        for value_from, place in found.items():
            if why := why_denied(place.record, read, from_task(local.id, local.task, local.definition)):
                raise SecretMissing(why)  # nodes check it too, but only for an agent with a certificate
            value = await store.read(self.journal, place.record, place.version, reason)
            if value is None:  # it was deleted since
                raise SecretMissing(f"the secret {value_from} has no value any more")
            texts[value_from] = given_of(value_from, value, wanted)
        return texts

    async def _files(self, local: LocalTask) -> dict[str, str]:
        return {name: await trio.to_thread.run_sync(self._read, name) for name in local.files}

    def _read(self, name: str) -> str:
        """Return a file of a bucket. Raises ``SecretMissing``."""
        bucket, slash, key = name.removeprefix(_BUCKET).partition("/")
        folder = self.file_systems.get(bucket)
        why = f"unable to download env file with key {key} from bucket {bucket}"
        if folder is None or not slash or not name.startswith(_BUCKET):
            raise SecretMissing(f"{why}: this agent has no directory of that name (--volume {bucket}=PATH)")
        if "\0" in key:
            raise SecretMissing(f"{why}: no file can have that name")
        try:
            data = _read_within(Path(folder).resolve(), key)
        except OSError as error:
            raise SecretMissing(f"{why}: {error.strerror}") from None
        if len(data) > FILE_BYTES_MAX:
            raise SecretMissing(f"{why}: it is over {FILE_BYTES_MAX} bytes")
        try:
            return decode_text(data)
        except ValueError:
            raise SecretMissing(f"{why}: it is not UTF-8") from None


def _read_within(root: Path, key: str) -> bytes:
    """Return up to one byte more than ``FILE_BYTES_MAX`` of a file below ``root``. Raises ``OSError``.

    What was opened is checked, not only the path: a task that mounts the bucket can swap in a link meanwhile.
    """
    outside = OSError(errno.EACCES, "it is outside of the bucket")
    path = Path(os.path.realpath(root / key))
    if not path.is_relative_to(root):
        raise outside
    descriptor = os.open(path, os.O_PATH)
    try:
        opened = Path(f"/proc/self/fd/{descriptor}")
        if not opened.readlink().is_relative_to(root):
            raise outside
        if not stat.S_ISREG(os.fstat(descriptor).st_mode):  # a pipe would be waited for for ever
            raise OSError(errno.EINVAL, "it is not a file")
        with opened.open("rb") as file:
            return file.read(FILE_BYTES_MAX + 1)
    finally:
        os.close(descriptor)


def variables_of(local: LocalTask, name: str, of_image: Sequence[str] = ()) -> dict[str, str]:
    """Return the variables of a container: those of its environment files, of which the first wins, over them
    those of its definition, and over all its secrets. ``of_image``: its image's, as ``NAME=VALUE``."""
    container, texts = local.container(name), local.given.texts
    found = dict(local.given.variables)
    for file in reversed(container.environment_files):
        found.update(_lines(file, texts))
    found.update((variable.name, variable.value) for variable in container.environment)
    found.update((secret.name, texts[secret.value_from]) for secret in container.secrets)
    own = dict(it.partition("=")[::2] for it in of_image) | found
    added = sdk.missing(local.given.sdk_settings, own)
    return found | added | sdk.relayed_queues(added, own, local.given.account)


def own_address(environment: Mapping[str, str], task: str, container: str) -> dict[str, str]:
    """Return the variable that names a container's own metadata URL, in place of the agent's ``URL#KEY``."""
    root, _, key = environment.get(METADATA_URI, "").partition("#")
    return {METADATA_URI: f"{root}/{task}~{token_of(key, task)}/{container}"} if root else {}


def login_of(local: LocalTask, container: ContainerDefinition) -> dict[str, str] | None:
    """Return what ``repositoryCredentials`` log in with at a container's registry; None: it has none.

    Raises ``Unfit``.
    """
    wanted = next((need for need in needs_of(container) if need.member == CREDENTIALS), None)
    if wanted is None:
        return None
    if login := _login_in(local.given.texts.get(wanted.value_from, "")):
        return login
    raise Unfit(f"repositoryCredentials: the secret {wanted.value_from} has no username and password")


def _login_in(secret: str) -> dict[str, str] | None:
    with suppress(ValueError, TypeError, KeyError, RecursionError):
        login = {name: json.loads(secret)[name] for name in ("username", "password")}
        if all(isinstance(value, str) and value for value in login.values()):
            return login
    return None


def _lines(file: EnvironmentFile, texts: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Yield the variables of a file: all behind the ``=`` is the value, quotes and blanks, too."""
    for line in re.split(r"[\r\n]", texts[file.value]):
        name, equals, value = line.lstrip().partition("=")
        if equals and name and not name.startswith("#"):
            yield name, value
