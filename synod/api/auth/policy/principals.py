"""Journal records of users and roles with access keys, and the principal that makes a call. PURE.

==============================  ==============================================================
``identity/user/NAME``          what a user or a role may do, and which keys it has
``identity/user/NAME/KEY``      the secret that belongs to an access key, sealed by a vault
``identity/user/NAME/role``     the one that keys of a role's tasks are derived from
==============================  ==============================================================

Whoever tails the journal sees the first, and nothing of the second.
"""

import base64
from collections.abc import Iterable, Mapping
from fnmatch import fnmatchcase
from random import Random
from typing import Any, NamedTuple, Protocol

from cluster.codec import Record, empty_map
from cluster.containers.confinement import AS_OWNER
from cluster.iam import documents
from cluster.iam.containment import EVERYTHING, excess
from cluster.iam.documents import DocumentInvalid, Statement, Verdict, judge
from cluster.iam.reduction import NOTHING
from cluster.keys import DEFAULT_CLUSTER
from cluster.records import InstanceStatus
from cluster.secrets.task_keys import USERS, role_secret_key
from cluster.state import ClusterState
from journal.util.lazy import dataclass
from synod.api.auth.policy import advice, tenants, transfer
from synod.api.auth.policy.builtin import READY, TEAM, Builtin
from synod.api.auth.policy.needs import Need
from synod.api.auth.policy.teams import NO_TEAMS, Teams
from synod.api.aws.errors import DENIED, NO_SHARE, ApiError, invalid

KEYS_MAX = 2
"""Of one user, as in IAM: a new one beside the old one, until nobody uses that any more."""
POLICIES_MAX = 10
NEEDS_MAX = 1_000
"""Things that one call may name: more than any operation takes."""
KEY_PREFIX = "AKIASYNOD"
"""Tells a key that was removed from one that was never ours, where those of strangers are let in."""
_EVERYTHING = Need("*")
_READS = ("Describe", "List", "Get")
_STARTING_NOTHING = frozenset(
    {
        *("ecs:CreateCluster", "ecs:DeleteCluster", "ecs:DeleteService", "ecs:StopTask"),
        *("ecs:UpdateTaskProtection", "scheduler:DeleteSchedule"),
    }
)
"""Besides reads, all that a policy can allow in a cluster whose tasks run as the owner."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Attached(Record):
    """A policy that somebody has."""

    name: str
    """``admin``, ``read-only``, ``team``, or what its document is called."""
    clusters: tuple[str, ...] = ()
    """Of ``team``."""
    document: Mapping[str, Any] = empty_map()
    """Of those that are not ready: what is enforced."""
    text: str = ""
    """Of an inline policy from IAM: the document as it was written."""
    managed: str = ""
    """Of a managed policy: its ``reference``."""
    notes: tuple[str, ...] = ()
    """How what is enforced differs from what was written."""
    boundary: Mapping[str, Any] = empty_map()
    """Of a permissions boundary: what is enforced. Its ``document`` denies everything, for 0.2.0."""

    @property
    def is_boundary(self) -> bool:
        return bool(self.boundary)

    @property
    def is_from_iam(self) -> bool:
        return bool(self.text or self.managed)

    def statements(self, builtin: Builtin) -> tuple[Statement, ...]:
        """Raises ``DocumentInvalid``."""
        if self.boundary:
            return documents.boundary(documents.read(self.boundary))
        return tuple(it for document in self.documents(builtin) for it in documents.read(document))

    def documents(self, builtin: Builtin) -> list[Mapping[str, Any]]:
        if self.document:
            return [] if self.document == NOTHING else [self.document]
        if self.name == TEAM:
            return [builtin.team(cluster, self.clusters) for cluster in self.clusters]
        if self.name in READY:
            return [builtin.ready(self.name)]
        raise DocumentInvalid(f"{self.name}: the policy has no document")


@dataclass(frozen=True, slots=True, kw_only=True)
class AccessKey(Record):
    id: str
    created_at: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class User(Record):
    policies: tuple[Attached, ...] = ()
    keys: tuple[AccessKey, ...] = ()
    created_at: float = 0.0
    is_role: bool = False
    """Tasks have it by their ``taskRoleArn``, and nobody else. The other fields are a role's, from IAM."""
    trust: str = ""
    """Its trust policy; empty: one that admits tasks."""
    excludes_tasks: bool | None = None
    """What that policy comes to."""
    path: str = ""
    description: str = ""
    session_s: int | None = None
    tags: Mapping[str, str] = empty_map()

    @property
    def admits_tasks(self) -> bool:
        return self.is_role and not self.excludes_tasks

    @property
    def boundary(self) -> Attached | None:
        return next((policy for policy in self.policies if policy.is_boundary), None)

    @property
    def grants(self) -> tuple[Attached, ...]:
        """Its policies, without its boundary."""
        return tuple(policy for policy in self.policies if not policy.is_boundary)

    @property
    def notes(self) -> list[str]:
        """Where it does not have the permissions that its policies seem to give."""
        if self.excludes_tasks:
            return ["its trust policy does not admit tasks, so it grants nothing"]
        return [f"policy {policy.name}: {note}" for policy in self.policies for note in policy.notes]

    @property
    def teams(self) -> tuple[str, ...]:
        return tuple(cluster for policy in self.policies for cluster in policy.clusters)

    def statements(self, builtin: Builtin) -> tuple[Statement, ...]:
        """Return all that it is allowed and denied. Raises ``DocumentInvalid``."""
        policies = () if self.excludes_tasks else self.policies
        return tuple(statement for policy in policies for statement in policy.statements(builtin))

    def needed_to_pass(self, builtin: Builtin) -> tuple[Statement, ...]:
        """Return a role's statements, without what an operator has delegated with ``synod user``."""
        each = ((policy, it) for policy in self.policies for it in policy.statements(builtin))
        return tuple(statement for policy, statement in each if policy.is_from_iam or not statement.allows)

    def delegated(self, builtin: Builtin) -> tuple[Statement, ...]:
        """Return the statements that an operator gave it with ``synod user``."""
        policies = (policy for policy in self.policies if not policy.is_from_iam)
        return tuple(statement for policy in policies for statement in policy.statements(builtin))


class ToPass(NamedTuple):
    """The permissions that a caller must have to pass a role."""

    whole: tuple[Statement, ...]
    if_delegated: tuple[Statement, ...]
    """Enough for a caller whose ``iam:PassRole`` is from an operator."""


class HasState(Protocol):
    @property
    def state(self) -> ClusterState: ...


class Principal(NamedTuple):
    """Who makes a call."""

    name: str = ""
    """Of a user or a role; empty: the account's root, which may do everything."""
    statements: tuple[Statement, ...] = ()
    task: str = ""
    """Which task has the role."""
    key: str = ""
    """The access key by which it is known, if by one."""
    cluster: str = ""
    """Of the task."""
    teams: tuple[str, ...] = ()
    """The clusters of its team policy."""
    live: HasState | None = None
    """Where shares, and the clusters that run as the owner, are looked up, each time."""
    admitted: dict[str, tuple[str, ...]] | None = None
    """By cluster, the teams whose shares this request has relied on."""
    roles: Mapping[str, ToPass] | None = None
    """By name."""
    delegated: tuple[Statement, ...] = ()
    """Those of its statements that are from an operator."""
    all_teams: Teams = NO_TEAMS
    """Those of every user."""
    is_under_up: bool = False
    """Whether ``synod up`` has started this API process."""

    @property
    def label(self) -> str:
        """What labels of commits and the audit call it."""
        return f"{self.name}/{self.task}" if self.task else self.name or "root"

    def may(self, need: Need) -> bool:
        verdict = Verdict.ALLOWED if self is ROOT else judge(self.statements, need)
        if verdict is Verdict.ALLOWED and not self._would_be_owner(need):
            return not self._lacks_to_pass(need)
        cluster = tenants.cluster_of(need)
        if verdict is not Verdict.DENIED and self.live and (own := self._with_share(cluster)):
            if self.admitted is not None:
                self.admitted[cluster] = own
            return tenants.allows(self.live.state, own, need)
        return False

    def would_run_as_owner(self, cluster: str) -> bool:
        """Whether it is no administrator, and a cluster's unconfined tasks get the account with all keys.

        ``synod up`` starts unconfined machines on demand for every cluster that is no team's.
        """
        if self.live is None or not cluster:
            return False
        state = self.live.state
        is_unconfined = runs_as_owner(state, cluster) or (
            (self.is_under_up or runs_as_owner(state, DEFAULT_CLUSTER))
            and (cluster == DEFAULT_CLUSTER or not self.all_teams.cluster_owner(cluster))
        )
        return is_unconfined and judge(self.statements, _EVERYTHING) is not Verdict.ALLOWED

    def _would_be_owner(self, need: Need) -> bool:
        if need.action in _STARTING_NOTHING or need.action.partition(":")[2].startswith(_READS):
            return False
        return self.would_run_as_owner(tenants.cluster_of(need))

    def transferable(self) -> tuple[Statement, ...]:
        """Return the permissions that it can give to a role."""
        if self is ROOT:
            return (EVERYTHING,)
        shared = filter(self._with_share, self.live.state.cluster_names() if self.live else ())
        return tuple(transfer.transferable(self.statements, self.teams, shared))

    def _lacks_to_pass(self, need: Need) -> str:
        if need.action != "iam:PassRole" or not self.roles:
            return ""
        role = need.resource.rpartition("/")[2]
        if role == self.name or (needed := self.roles.get(role)) is None:
            return ""
        is_delegated = judge(self.delegated, need) is Verdict.ALLOWED
        return excess(needed.if_delegated if is_delegated else needed.whole, self.transferable())

    def is_member(self, team: str) -> bool:
        return any(fnmatchcase(team, pattern) for pattern in self.teams)

    def tenant_of(self, cluster: str) -> tuple[str, ...]:
        """Return its teams that have a share of a cluster; none if it owns or administers the cluster.

        If its last share is removed after it let this request in, it stays a tenant, or it would go on
        uncharged, unconfined and unfiltered.
        """
        return self._with_share(cluster) or (self.admitted or {}).get(cluster, ())

    def _with_share(self, cluster: str) -> tuple[str, ...]:
        if self.live is None or self.is_member(cluster):
            return ()
        own = tuple(filter(self.is_member, self.live.state.shares(cluster)))
        return () if own and judge(self.statements, _EVERYTHING) is Verdict.ALLOWED else own

    def is_denied(self, need: Need) -> bool:
        """Whether a Deny fits. What is outside a boundary is only not allowed."""
        return any(not it.allows and it.unless is None and it.fits(need) for it in self.statements)

    def require(self, needs: Iterable[Need], account: str) -> None:
        """Raise ``ApiError`` unless it may do all of this."""
        for number, need in enumerate(needs):
            if number == NEEDS_MAX:
                raise invalid(f"A call can name at most {NEEDS_MAX} resources.")
            if self.may(need):
                continue
            why = f"because no identity-based policy allows the {need.action} action"
            if self.is_denied(need):
                why = "with an explicit deny in an identity-based policy"
            elif judge(self.statements, need) is Verdict.DENIED:
                why = f"because no permissions boundary allows the {need.action} action"
            elif judge(self.statements, need) is Verdict.ALLOWED and self._would_be_owner(need):
                why = f"because {as_owner_refusal(tenants.cluster_of(need))}"
            elif judge(self.statements, need) is Verdict.ALLOWED:
                why = f"because the role has permissions that the caller lacks: {self._lacks_to_pass(need)}"
            elif own := self._with_share(tenants.cluster_of(need)):
                why += f". In this shared cluster, team {own[0]} may use only its own work"
                why += f", and families, services and schedules named {own[0]} or {own[0]}-*"
            elif self.teams and need.resource != "*":
                why += f". {advice.for_teams(self.teams, need)}"
            if cluster := self.lacks_share_for(need):
                why += f". The caller's team {NO_SHARE} {cluster}"
            raise self.refusal(need, account, why)

    def lacks_share_for(self, need: Need) -> str:
        """Return the cluster that a team's member tries to use as a stranger; "" if that is not the cause."""
        cluster = tenants.cluster_of(need)
        is_stranger = self.teams and not self.is_member(cluster) and not self.tenant_of(cluster)
        is_of_tenants = need.action in tenants.ON_CLUSTER or need.action in tenants.ON_OWN
        return cluster if is_stranger and is_of_tenants and not self.is_denied(need) else ""

    def refusal(self, need: Need, account: str, why: str) -> ApiError:
        what = f"is not authorized to perform: {need.action} on resource: {need.resource}"
        return ApiError(DENIED, f"User: {self.arn(account)} {what} {why}", status=403)

    def arn(self, account: str) -> str:
        if self.task:
            return f"arn:aws:sts::{account}:assumed-role/{self.name}/{self.task}"
        return f"arn:aws:iam::{account}:{f'user/{self.name}' if self.name else 'root'}"


ROOT = Principal()
ANONYMOUS = Principal("(anonymous)")


def runs_as_owner(state: ClusterState, cluster: str) -> bool:
    return any(view.status is not InstanceStatus.INACTIVE for view in state.instances_with(cluster, AS_OWNER))


def as_owner_refusal(cluster: str) -> str:
    return (
        f"`synod up` runs the tasks of cluster {cluster} as its owner, so no team can own that cluster, and"
        " only an administrator can start or change unconfined work there. Give the user or role --admin,"
        " or a --team of another name that has a share of this cluster (`synod quota set`)"
    )


def user_key(name: str) -> bytes:
    return USERS + name.encode()


def secret_key(name: str, access_key: str) -> bytes:
    return user_key(name) + f"/{access_key}".encode()


def new_key(rng: Random) -> tuple[str, str]:
    """Return a new access key's id and secret, as AWS makes them."""
    access_key = base64.b32encode(rng.randbytes(10)).decode()
    return f"{KEY_PREFIX}{access_key}"[:20], base64.b64encode(rng.randbytes(30)).decode()


def first_secret_key(name: str, user: User) -> bytes:
    """Return where the secret is that a new user or role begins with."""
    return role_secret_key(name) if user.is_role else secret_key(name, user.keys[0].id)
