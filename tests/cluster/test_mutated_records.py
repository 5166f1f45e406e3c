"""No record can end a process or stop traffic.

Each record of ``examples`` is mutated in many ways. Every controller, the agent's reconciler and the
balancer's decision then run on the state, and must not raise. If the record is set aside, the tasks that
serve must also be left alone.
"""

import random
import re
from collections import Counter
from contextlib import nullcontext, suppress

import msgpack
import pytest
from structlog import ReturnLogger

from agent.decide.actions import Report, WriteDown
from agent.decide.model import ContainerState, LocalTask, Phase
from agent.decide.reconcile import reconcile
from agent.decide.view import View
from balancer.aliases import with_aliases
from balancer.aside import with_set_aside
from balancer.config import config_of
from balancer.holds import Holds
from balancer.seen import see
from balancer.wanted import Wanted, reachable, wanted_of
from cluster import keys, offers
from cluster.codec import RecordInvalid
from cluster.controller import Context
from cluster.kinds import PLACEHOLDER, REPLICATED, Kind
from cluster.messages.records import ENVELOPES, QUEUES
from cluster.ops import list_tasks
from cluster.reports.metrics import metrics_of
from cluster.state import ClusterState
from journal.offers import Delete, Offer, Put
from journal.types import Revision
from journal.versions import Record
from schedulers.main import controllers
from synod.api.auth import replays
from synod.api.aws.arns import Arns
from synod.api.bundles.upkeep import BundleUpkeep
from synod.api.cloudwatch.composite_controller import CompositeController
from synod.api.cloudwatch.store import ExpiredBuckets, ExpiredMetrics
from synod.api.core.queues import Queues
from synod.api.core.settings import ApiSettings
from synod.api.ecs.sweep import Sweep
from synod.api.events.timers import RuleTimers
from synod.api.secretsmanager.secrets import Erasure
from synod.api.sqs.upkeep import Deduplication, Upkeep
from tests.cluster.examples import BALANCER, INSTANCE, NOW, RECORDS, REGISTRY, RUN, SERVING, C
from tests.harness.sets import long
from tests.support.cluster.mutations import mutations
from tests.support.controllers import concerned, offers_of

MUTATIONS_MAX, MUTATIONS_IN_CI = 50, 1
"""Of one record; a seeded sample of them if there are more."""
READ_BY_CONTROLLERS = (
    Kind.SECRET,
    Kind.PARAMETER,
    Kind.MESSAGE_QUEUE,
    Kind.ENVELOPE,
    Kind.SENT,
    Kind.RULE,
    Kind.FIRED,
)
PACKED = {key: msgpack.packb(value) for key, value in RECORDS.items()}
PACKED[replays.SIGNATURES + b"20200101T000000Z/d"] = b"\xffnot a time"


def keys_of(kind: Kind) -> list[bytes]:
    pattern = PLACEHOLDER.sub("[^/]+", kind.declared.pattern).encode()
    found = [key for key in RECORDS if re.fullmatch(pattern, key)]
    assert found, f"tests/cluster/examples.py has no {kind}"
    return found


def state_of(changed: dict[bytes, bytes]) -> ClusterState:
    state = ClusterState()
    state.load(((key, value, Revision(1)) for key, value in (PACKED | changed).items()), Revision(1))
    return state


def run_controllers(state: ClusterState, changed: dict[bytes, bytes]) -> list[Offer]:
    made, records = [], {key: (value, Revision(1)) for key, value in (PACKED | changed).items()}
    context = Context(state, NOW, random.Random(0), records=records)
    queues = Queues()
    for key, (value, at) in records.items():
        if key.startswith((QUEUES, ENVELOPES)):
            queues._hear(ReturnLogger(), key, Record(value, at, at, 1, 0))
    for controller in (
        Upkeep(queues),
        *controllers(grace_s=0.0),
        CompositeController(),
        Sweep(ApiSettings()),
        BundleUpkeep(1.0),
        RuleTimers(Arns("r", "0"), Counter()),
    ):
        with (
            suppress(RecordInvalid) if isinstance(controller, RuleTimers) else nullcontext()
        ):  # it lists them
            made += offers_of(controller, context, concerned(controller, context, changed))
            made += offers_of(controller, context)
    for scan in (Erasure(1.0), Deduplication(), ExpiredBuckets(), ExpiredMetrics(), replays.Sweep()):
        ((prefix,),) = scan.keys(context)
        stored = (it for it in records.items() if it[0].startswith(prefix.encode()))
        made += scan.expire([(key, Record(value, at, at, 1, 0)) for key, (value, at) in stored], NOW).values()
    return made


def run_balancer(state: ClusterState, before: Wanted) -> tuple[Wanted, Holds]:
    wanted = reachable(with_set_aside(state, with_aliases(state, wanted_of(state)), before, BALANCER))
    holds = Holds(state, wanted, BALANCER)
    config_of(wanted, dict.fromkeys(wanted.groups, ()), "0.0.0.0")
    list(holds.offers(lambda target: see(wanted.groups[target.group], target, None, None), set()))
    return wanted, holds


def run_agent(state: ClusterState) -> None:
    """Take each task from unknown to written down, then let its containers run, then end."""
    tasks = state.tasks(C, instance=INSTANCE)
    named = {view.task.task_definition: state.definition(view.task.task_definition) for view in tasks}
    local: dict[str, LocalTask] = {}
    for phase in (Phase.CREATED, Phase.CREATED, Phase.RUNNING, Phase.STOPPED):
        view = View(
            desired={view.id: view.desired for view in tasks},
            reported={
                view.id: view.observed for view in tasks if view.observed and phase is not Phase.CREATED
            },
            definitions={name: at and at.record for name, at in named.items()},
            local=dict(local),
            containers={
                (id, it.name): ContainerState(phase=phase) for id in local for it in local[id].containers
            },
            wall=NOW,
        )
        for action in reconcile(view).actions:
            if isinstance(action, WriteDown):
                local[action.local.id] = action.local
            elif isinstance(action, Report):
                before = action.before and action.before.record
                task = (C, INSTANCE, action.task, action.desired.record, Revision(1))
                offers.report(*task, action.status, before=before, before_revision=Revision(1))


def check(key: bytes, value: bytes, before: Wanted) -> bool:
    """Return whether the record is set aside."""
    state = state_of({key: value})
    made = run_controllers(state, {key: value})
    wanted, holds = run_balancer(state, before)
    run_agent(state)
    list_tasks(state, C), list(metrics_of(state))
    if not state.invalid:
        return False
    assert list(state.invalid) == [key]
    written = {it.key: type(it) for offer in made for it in offer.mutations if isinstance(it, Put | Delete)}
    for task, port in SERVING.items():
        assert keys.task(C, INSTANCE, task) not in written, f"{task} is stopped"
        assert ("web", ("10.0.0.1", port)) in holds.wanted, f"{task} gets no traffic"
        if key != keys.registry(REGISTRY):
            assert written.get(keys.task_endpoint(C, task, REGISTRY)) is not Delete, f"{task} leaves DNS"
    assert wanted.listeners == before.listeners
    if keys.parse(key).kind in (Kind.TASK, Kind.SERVICE):
        assert keys.task_definition("old:1") not in written, "the record may refer to it"
    if keys.parse(key).kind is Kind.SERVICE:
        assert wanted.aliases == before.aliases and written.get(keys.aliases(C)) is not Delete
    return True


@pytest.fixture(scope="module")
def before():
    """What the balancer wants of the examples. While their state lives, others share its decoded records."""
    state = state_of({})
    yield run_balancer(state, Wanted((), {}, {}, ()))[0]


def test_the_examples_are_valid_and_of_every_kind() -> None:
    state = state_of({})
    assert state.invalid == {}
    assert {parsed.kind for parsed in filter(None, map(keys.parse, RECORDS))} == set(REPLICATED)
    assert all(kind.record.from_map(RECORDS[key]) for kind in READ_BY_CONTROLLERS for key in keys_of(kind))
    labels = " ".join(offer.label for offer in run_controllers(state, {}))
    assert all(
        word in labels
        for word in ("queue: place", "schedule", "service", "names", "rule r", "old:1", "signatures")
    ), labels


@pytest.mark.slow
@pytest.mark.parametrize("kind", [*REPLICATED, *READ_BY_CONTROLLERS])
@pytest.mark.parametrize(
    "part", [slice(MUTATIONS_IN_CI), long(slice(MUTATIONS_IN_CI, None))], ids=["first", "rest"]
)
def test_no_record_ends_a_process_or_stops_traffic(kind: Kind, part: slice, before: Wanted) -> None:
    for key in keys_of(kind):
        values = list(mutations(RECORDS[key]))
        assert check(key, b"hello", before) is kind.declared.replicated
        for value in random.Random(key).sample(values, min(len(values), MUTATIONS_MAX))[part]:
            try:
                check(key, msgpack.packb(value), before)
            except Exception as error:
                error.add_note(f"{key!r} = {value!r}")
                raise


@pytest.mark.parametrize(
    "key", [keys.instance(C, INSTANCE), keys.service(C, "web"), keys.status(C, INSTANCE, "web1")]
)
def test_a_restarted_balancer_serves_what_it_held_until_that_is_to_stop(key: bytes) -> None:
    place, nothing = ("web", ("10.0.0.1", SERVING["web1"])), Wanted((), {}, {}, ())
    assert place in run_balancer(state_of({key: b"hello"}), nothing)[1].admitted
    task = keys.task(C, INSTANCE, "web1")
    stopping = msgpack.packb({**RECORDS[task], "desiredStatus": "STOPPED"})
    assert place in run_balancer(state_of({key: b"hello", task: stopping}), nothing)[1].leaving


@pytest.mark.parametrize(
    ("key", "fields", "reason"),
    [
        (keys.schedule(C, "s"), {"startDate": NOW * 1000}, "startDate"),
        (keys.schedule(C, "s"), {"run": {**RUN, "priority": -1}}, "run: priority -1"),
        (keys.queued(C, "q1"), {"count": 2 * 10**9}, "count 2000000000"),
        (
            keys.queued(C, "q1"),
            {"overrides": {"containerOverrides": [{"name": "main", "memory": -1}]}},
            "memory",
        ),
        (keys.queued(C, "q1"), {"overrides": {"inferenceAcceleratorOverrides": ["x"]}}, "list of maps"),
        (keys.task(C, INSTANCE, "new"), {"group": "service:my app"}, "group"),
        (keys.task_definition("web:1"), {"revision": 0}, "revision: expected '1' as in the key"),
        (keys.target_group("web"), {"name": "a/b"}, "name: expected 'web'"),
        (keys.target_group("web"), {"healthyThresholdCount": 0}, "healthyThresholdCount"),
        (keys.listener("l"), {"port": 70_000}, "port"),
        (keys.instance(C, INSTANCE), {"status": "REGISTERING"}, "REGISTERING"),
        (keys.service(C, "web"), {"placementStrategy": [{"type": "cheapest"}]}, "cheapest"),
        (keys.status(C, INSTANCE, "web1"), {"lastStatus": "DEACTIVATING"}, "DEACTIVATING"),
    ],
)
def test_impossible_values_and_those_of_later_versions_are_set_aside(key, fields, reason, before) -> None:
    value = msgpack.packb(RECORDS[key] | fields)
    assert reason in state_of({key: value}).invalid[key]
    assert check(key, value, before)


def test_a_balancer_replaces_its_own_invalid_hold() -> None:
    key = keys.seen_targets(C, INSTANCE, "web1", BALANCER)
    wanted, holds = run_balancer(state_of({key: b"hello"}), Wanted((), {}, {}, ()))
    (offer,) = holds.offers(lambda target: see(wanted.groups[target.group], target, None, None), set())
    assert key in {mutation.key for mutation in offer.mutations} and key not in dict(offer.expect)
