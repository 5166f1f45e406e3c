"""Evaluates a secret's resource policy for readers outside the API: tasks, balancers, backups. PURE."""

from collections.abc import Mapping

from cluster import keys
from cluster.iam.documents import Need
from cluster.iam.resource_policies import from_service, from_user, refusal
from cluster.records import Task, TaskDefinition
from cluster.records.secrets import StoredSecret
from cluster.secrets.task_keys import task_role
from journal.security.policy import Read

READ = "secretsmanager:GetSecretValue"
BALANCER = from_service("elasticloadbalancing", "loadbalancer")
BACKUP = from_service("backup", "backup-plan")


def from_task(task_id: str, task: Task, definition: TaskDefinition) -> Mapping[str, str]:
    """Return who fetches a task's secrets: its execution role, else its task role, else ECS itself."""
    arn = (task.overrides.execution_role_arn if task.overrides else "") or definition.execution_role_arn
    if role := arn.rpartition("/")[2] or task_role(task, definition):
        return from_user(f"arn:aws:sts:::assumed-role/{role}/{task_id}", is_tls=True)
    return from_service("ecs-tasks", f"task/{task_id}")


def denial(secret: StoredSecret, action: str, caller: Mapping[str, str]) -> str:
    """Return why a secret's policy denies an action, as the end of a sentence; "" if it does not."""
    arn = f"arn:aws:secretsmanager:::secret:{secret.name}-{secret.suffix}"
    return refusal(secret.policy, Need(action, arn, caller))


def why_denied(record: bytes, read: Read, caller: Mapping[str, str]) -> str:
    """Return why a caller may not read the secret or parameter that was found at a key; "": it may."""
    if not record.startswith(keys.NAMED_SECRETS):
        return ""
    secret = StoredSecret.unpack(read(record) or b"")
    why, who = denial(secret, READ, caller), caller["Principal"].partition(":")[2]
    return why and f"AccessDeniedException: {who} is not authorized to perform: {READ} on {secret.name} {why}"
