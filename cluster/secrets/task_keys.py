"""Short-lived access keys of tasks, with the permissions of their task role. PURE.

A role has a secret of its own, sealed in the journal. An agent opens it for a task that has this role, and
derives keys from it; the API derives the same ones, and so knows a signature by them. Nothing is written when
a task gets keys, and they end with the task. A key's token says whose it is and until when. It is no secret:
to another token belongs another key.
"""

import base64
import binascii
import hashlib
import hmac
import re
from typing import NamedTuple

from cluster.records import Task, TaskDefinition
from cluster.records.tasks import TAKEN_IN

USERS = b"identity/user/"
"""Users of the API, and roles of tasks, by name."""
ROLE_SECRET = b"/role"
"""What follows a role's name where its sealed secret is."""
SESSION_S = 6 * 3_600
"""How long the keys of a task last. SDKs fetch new ones before that."""
FROM_IAM = b"iam:"
"""What the secret begins with of a role that IAM created. Agents can read nothing else of a role."""
RELAYED = "by=_synod-agent"
"""The header ``Forwarded`` of a task's call that its agent relays."""

_NAME = re.compile(r"[A-Za-z0-9+=,.@_-]{1,64}")


class Session(NamedTuple):
    """Whose keys are."""

    role: str
    cluster: str
    task: str
    expires_s: int
    """Since 1970."""

    @property
    def token(self) -> str:
        text = " ".join((self.role, self.cluster, self.task, str(self.expires_s)))
        return base64.urlsafe_b64encode(text.encode()).decode()

    @property
    def access_key(self) -> str:
        digest = hashlib.sha256(self.token.encode()).digest()
        return f"ASIA{base64.b32encode(digest[:10]).decode()}"

    def secret(self, role_secret: bytes) -> str:
        """Return the secret access key."""
        return base64.b64encode(hmac.digest(role_secret, self.token.encode(), "sha256")[:30]).decode()


def read_token(token: str) -> Session | None:
    """Return what a token says; None: it is none."""
    try:
        text = base64.b64decode(token, altchars=b"-_", ignorechars=b"").decode("ascii")
        role, cluster, task, expires = text.split(" ")
        session = Session(role, cluster, task, int(expires[:12]))
    except binascii.Error, ValueError:
        return None
    return session if session.token == token else None


def fetch_token(role_secret: bytes, task: str) -> str:
    """Return what a task shows its agent to get keys. No session's token has a blank, so it is no key."""
    return hmac.digest(role_secret, f"fetch {task}".encode(), "sha256").hex()


def is_name(text: str) -> bool:
    """Whether a user or a role may be called so."""
    return bool(_NAME.fullmatch(text))


def role_of(arn: str) -> str:
    """Return the name of the role that an ARN, or a name, means; empty: none."""
    name = arn.rpartition("/")[2]
    return name if is_name(name) else ""


def task_role(task: Task, definition: TaskDefinition | None) -> str:
    """Return the name of a task's role; empty: it has none, as all that agents entered themselves."""
    if task.started_by == TAKEN_IN:
        return ""
    overridden = task.overrides.task_role_arn if task.overrides else ""
    return role_of(overridden or (definition.task_role_arn if definition else ""))


def role_secret_key(role: str) -> bytes:
    """Return where a role's sealed secret is in the journal."""
    return USERS + role.encode() + ROLE_SECRET
