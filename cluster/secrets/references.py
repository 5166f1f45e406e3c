"""Resolves a task definition's references to secrets and parameters to the locations of their values. PURE.

The forms of ``valueFrom`` are ECS's:

* ``arn:aws:secretsmanager:REGION:ACCOUNT:secret:NAME``, with or without the six characters that end the
  secret's ARN, and with or without ``:json-key:version-stage:version-id`` (all three, each may be empty);
* ``arn:aws:ssm:REGION:ACCOUNT:parameter/NAME``, or the parameter's name alone. Where there is no parameter of
  that name, a secret's name does as well: so who has no use for ARNs need not write any.

Region and account are whoever's: a definition from elsewhere means what is here under that name.
"""

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from cluster import keys
from cluster.arn import Arn, name_in
from cluster.codec import RecordInvalid
from cluster.records import ContainerDefinition, TaskDefinition
from cluster.records.secrets import StoredParameter, StoredSecret
from journal.security.policy import Read

CURRENT: Final = "AWSCURRENT"
CREDENTIALS: Final = "repositoryCredentials"
MOUNTED: Final = "secretMounts"
FAILED: Final = (
    "ResourceInitializationError: unable to pull secrets or registry auth:"
    " execution resource retrieval failed: "
)
"""How the reason begins that such a task stops for."""
SUFFIX: Final = re.compile(r"(.+)-([A-Za-z0-9]{6})")
"""A secret's name as its ARN has it."""


class SecretMissing(Exception):
    """A task cannot have what it refers to. The text is ECS's, and holds nothing of any secret."""

    def __init__(self, why: str) -> None:
        super().__init__(FAILED + why)


class Reference(NamedTuple):
    """What a ``valueFrom`` means."""

    value_from: str
    name: str
    """Of a parameter; or of a secret as its ARN has it, so perhaps with six characters more."""
    is_secret: bool
    """Whether it must be one of Secrets Manager's."""
    json_key: str = ""
    stage: str = ""
    version: str = ""
    region: str = ""

    @property
    def may_be_secret(self) -> bool:
        """Whether it can mean a secret: a parameter's ARN and a path do not."""
        return self.is_secret or not self.value_from.startswith(("arn:", "/"))


class Need(NamedTuple):
    """One place of a task definition that refers to a secret."""

    container: str
    member: str
    """``secrets``, ``secretOptions``, ``secretFiles``, ``secretMounts`` or ``repositoryCredentials``."""
    name: str
    """The variable, log option or file that gets the value; empty for credentials."""
    value_from: str


class Found(NamedTuple):
    """Where a value is."""

    record: bytes
    """The key of the secret's or the parameter's record."""
    version: str

    @property
    def key(self) -> bytes:
        return keys.sealed(self.record, self.version)


def needs(definition: TaskDefinition) -> Iterator[Need]:
    """Yield all that the containers of a definition refer to."""
    for container in definition.container_definitions:
        yield from needs_of(container)


def needs_of(container: ContainerDefinition) -> Iterator[Need]:
    """Yield what one container refers to."""
    for secret in container.secrets:
        yield Need(container.name, "secrets", secret.name, secret.value_from)
    if container.log_configuration is not None:
        for option in container.log_configuration.secret_options:
            yield Need(container.name, "secretOptions", option.name, option.value_from)
    for file in container.options.secret_files:
        yield Need(container.name, MOUNTED if file.is_mounted else "secretFiles", file.path, file.content)
    credentials = container.extra.get(CREDENTIALS)
    if isinstance(credentials, Mapping) and credentials.get("credentialsParameter"):
        yield Need(container.name, CREDENTIALS, "", str(credentials["credentialsParameter"]))


def registry_secret(cluster: str, image: str) -> str:
    """Return the name of the secret with a cluster's login at an image's registry."""
    host, slash, _ = image.lower().partition("/")
    is_host = slash and ("." in host or ":" in host or host == "localhost")
    if not is_host or host in ("index.docker.io", "registry-1.docker.io"):
        host = "docker.io"
    return f"synod/registry/{cluster}/{re.sub('[^a-z0-9.-]', '_', host)}"


def parse(value_from: str) -> Reference:
    """Return what a ``valueFrom`` means. Raises ``SecretMissing`` where it means nothing."""
    if selected := name_in(value_from, "secretsmanager", "secret:"):
        name, *selectors = selected.split(":")
        if name and len(selectors) in (0, 3):
            return Reference(value_from, name, True, *selectors)
        raise SecretMissing(
            f"unable to retrieve secret from asm: trying to retrieve secret with value {value_from} resulted"
            " in error: an invalid ARN format for the AWS Secrets Manager secret was specified. Specify a"
            " valid ARN and try again."
        )
    if (arn := Arn.parse(value_from)) and (path := name_in(value_from, "ssm", "parameter/")):
        return Reference(value_from, keys.parameter_name(f"/{path}"), False, region=arn.region)
    return Reference(value_from, value_from, False)


def records_of(reference: Reference) -> Iterator[bytes]:
    """Yield the keys of the records that a reference may mean; the first one that ``fits`` is meant."""
    if not reference.is_secret:
        yield keys.parameter(reference.name.partition(":")[0])
    if reference.may_be_secret:
        yield keys.secret(reference.name)
    if reference.is_secret and (match := SUFFIX.fullmatch(reference.name)):
        yield keys.secret(match[1])


def find(reference: Reference, read: Read) -> Found | None:
    """Return where the value is that a reference means, None where there is none."""
    for key in records_of(reference):
        value = read(key)
        if value is None:
            continue
        try:
            if key.startswith(keys.PARAMETERS):
                version = StoredParameter.unpack(value).version(reference.name.partition(":")[2])
                return None if version is None else Found(key, str(version.version))
            secret = StoredSecret.unpack(value)
        except RecordInvalid:
            continue  # it counts as absent, as every such record does
        if reference.name in (secret.name, f"{secret.name}-{secret.suffix}"):
            return _version(reference, key, secret)
    return None


def _version(reference: Reference, key: bytes, secret: StoredSecret) -> Found | None:
    wanted = secret.version(id=reference.version, stage=reference.stage or CURRENT)
    if wanted is None or secret.deleted_at is not None:
        return None
    if reference.version and reference.stage and reference.stage not in wanted.stages:
        return None
    return Found(key, wanted.id)


def used_since(found: Found, read: Read) -> float:
    """Return since when a value is the one that its reference gives, in seconds since the epoch."""
    value = read(found.record) or b""
    if found.record.startswith(keys.PARAMETERS):
        parameter = StoredParameter.unpack(value).version(found.version)
        return 0.0 if parameter is None else parameter.modified_at
    version = StoredSecret.unpack(value).version(id=found.version)
    return 0.0 if version is None else max(version.created_at, version.current_at)


def find_all(wanted: Iterable[Need], read: Read, region: str) -> dict[str, Found]:
    """Return where the values are, by ``valueFrom``. Raises ``SecretMissing``, which names what is missing.

    ``region``: whose parameters those are that come without an ARN, for the text.
    """
    found: dict[str, Found] = {}
    absent: dict[str, list[str]] = {}
    for value_from in dict.fromkeys(need.value_from for need in wanted):
        reference = parse(value_from)
        there = find(reference, read)
        if there is not None:
            found[value_from] = there
        elif reference.is_secret:
            raise SecretMissing(
                "unable to retrieve secret from asm: ResourceNotFoundException: The task can't retrieve the"
                f" secret with ARN '{value_from}' from AWS Secrets Manager. Check whether the secret exists"
                " in the specified Region"
            )
        else:
            absent.setdefault(reference.region or region, []).append(reference.name)
    for where, names in absent.items():
        raise SecretMissing(
            "unable to retrieve secrets from ssm: fetching secret data from SSM Parameter Store in"
            f" {where}: invalid parameters: {','.join(names)}"
        )
    return found


def given_of(value_from: str, value: bytes, wanted: Iterable[Need]) -> str:
    """As ``text_of``, but a whole value that is only mounted may be binary: it has surrogate escapes."""
    is_mounted = all(need.member == MOUNTED for need in wanted if need.value_from == value_from)
    if is_mounted and not parse(value_from).json_key:
        return value.decode(errors="surrogateescape")
    return text_of(value_from, value)


def text_of(value_from: str, value: bytes) -> str:
    """Return what a reference gives of a value. Raises ``SecretMissing``, which shows nothing of it."""
    try:
        text = value.decode()
    except UnicodeDecodeError:
        text = "\0"
    if "\0" in text:
        raise SecretMissing(f"the secret {value_from} is binary, and only text can be given to a container")
    key = parse(value_from).json_key
    if not key:
        return text
    try:
        parts: Any = json.loads(text)
    except ValueError, RecursionError:
        parts = None
    if not isinstance(parts, dict):
        raise SecretMissing(f"the secret {value_from} is not a JSON object, so it has no key {key}")
    if key not in parts:
        raise SecretMissing(f"retrieved secret from Secrets Manager did not contain json key {key}")
    part = parts[key]
    given = part if isinstance(part, str) else json.dumps(part, ensure_ascii=False)
    if re.search(r"[\x00\ud800-\udfff]", given):
        raise SecretMissing(f"the secret {value_from} is binary, and only text can be given to a container")
    return given
