"""Builds the keys that ``cluster.kinds`` declares, and takes them apart. PURE."""

import hashlib
import re
from collections.abc import Callable
from datetime import UTC, datetime
from functools import lru_cache
from operator import itemgetter
from typing import Any, NamedTuple

from cluster.kinds import NAME, PLACEHOLDER, REPLICATED, digest
from cluster.kinds import Kind as Kind
from cluster.kinds import NameInvalid as NameInvalid
from cluster.kinds import check_name as check_name

CLUSTERS = Kind.CLUSTER.area
TASK_DEFINITIONS = Kind.TASK_DEFINITION.area
ACCOUNTS = Kind.ACCOUNT.area
LOG_GROUPS = Kind.LOG_GROUP.area
LOG_GROUP_DELETED = b"-deleted"
SCHEDULE_GROUPS = Kind.SCHEDULE_GROUP.area
SECRETS = Kind.SECRET.area
NAMED_SECRETS = Kind.SECRET.key()
PARAMETERS = Kind.PARAMETER.key()
BALANCERS = Kind.BALANCER.area
NAMES = Kind.REGISTRY.area
REGISTRIES = Kind.REGISTRY.key()
PREFIXES = tuple(dict.fromkeys(kind.area for kind in REPLICATED))
"""What a ``ClusterState`` follows."""

DEFAULT_CLUSTER = "default"

JOB_NAME_CHARACTERS_MAX = 128
"""As far as a name is part of the job's id."""
PRIORITY_MAX = 9_999
"""Of queued runs; the lowest is 0."""

REMEMBERED_MAX = 20_000
"""Keys of instances that are not made anew for each task; the longest unused goes first."""
PARSED_MAX = 2_048
"""The keys of a commit are parsed by the state, and again by whoever listens to it."""

_NAMES = re.compile(rb"[A-Za-z0-9_-]{1,255}(?:/[A-Za-z0-9_-]{1,255})*")
_DEFINITION = re.compile(r"([A-Za-z0-9_-]{1,255}):([1-9][0-9]{0,9})")


_OF_TASKS = {str(kind): kind for kind in (Kind.TASK, Kind.STATUS)}
_OF_INSTANCES = {
    str(kind): kind for kind in (Kind.INSTANCE, Kind.SETTINGS, Kind.CAPACITY, Kind.ALIVE, Kind.AWAY)
}


class Parsed(NamedTuple):
    """A key taken apart. What a kind has no use for is empty."""

    kind: Kind
    cluster: str = ""
    instance: str = ""
    task: str = ""
    family: str = ""
    revision: int = 0
    service: str = ""
    name: str = ""
    """Of a token, a queued run, a slot, a scheduled run, anything of balancers, or an account setting
    (``name`` or ``name/principal``)."""
    owner: str = ""
    """Of a slot, or a target that was registered by hand: its group. Of an endpoint: its registry."""
    schedule: str = ""
    job: str = ""
    framework: str = ""


@lru_cache(maxsize=REMEMBERED_MAX)
def cluster(name: str) -> bytes:
    return Kind.CLUSTER.key(name)


@lru_cache(maxsize=REMEMBERED_MAX)
def instance(cluster_name: str, instance_id: str) -> bytes:
    return Kind.INSTANCE.key(cluster_name, instance_id)


@lru_cache(maxsize=REMEMBERED_MAX)
def capacity(cluster_name: str, instance_id: str) -> bytes:
    return Kind.CAPACITY.key(cluster_name, instance_id)


@lru_cache(maxsize=REMEMBERED_MAX)
def settings(cluster_name: str, instance_id: str) -> bytes:
    return Kind.SETTINGS.key(cluster_name, instance_id)


@lru_cache(maxsize=REMEMBERED_MAX)
def alive(cluster_name: str, instance_id: str) -> bytes:
    return Kind.ALIVE.key(cluster_name, instance_id)


def away(cluster_name: str, instance_id: str) -> bytes:
    return Kind.AWAY.key(cluster_name, instance_id)


def inventory(cluster_name: str, instance_id: str) -> bytes:
    return Kind.INVENTORY.key(cluster_name, instance_id)


def volume(cluster_name: str, name: str) -> bytes:
    """Return the key of a pinned volume, whose name may hold dots, and never starts with an underscore."""
    return Kind.VOLUME.key(cluster_name, _of_volume(name))


def backup_plan(cluster_name: str, volume_name: str) -> bytes:
    return Kind.BACKUP_PLAN.key(cluster_name, _of_volume(volume_name))


def _of_volume(name: str) -> str:
    return name if NAME.fullmatch(name) else f"_{digest(name)}"


@lru_cache(maxsize=REMEMBERED_MAX)
def tasks_of(cluster_name: str, instance_id: str) -> bytes:
    """Return the prefix of all tasks that an instance should have."""
    return Kind.TASK.key(cluster_name, instance_id)


@lru_cache(maxsize=REMEMBERED_MAX)
def statuses_of(cluster_name: str, instance_id: str) -> bytes:
    """Return the prefix of all that an instance reported."""
    return Kind.STATUS.key(cluster_name, instance_id)


def task(cluster_name: str, instance_id: str, task_id: str) -> bytes:
    return tasks_of(cluster_name, instance_id) + check_name(task_id, "task").encode()


def status(cluster_name: str, instance_id: str, task_id: str) -> bytes:
    return statuses_of(cluster_name, instance_id) + check_name(task_id, "task").encode()


def within(cluster_name: str, kind: Kind) -> bytes:
    """Return the prefix of all records of a kind in a cluster: of ``instance``, ``task``, ``service``…"""
    return kind.key(cluster_name)


@lru_cache(maxsize=REMEMBERED_MAX)
def service(cluster_name: str, name: str) -> bytes:
    return Kind.SERVICE.key(cluster_name, name)


def rollout(cluster_name: str, name: str) -> bytes:
    return Kind.ROLLOUT.key(cluster_name, name)


@lru_cache(maxsize=REMEMBERED_MAX)
def service_tasks_of(cluster_name: str, name: str) -> bytes:
    """Return the prefix of a service's index: as many keys as it has tasks that have not stopped."""
    return Kind.SERVICE_TASK.key(cluster_name, name)


def service_task(cluster_name: str, name: str, task_id: str) -> bytes:
    return service_tasks_of(cluster_name, name) + check_name(task_id, "task").encode()


def token(cluster_name: str, client_token: str) -> bytes:
    """Return the key of a ``clientToken``, which may be any text."""
    return Kind.TOKEN.key(cluster_name, client_token)


def queued(cluster_name: str, run: str) -> bytes:
    """Return the key of a queued run."""
    return Kind.QUEUE.key(cluster_name, run)


@lru_cache(maxsize=REMEMBERED_MAX)
def job(cluster_name: str, job_id: str) -> bytes:
    return Kind.JOB.key(cluster_name, job_id)


def job_status(cluster_name: str, job_id: str) -> bytes:
    return job(cluster_name, job_id) + b"/status"


def open_attempt(cluster_name: str, job_id: str, task_id: str) -> bytes:
    return job(cluster_name, job_id) + b"/open/" + check_name(task_id, "task").encode()


@lru_cache(maxsize=REMEMBERED_MAX)
def attempts_of(cluster_name: str, job_id: str, step: str) -> bytes:
    """Return the prefix of a step's ended attempts, which sort by index and number."""
    return Kind.ATTEMPT.key(cluster_name, job_id, step)


def attempts_of_task(cluster_name: str, job_id: str, step: str, index: int) -> bytes:
    return attempts_of(cluster_name, job_id, step) + b"%06d/" % index


def attempt(cluster_name: str, job_id: str, step: str, index: int, number: int) -> bytes:
    return attempts_of_task(cluster_name, job_id, step, index) + b"%04d" % number


def job_id(name: str, digits: str) -> str:
    """Return the id of a job of this name. ``digits`` set it apart from the others."""
    return f"{re.sub(r'[^A-Za-z0-9_-]', '_', name[:JOB_NAME_CHARACTERS_MAX]) or 'job'}-{digits}"


def attempt_task(job_id: str, step: str, index: int, number: int) -> str:
    """Return the id of an attempt's task, the same whoever places it."""
    return digest(f"{job_id}/{step}/{index}/{number}")[:32]


@lru_cache(maxsize=REMEMBERED_MAX)
def quota(cluster_name: str, team: str) -> bytes:
    return Kind.QUOTA.key(cluster_name, team)


def charge(cluster_name: str, instance_id: str, task_id: str) -> bytes:
    return Kind.CHARGE.key(cluster_name, instance_id, task_id)


def slot(cluster_name: str, owner: str, name: str) -> bytes:
    return Kind.SLOT.key(cluster_name, owner, name)


def schedule(cluster_name: str, name: str) -> bytes:
    return Kind.SCHEDULE.key(cluster_name, name)


def schedule_group(name: str) -> bytes:
    return Kind.SCHEDULE_GROUP.key(name)


def schedule_progress(cluster_name: str, name: str) -> bytes:
    return Kind.SCHEDULE_PROGRESS.key(cluster_name, name)


def scheduled_run(cluster_name: str, name: str, run: str) -> bytes:
    """Return the key of one run, whose name (``due_name``) is when it was due."""
    return Kind.SCHEDULED_RUN.key(cluster_name, name, run)


def targets_on(cluster_name: str, instance_id: str) -> bytes:
    """Return the prefix of what balancers see of the tasks of an instance."""
    return Kind.SEEN_TARGETS.key(cluster_name, instance_id)


def seen_targets(cluster_name: str, instance_id: str, task_id: str, process: str) -> bytes:
    """Return the key of what one balancer process sees of a task."""
    return Kind.SEEN_TARGETS.key(cluster_name, instance_id, task_id, process)


def balancer(name: str) -> bytes:
    return Kind.BALANCER.key(name)


def listener(listener_id: str) -> bytes:
    return Kind.LISTENER.key(listener_id)


def target_group(name: str) -> bytes:
    return Kind.TARGET_GROUP.key(name)


def registered_target(group: str, target: str, port: int) -> bytes:
    """Return the key of a target that was registered by hand, whose id may be an address."""
    return Kind.REGISTERED_TARGET.key(group, f"{target} {port}")


def seen_registered(group: str, process: str) -> bytes:
    """Return the key of what one balancer sees of a group's targets that were registered by hand."""
    return Kind.SEEN_REGISTERED.key(group, process)


def balancer_process(process: str) -> bytes:
    return Kind.BALANCER_PROCESS.key(process)


def namespace(namespace_id: str) -> bytes:
    return Kind.NAMESPACE.key(namespace_id)


def registry(registry_id: str) -> bytes:
    return Kind.REGISTRY.key(registry_id)


def endpoints_of(registry_id: str) -> bytes:
    """Return the prefix of what was registered by hand; an endpoint's label follows it."""
    return Kind.ENDPOINT.key(registry_id)


def task_endpoint(cluster_name: str, task_id: str, registry_id: str) -> bytes:
    return Kind.TASK_ENDPOINT.key(cluster_name, task_id, check_name(registry_id, "registry"))


def aliases(cluster_name: str) -> bytes:
    return Kind.ALIASES.key(cluster_name)


def due_name(due_at: float) -> str:
    """Return the name of the run that is due at a time (seconds): ``20261220T030000Z``."""
    return datetime.fromtimestamp(due_at, UTC).strftime("%Y%m%dT%H%M%SZ")


def account_setting(name: str, principal_arn: str = "") -> bytes:
    """Return the key of an account setting: everybody's, or one principal's."""
    key = ACCOUNTS + check_name(name, "account setting").encode()
    return key + b"/" + digest(principal_arn).encode() if principal_arn else key


def log_group(name: str) -> bytes:
    """Return the key of a log group, whose name may hold slashes."""
    return Kind.LOG_GROUP.key(name)


def log_group_deletion(name: str) -> bytes:
    """Return the key that says when a log group was last deleted."""
    return Kind.LOG_GROUP_DELETION.key(name)


def secret(name: str) -> bytes:
    """Return the key of a secret, whose name may hold slashes."""
    return Kind.SECRET.key(name)


def parameter(name: str) -> bytes:
    """Return the key of a parameter. Outside a hierarchy, a leading slash makes no difference."""
    return Kind.PARAMETER.key(parameter_name(name))


def parameter_name(name: str) -> str:
    return name[1:] if name.startswith("/") and "/" not in name[1:] else name


def sealed(record: bytes, version: str) -> bytes:
    """Return the key of a value: of the secret or the parameter at the key ``record``, in that version."""
    return sealed_values(record) + digest(version)[:32].encode()


def sealed_values(record: bytes) -> bytes:
    """Return the prefix of all values that the secret or the parameter at the key ``record`` has."""
    return Kind.SECRET_VALUE.key(hashlib.sha256(record).hexdigest())


def succession(journal: str) -> bytes:
    """Return the key that says who takes the place of a journal, by its cluster id, which may be any text.

    It is for agents that have lost theirs, and in no prefix that anybody follows.
    """
    return Kind.SUCCESSION.key(journal)


def uuid_of(text: str) -> str:
    """Return an id of the form of a UUID that is always the same for a text."""
    digits = digest(text)
    return f"{digits[:8]}-{digits[8:12]}-{digits[12:16]}-{digits[16:20]}-{digits[20:32]}"


def ec2_id_of(instance: str) -> str:
    """Return the ``ec2InstanceId`` that an instance's agent registers."""
    return f"i-{uuid_of(instance).replace('-', '')[:17]}"


@lru_cache(maxsize=REMEMBERED_MAX)
def task_definition(name: str) -> bytes:
    """Return the key of ``family:revision``."""
    family, revision = split_definition(name)
    return f"taskdef/{family}/{revision}".encode()


def family(name: str) -> bytes:
    """Return the prefix of all revisions of a family."""
    return Kind.TASK_DEFINITION.key(name)


def split_definition(name: str) -> tuple[str, int]:
    """Return (family, revision) of ``family:revision``. Raises ``NameInvalid``."""
    match = _DEFINITION.fullmatch(name)
    if not match:
        raise NameInvalid(f"task definition {name!r} is not family:revision, such as web:3")
    return match[1], int(match[2])


def check_definition(name: str) -> str:
    """Return ``name``. Raises ``NameInvalid`` if it has a colon and is not ``family:revision``."""
    if ":" in name:
        split_definition(name)
    return name


def _field(kind: Kind, placeholder: str) -> str:
    """A placeholder fills the field of its name; failing that ``name`` if it is the last, else ``owner``."""
    otherwise = "name" if placeholder == kind.placeholders[-1] else "owner"
    return placeholder if placeholder in Parsed._fields else otherwise


FIELDS = {kind: tuple(_field(kind, placeholder) for placeholder in kind.placeholders) for kind in REPLICATED}
"""The fields of ``Parsed`` that each kind uses, in the order of its key."""


@lru_cache(maxsize=16)
def _layouts(segment_count: int) -> list[tuple[Kind, Callable[[list[str]], object], object, dict[str, int]]]:
    """Return each kind with so many segments, a getter of its fixed ones, those, and its fields' places."""
    layouts: list[Any] = []
    for kind in REPLICATED:
        if len(segments := kind.declared.pattern.split("/")) == segment_count:
            variable = [place for place, segment in enumerate(segments) if PLACEHOLDER.fullmatch(segment)]
            fixed_of = itemgetter(*(place for place in range(segment_count) if place not in variable))
            layouts.append(
                (kind, fixed_of, fixed_of(segments), dict(zip(FIELDS[kind], variable, strict=True)))
            )
    return layouts


@lru_cache(maxsize=PARSED_MAX)
def parse(key: bytes) -> Parsed | None:
    """Take a key apart. None unless it is of a replicated kind that this version knows."""
    if not _NAMES.fullmatch(key):
        return None
    parts = key.decode("ascii").split("/")
    # What there is most of comes first: a replica takes apart every key that is written.
    if len(parts) == 5 and parts[0] == "cluster" and (of_task := _OF_TASKS.get(parts[2])):
        return Parsed(of_task, parts[1], parts[3], parts[4])
    if len(parts) == 4 and parts[0] == "cluster" and (of_instance := _OF_INSTANCES.get(parts[2])):
        return Parsed(of_instance, parts[1], parts[3])
    match parts:
        case ["account", name, principal]:
            return Parsed(Kind.ACCOUNT, name=f"{name}/{principal}")
        case ["taskdef", name, revision]:
            is_valid = _DEFINITION.fullmatch(f"{name}:{revision}")
            return Parsed(Kind.TASK_DEFINITION, family=name, revision=int(revision)) if is_valid else None
    for kind, fixed_of, fixed, places in _layouts(len(parts)):
        if fixed_of(parts) == fixed:
            names: dict[str, Any] = {field: parts[place] for field, place in places.items()}
            return Parsed(kind, **names)
    return None
