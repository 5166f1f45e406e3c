"""Limits an agent to decrypting the secrets that a task or a backup on its own instance references. PURE.

The reason that it gives is the key of the task, of the preparation for one, or of the backup's run. So a
machine that was taken over shows what it was given, and nothing of what runs elsewhere.
"""

from collections.abc import Iterable

from cluster import keys
from cluster.codec import RecordInvalid
from cluster.keys import Kind
from cluster.records import Listener, Task, TaskDefinition
from cluster.records.backups import BackupRun
from cluster.records.preparations import Preparation
from cluster.records.tasks import TAKEN_IN
from cluster.secrets.policies import BACKUP, BALANCER, from_task, why_denied
from cluster.secrets.references import SecretMissing, find, needs, parse, registry_secret
from cluster.secrets.task_keys import role_secret_key, task_role
from journal.security.policy import Read


def why_not(instance: str, name: bytes, reason: bytes, read: Read) -> str:
    """Return why the agent of an instance may not open the value at the key ``name``; empty: it may.

    Agents enter tasks themselves, of journals that are lost. Whoever may do that could give a reason for
    anything, so these are no reason.
    """
    at = keys.parse(reason)
    if at is not None and at.kind is Kind.BACKUP_RUN and at.instance == instance:
        return _why_not_repository(name, reason, read)
    if at is None or at.kind not in (Kind.TASK, Kind.PREPARATION) or at.instance != instance:
        return "its reason must be a task that is placed on its own instance"
    record, at = read(reason), at._replace(task=at.task or at.service)
    if record is None:
        return f"there is no task {at.task} on its instance"
    try:
        request = Preparation.unpack(record) if at.kind is Kind.PREPARATION else None
        task = request.task if request else Task.unpack(record)
        if request and request.definition:  # a scheduler could have written anything into it
            return _why_not_for(at, task, request.definition, set(), name, read)
        definition = read(keys.task_definition(task.task_definition))
        if task.started_by == TAKEN_IN or definition is None:
            return f"task {at.task} was not placed by a scheduler"
        defined = TaskDefinition.unpack(definition)
        if defined.registered_by == TAKEN_IN:  # in the place of one that was deleted
            return f"the definition of task {at.task} was entered by an agent"
    except RecordInvalid, keys.NameInvalid:
        return f"the record of task {at.task} cannot be read"
    role = task_role(task, defined)
    if role and name == role_secret_key(role):
        return ""
    return _why_not_for(at, task, defined, {need.value_from for need in needs(defined)}, name, read)


def _why_not_for(
    at: keys.Parsed, task: Task, defined: TaskDefinition, wanted: set[str], name: bytes, read: Read
) -> str:
    """A task gets the ``wanted`` secrets, and the logins of its images' registries."""
    if not task.confined:
        wanted |= {
            registry_secret(at.cluster, container.image) for container in defined.container_definitions
        }
    if secret := _record_among(name, wanted, read):
        return why_denied(secret, read, from_task(at.task, task, defined))
    return f"task {at.task} does not refer to it"


def _why_not_repository(name: bytes, reason: bytes, read: Read) -> str:
    record = read(reason)
    try:
        run = BackupRun.unpack(record) if record else None
    except RecordInvalid:
        run = None
    if run and run.ended_at is None and (secret := _record_among(name, [run.plan.secret], read)):
        return why_denied(secret, read, BACKUP)
    return "no backup or restore in progress on its instance refers to it"


def why_not_certificate(name: bytes, reason: bytes, read: Read) -> str:
    """Return why a balancer may not open the value at the key ``name``. Its reason is a listener's key."""
    at = keys.parse(reason)
    record = read(reason) if at is not None and at.kind is Kind.LISTENER else None
    try:
        wanted = Listener.unpack(record).certificates if record else ()
    except RecordInvalid:
        wanted = ()
    if secret := _record_among(name, wanted, read):
        return why_denied(secret, read, BALANCER)
    return "its reason must be a listener whose certificate it is"


def _record_among(name: bytes, wanted: Iterable[str], read: Read) -> bytes | None:
    for value_from in wanted:
        try:
            found = find(parse(value_from), read)
        except SecretMissing:
            continue
        # In any version: it may have been exchanged since the agent looked.
        if found is not None and name.startswith(keys.sealed_values(found.record)):
            return found.record
    return None
