"""Schedules and rules that run a definition's newest revision unconfined: its author decides what runs."""

from typing import Any, NamedTuple

from cluster.arn import cluster_in
from cluster.records import events
from cluster.records.events import Rule, TargetPayer
from cluster.state import ClusterState
from journal.client import Journal
from journal.offers import prefix_range
from synod.api.auth.policy.charging import denied
from synod.api.auth.policy.principals import as_owner_refusal
from synod.api.core.calls import Call


class Follower(NamedTuple):
    label: str
    cluster: str
    family: str
    is_of_batch: bool = False
    """Then ``family`` is a job definition's name."""


async def on_all_buses(journal: Journal) -> list[Rule]:
    stored = (await journal.scan(*prefix_range(events.ALL_RULES))).items
    return [rule for _, at in stored if (rule := events.readable(Rule, at.value))]


async def followers(journal: Journal, state: ClusterState) -> list[Follower]:
    found: list[Follower] = []
    for rule in await on_all_buses(journal):
        for name, target in rule.targets.items():
            payer, label = rule.payers.get(name, TargetPayer()), f"target {name} of rule {rule.name}"
            task = target.get("EcsParameters", {}).get("TaskDefinitionArn", "").rpartition("/")[2]
            # A job definition's number is used again after it was deleted, so naming one does not help.
            job = target.get("BatchParameters", {}).get("JobDefinition", "").rpartition("/")[2]
            clusters = cluster_in(target["Arn"]) or payer.cluster, *payer.other_clusters
            if not payer.confined and (family := task or job.partition(":")[0]):
                found += (Follower(label, cluster, family, not task) for cluster in clusters)
    for cluster in state.cluster_names():
        for name, view in state.schedules(cluster).items():
            if (run := view.schedule.run) and not run.confined:
                found.append(Follower(f"schedule {name}", cluster, run.task_definition))
    return [it for it in found if ":" not in it.family]


async def check_new_revision(call: Call[Any], family: str, *, is_of_batch: bool = False) -> None:
    """Raise ``ApiError`` if the caller's revision would be run as the owner of ``synod up``."""
    if call.who.live is None or not any(map(call.who.would_run_as_owner, call.state.cluster_names())):
        return
    for it in await followers(call.api.journal, call.state):
        if (it.family, it.is_of_batch) == (family, is_of_batch) and call.who.would_run_as_owner(it.cluster):
            why = f"A schedule or rule would run this revision of {family}: {as_owner_refusal(it.cluster)}"
            raise denied(f"{why}. Or register it under another name.")
