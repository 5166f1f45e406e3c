"""Scheduling policies. A queue that has one requires share identifiers, and those take turns.

Weights, reservations and a memory of past use would be a second notion of fairness, so they are refused.
"""

from dataclasses import replace

from cluster.kinds import Kind
from cluster.offers.common import delete_if, put_if
from cluster.records.batch import SchedulingPolicy
from cluster.state import ClusterState
from journal.offers import Offer, prefix_range
from synod.api.aws import tags
from synod.api.aws.errors import invalid
from synod.api.aws.parameters import acts_on
from synod.api.batch import find
from synod.api.batch.arns import POLICY, check_new_name, name_of
from synod.api.batch.calls import NAMED_MAX, Call, check_room
from synod.api.batch.checks import Json, refuse, unsupported
from synod.api.core.calls import commits

POLICIES_MAX = 1_000

_SHARES = "fairsharePolicy.shareDistribution.shareIdentifier"
_REFUSED = """quotaSharePolicy
    fairsharePolicy(shareDecaySeconds computeReservation shareDistribution.weightFactor)"""
_AS_TEAM = "make the share identifier a team, with synod quota set IDENTIFIER"


def _fair_share(call: Call) -> Json:
    """Return the call's ``fairsharePolicy``. Raises ``ApiError`` unless it is what the scheduler does."""
    policy: Json = call.get("fairsharePolicy", {})
    refuse(call.params, {"quotaSharePolicy": "use fairsharePolicy"})
    refuse(policy, {"shareDecaySeconds": "turns follow what runs now, and past use does not count"})
    refuse(policy, {"computeReservation": f"{_AS_TEAM} --guaranteed"})
    weights = {share.get("weightFactor") for share in policy.get("shareDistribution") or ()}
    if weights - {None, 0, 1}:  # Terraform sends 0 for none
        raise unsupported("A weightFactor other than 1", f"{_AS_TEAM} --weight")
    return policy


@acts_on(f"name tags {_SHARES}", refused=_REFUSED)
async def create_scheduling_policy(call: Call) -> Json:
    name = check_new_name("name", call.get("name"))
    record = SchedulingPolicy(fairshare_policy=_fair_share(call), tags=tags.merge({}, call.get("tags", {})))

    def decide(state: ClusterState) -> Offer:
        check_room(call, Kind.SCHEDULING_POLICY, name, POLICIES_MAX)
        return put_if(Kind.SCHEDULING_POLICY.key(name), 0, record, f"{call.operation} {name}")

    await call.commit(decide)
    return {"name": name, "arn": call.arns.of(POLICY, name)}


@acts_on(f"arn {_SHARES}", refused=_REFUSED)
@commits
def update_scheduling_policy(call: Call, state: ClusterState) -> Offer:
    policy = _fair_share(call)
    name, at = find.require_policy(state, call.get("arn"))
    record = replace(at.record, fairshare_policy=policy) if call.given("fairsharePolicy") else at.record
    return put_if(Kind.SCHEDULING_POLICY.key(name), at.revision, record, f"{call.operation} {name}")


@acts_on("arn")
@commits
def delete_scheduling_policy(call: Call, state: ClusterState) -> Offer:
    name, at = find.require_policy(state, call.get("arn"))
    for queue, of_queue in find.queues(state).items():
        if of_queue.record.scheduling_policy == name:
            raise invalid(f"Scheduling policy {name} is used by job queue {queue}.")
    offer = delete_if(Kind.SCHEDULING_POLICY.key(name), at.revision, f"{call.operation} {name}")
    return offer._replace(ranges=(prefix_range(Kind.JOB_QUEUE.key()),), at=state.revision)


@acts_on("arns")
async def describe_scheduling_policies(call: Call) -> Json:
    policies = call.state.records(Kind.SCHEDULING_POLICY)
    names = dict.fromkeys(name_of(POLICY, given) for given in call.limited("arns", NAMED_MAX))
    return {
        "schedulingPolicies": [
            {"name": name, "arn": call.arns.of(POLICY, name), "tags": {}, **policies[name].record.to_map()}
            for name in names
            if name in policies
        ]
    }


@acts_on("maxResults nextToken")
async def list_scheduling_policies(call: Call) -> Json:
    names, more = call.paginate(call.state.records(Kind.SCHEDULING_POLICY))
    return {"schedulingPolicies": [{"arn": call.arns.of(POLICY, name)} for name in names], **more}
