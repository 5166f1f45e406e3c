"""Offers for clusters, task definitions, idempotency tokens and account settings. PURE."""

from dataclasses import replace

from cluster import keys
from cluster.keys import Kind
from cluster.offers.common import delete_if, label_of, put_if
from cluster.records import (
    AccountSetting,
    Cluster,
    ClusterStatus,
    ContainerDefinition,
    DefinitionStatus,
    TaskDefinition,
    Token,
)
from cluster.records.transitions import CLUSTER, DEFINITION, IllegalTransition, check
from journal.offers import Delete, DeleteRange, Offer, Put, prefix_range
from journal.types import Revision


def create_cluster(
    cluster: str,
    record: Cluster | None = None,
    *,
    before: Cluster | None = None,
    revision: Revision = Revision(0),  # noqa: B008
) -> Offer:
    """Create a cluster; rejected if it exists.

    ``before`` and ``revision``: the INACTIVE record that it replaces, where it was deleted once.
    """
    record = record or Cluster(cluster_name=cluster)
    check(CLUSTER, before.status if before else None, record.status, f"cluster {cluster}")
    if before is not None and before.status is ClusterStatus.ACTIVE:
        raise IllegalTransition(f"cluster {cluster} is ACTIVE already")
    return put_if(keys.cluster(cluster), revision, record, f"create-cluster {cluster}")


def change_cluster(old: Cluster, new: Cluster, revision: Revision) -> Offer:
    """Replace the settings, configuration or tags of a cluster whose record is at ``revision``."""
    if (new.cluster_name, new.status) != (old.cluster_name, old.status):
        raise IllegalTransition(
            f"cluster {old.cluster_name}: a change leaves its name and status as they are"
        )
    return put_if(keys.cluster(old.cluster_name), revision, new, f"change cluster {old.cluster_name}")


def delete_cluster(record: Cluster, revision: Revision, *, at: Revision) -> Offer:
    """Make a cluster INACTIVE that was seen without instances, tasks, services and work at revision ``at``.

    Its shares go with it: a later cluster of that name must not admit their teams. So do its backup
    plans, which would be missed for ever.
    """
    cluster = record.cluster_name
    check(CLUSTER, record.status, ClusterStatus.INACTIVE, f"cluster {cluster}")
    inactive = replace(record, status=ClusterStatus.INACTIVE)
    deleted = put_if(keys.cluster(cluster), revision, inactive, f"delete-cluster {cluster}")
    contents = (keys.within(cluster, kind) for kind in (Kind.INSTANCE, Kind.TASK, Kind.SERVICE, Kind.JOB))
    kinds = Kind.SHARE, Kind.QUOTA, Kind.CHARGE, Kind.HOLD, Kind.HOLD_GUARD, Kind.BACKUP_PLAN
    sharing = (keys.within(cluster, kind) for kind in kinds)
    mutations = (*deleted.mutations, *(DeleteRange(*prefix_range(prefix)) for prefix in sharing))
    return deleted._replace(mutations=mutations, ranges=tuple(map(prefix_range, contents)), at=at)


def forget_cluster(record: Cluster, revision: Revision, *, at: Revision) -> Offer:
    """Delete the record of an INACTIVE cluster that was seen empty at revision ``at``."""
    cluster = record.cluster_name
    if record.status is not ClusterStatus.INACTIVE:
        raise IllegalTransition(f"cluster {cluster} is {record.status}: its record cannot be erased")
    key = keys.cluster(cluster)
    forgotten = delete_if(key, revision, f"forget cluster {cluster}")
    return forgotten._replace(ranges=(prefix_range(key + b"/"),), at=at)


def register_task_definition(definition: TaskDefinition, *, at: Revision | None = None) -> Offer:
    """Register one revision of a family; rejected if that revision exists.

    ``at``: the revision of the state that its number was chosen from. The offer is then also rejected if the
    family has changed since, because the number may have been used and deleted in the meantime.
    """
    key = keys.task_definition(definition.name)
    offer = put_if(key, 0, definition, f"register-task-definition {definition.name}")
    if at is None:
        return offer
    return offer._replace(ranges=(prefix_range(keys.family(definition.family)),), at=at)


def change_task_definition(old: TaskDefinition, new: TaskDefinition, revision: Revision) -> Offer:
    """Deregister or delete a revision whose record is at ``revision``, or change its tags."""
    check(DEFINITION, old.status, new.status, f"task definition {old.name}")
    same = replace(
        new,
        status=old.status,
        tags=old.tags,
        deregistered_at=old.deregistered_at,
        delete_requested_at=old.delete_requested_at,
    )
    if same != old:
        raise IllegalTransition(f"task definition {old.name}: its content is immutable")
    return put_if(keys.task_definition(old.name), revision, new, f"task definition {old.name}: {new.status}")


def forget_task_definition(definition: TaskDefinition, revision: Revision) -> Offer:
    """Delete the record of a deleted revision. Only for one that is not the highest of its family."""
    if definition.status is not DefinitionStatus.DELETE_IN_PROGRESS:
        raise IllegalTransition(f"task definition {definition.name} is {definition.status}: delete it first")
    key = keys.task_definition(definition.name)
    return delete_if(key, revision, f"forget task definition {definition.name}")


def erase_task_definition(definition: TaskDefinition, revision: Revision, now: float) -> Offer:
    """Replace a deleted revision by a placeholder that only reserves its number.

    The placeholder is a valid definition, from which the next revision is counted.
    """
    placeholder = TaskDefinition(
        family=definition.family,
        revision=definition.revision,
        container_definitions=(ContainerDefinition(name="erased", image="erased"),),
        status=definition.status,
        erased_at=now,
    )
    put = Put(keys.task_definition(definition.name), placeholder.pack())
    return forget_task_definition(definition, revision)._replace(mutations=(put,))


def claim_token(cluster: str, client_token: str, token: Token) -> Offer:
    """Say what a request's token stands for; rejected if it stands for something.

    Put ``together`` with what the request does, so that it is done once.
    """
    return put_if(keys.token(cluster, client_token), 0, token, "client token")


def forget_token(key: bytes, revision: Revision) -> Offer:
    """Delete a token's record, by its key: the token itself is not known any more."""
    return delete_if(key, revision, "forget client token")


def put_account_setting(setting: AccountSetting) -> Offer:
    """Set it, whatever it was."""
    key = keys.account_setting(setting.name, setting.principal_arn)
    return Offer(mutations=(Put(key, setting.pack()),), label=label_of(f"account setting {setting.name}"))


def delete_account_setting(name: str, principal_arn: str = "") -> Offer:
    """Go back to the default; nothing happens if it was not set."""
    key = keys.account_setting(name, principal_arn)
    return Offer(mutations=(Delete(key),), label=label_of(f"delete account setting {name}"))
