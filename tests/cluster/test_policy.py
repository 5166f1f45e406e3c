"""What each role may do with the cluster's records: the page says it, and the rules do it."""

from collections.abc import Callable
from dataclasses import replace
from functools import cache
from itertools import product
from random import Random
from typing import Any

import pytest

from cluster import keys, offers
from cluster.access import policy, roles, upgrades
from cluster.access.policy import CONDITIONS, Roles
from cluster.access.roles import BINDINGS, Write
from cluster.offers.succession import TAKEN_IN
from cluster.records import (
    Alive,
    Cluster,
    ContainerInstance,
    DefinitionStatus,
    InstanceStatus,
    LastStatus,
    Rollout,
    Service,
    ServiceTask,
    Slot,
    StopCode,
    TaskStatus,
    attributes,
    resources,
)
from cluster.records.pools import MACHINE_ATTRIBUTE
from journal.errors import PermissionDenied
from journal.offers import (
    Adjust,
    Delete,
    DeleteRange,
    LeaseGrant,
    LeaseRevoke,
    Mutation,
    Offer,
    Put,
    SetAdd,
    offer_to_raw,
    prefix_range,
)
from journal.security.grants import grant_of
from journal.security.identity import Role, identity
from journal.security.policy import Caller
from journal.types import Revision
from synod.api.auth.policy.principals import AccessKey, User, user_key
from tests.journal.security import roles_page
from tests.support.cluster.records import DEFINITION, INSTANCE, TAKEN, TASK

ROLES = Roles()
NAMES = ("a1", "x")
LINE = b"cluster/prod/service/web/task/t"


@cache
def caller(role: Role | str, name: str = "a1") -> Caller:
    grant = grant_of([b"shop/"]) if role == Role.APP else None
    return Caller(identity("test", role, name, grant), "127.0.0.1:1", True)


def may(who: Caller, *mutations: Mutation, space: dict[bytes, bytes] | None = None, **stands: Any) -> str:
    """Return why not; ``stands``: on what the offer does."""
    return ROLES.may_offer(who, [offer_to_raw(1, Offer(mutations, **stands))], (space or {}).get)


# -- the page and the rules are the same -----------------------------------------------


def test_the_page_has_the_rules():
    page = {(line.role, line.keys, line.how, line.only) for line in roles_page.lines()}
    rules = {
        (role, write.keys, frozenset(write.how.split()), write.only)
        for role, writes in roles.WRITES.items()
        for write in writes
    }
    reads = {(role, read, frozenset(("read",)), "") for role, found in roles.READS.items() for read in found}
    assert page == rules | reads


def test_the_page_has_the_calls():
    calls = {name.partition("/")[2]: roles for name, roles in roles.CALLS.items()}
    for generic in ("Check", "Watch", "ServerReflectionInfo"):
        assert calls.pop(generic) == frozenset(Role)
    calls |= {"Status": roles.CALLS["Journal/Status"], "Admin/Status": roles.CALLS["Admin/Status"]}
    assert roles_page.calls() == calls


KEYS = [
    *(
        f"cluster/prod/{kind}/{name}{rest}"
        for kind in keys.Kind
        for name in NAMES
        for rest in ("", "/", "/t", "/a1", "/rollout", "/task/t", "/task/t/u")
    ),
    *(f"{first}/a1{rest}" for first in ("cluster", "taskdef", "account") for rest in ("", "/1", "/1/2")),
    *("loggroup/1", "secret/db", "succession/1", "identity/clusters/agent/a1"),
    *("greeting", "clusters", "/", "\n"),
]
ENDED = replace(DEFINITION, registered_by=TAKEN_IN, status=DefinitionStatus.INACTIVE)
OF_A_POOL = ContainerInstance(registered_resources=(), attributes=attributes({MACHINE_ATTRIBUTE: "m"}))
REGISTERED = {keys.instance("prod", name): OF_A_POOL.pack() for name in NAMES}


@cache
def allowed_value(key: bytes) -> bytes:
    if key == b"cluster/a1":
        return Cluster(cluster_name="a1").pack()
    if key.startswith(b"cluster/prod/instance/"):
        return OF_A_POOL.pack()
    return (TAKEN if b"/task/" in key else replace(ENDED, family="a1")).pack()


MUTATIONS: dict[str, Callable[[bytes], Mutation]] = {
    "put": lambda key: Put(key, allowed_value(key)),
    "change": lambda key: Adjust(key, {"cpu": 1}),
    "delete": Delete,
}


@cache
def lines_about_keys(role):
    own = [line for line in roles_page.lines() if line.role is role and line.only != "as a provider"]
    return {(name, key): [it for it in own if it.means(key, name)] for name, key in product(NAMES, KEYS)}


@cache
def who_writes(how, key, find=policy._who_writes):
    """A part of a refusal's wording that is dear, and the same for every caller."""
    return tuple(find(how, key))


@pytest.mark.slow
@pytest.mark.parametrize("role", Role)
def test_each_role_writes_what_the_page_says(role, monkeypatch):
    monkeypatch.setattr(policy, "_who_writes", who_writes)
    about = lines_about_keys(role)
    for ((name, key), lines), how, is_new in product(about.items(), sorted(MUTATIONS), (True, False)):
        wanted = {how, "create"} if is_new and how == "put" else {how}
        # What an offer stands on must be readable, too.
        is_readable = any("read" in line.how for line in lines)
        said = any(wanted & line.how for line in lines) and (is_readable or not is_new)
        expect = ((key.encode(), 0),) if is_new else ()
        why = may(caller(role, name), MUTATIONS[how](key.encode()), space=REGISTERED, expect=expect)
        assert (not why) == said, f"{how} {key!r} by {role}/{name}: {why or 'allowed'}"


@pytest.mark.parametrize("role", Role)
def test_each_role_reads_what_the_page_says(role):
    """A key by itself, and all that begins with it."""
    lines = [line for line in roles_page.lines() if line.role is role and "read" in line.how]
    for name, key in product(NAMES, KEYS):
        who, point = caller(role, name), key.encode()
        assert (not ROLES.may_read(who, point, point + b"\0")) == any(line.means(key, name) for line in lines)
        if not ROLES.may_read(who, *prefix_range(point)):
            for inside in ("", "x", "/x", "/x/y"):
                assert any(line.means(key + inside, name) for line in lines), (
                    f"{key}{inside} by {role}/{name}"
                )


def test_a_range_ends_where_its_prefix_does():
    agent = caller("agent")
    start, end = prefix_range(keys.tasks_of("prod", "a1"))
    assert not ROLES.may_read(agent, start, end)
    assert not ROLES.may_read(agent, start + b"t1", end)
    for reaches_out in ((start, b""), (start, end + b"x"), (start[:-1], end), (b"", end), (b"", b"")):
        assert ROLES.may_read(agent, *reaches_out)
    api = caller("api")
    assert not may(api, DeleteRange(*prefix_range(b"cluster/")))
    assert may(api, DeleteRange(b"cluster/", b"identity/z"))
    assert may(caller("scheduler"), DeleteRange(*prefix_range(b"cluster/prod/queue/")))


# -- what goes on every day goes on ----------------------------------------------------

CONNECT = offers.connect(
    "prod",
    "a1",
    Alive(incarnation="1"),
    lease=0,
    ttl_ms=9000,
    registration=Revision(1),
    at=Revision(1),
    grant=False,
)
STOPPED = TaskStatus(last_status=LastStatus.STOPPED)
PLACED = offers.place("prod", "a1", "t", TASK, at=Revision(5))
SERVICE = Service(service_name="web", task_definition="web:1", desired_count=1)


@pytest.mark.parametrize(
    ("role", "offer"),
    [
        ("agent", offers.create_cluster("prod")),
        ("agent", offers.register_instance("prod", "a1", INSTANCE)),
        (
            "agent",
            offers.change_instance(
                "prod", "a1", INSTANCE, replace(INSTANCE, registered_resources=resources(9, 9)), Revision(3)
            ),
        ),
        ("agent", CONNECT),
        (
            "agent",
            offers.report(
                "prod", "a1", "t", TASK, Revision(5), STOPPED, before=None, before_revision=Revision(0)
            ),
        ),
        ("agent", offers.forget("prod", "a1", "t", Revision(5), STOPPED, Revision(6))),
        ("agent", offers.take_in("prod", "a1", "t", TASK)),
        ("agent", offers.take_in_definition(DEFINITION, 0.0)),
        ("scheduler", PLACED),
        (
            "scheduler",
            offers.stop(
                "prod", "a1", "t", TASK, Revision(5), code=StopCode.USER_INITIATED, reason="", now=0.0
            ),
        ),
        (
            "scheduler",
            offers.abandon(
                "prod", "a1", "t", TASK, Revision(5), code=StopCode.USER_INITIATED, reason="", now=0.0
            ),
        ),
        ("scheduler", offers.change_service("prod", SERVICE, replace(SERVICE, desired_count=2), Revision(5))),
        (
            "scheduler",
            offers.put_rollout(
                "prod",
                "web",
                Rollout(deployments=()),
                before=None,
                revision=Revision(0),
                service_revision=Revision(5),
            ),
        ),
        ("scheduler", offers.note_away("prod", "a1", 0.0, registration=Revision(5))),
        ("scheduler", offers.note_back("prod", "a1", Revision(5))),
        ("scheduler", offers.dequeue("prod", "q", Revision(5))),
        (
            "scheduler",
            offers.fill_slot(
                "prod", "mine", "s", Slot(instance="a1", task="t"), TASK, Revision(0), at=Revision(5)
            ),
        ),
        ("scheduler", Offer((Delete(keys.slot("prod", "mine", "s")),))),
        ("api", offers.delete_account_setting("name")),
    ],
    ids=lambda value: value.label if isinstance(value, Offer) else value,
)
def test_what_programs_offer_today_is_allowed(role, offer):
    space = {LINE: ServiceTask(instance="a1", deployment="d").pack()}
    assert ROLES.may_offer(caller(role), [offer_to_raw(1, offer)], space.get) == ""


# -- one by one --------------------------------------------------------------------------


def test_an_agent_ends_only_lines_of_its_own_tasks():
    others = {LINE: ServiceTask(instance="a2", deployment="d").pack()}
    assert "may not delete service task records" in may(caller("agent"), Delete(LINE), space=others)
    assert may(caller("agent"), Delete(LINE), space={LINE: b"no record"})
    assert not may(caller("agent", "a2"), Delete(LINE), space=others)


def test_an_agent_enters_no_definition_that_something_could_be_started_of():
    key = keys.task_definition("web:1")
    assert may(caller("agent"), Put(key, DEFINITION.pack()), expect=((key, 0),))
    unmarked = replace(DEFINITION, status=DefinitionStatus.INACTIVE)
    assert may(caller("agent"), Put(key, unmarked.pack()), expect=((key, 0),))
    assert may(caller("agent"), Put(key, b"no record"), expect=((key, 0),))


@pytest.mark.parametrize(("name", "revision"), [("web:7", 1), ("db:1", 1), ("web:9999999999", 9_999_999_999)])
def test_an_agent_enters_no_definition_that_blocks_the_next_revision(name, revision):
    key = keys.task_definition(name)
    assert may(caller("agent"), Put(key, replace(ENDED, revision=revision).pack()), expect=((key, 0),))


def test_a_scheduler_changes_only_the_status_of_a_pools_machine():
    who, key = caller(Role.SCHEDULER), keys.instance("prod", "a1")
    drained = replace(OF_A_POOL, status=InstanceStatus.DRAINING)
    by_hand = replace(OF_A_POOL, attributes=())
    assert not may(who, Put(key, drained.pack()), space=REGISTERED)
    assert may(who, Put(key, replace(drained, address="10.0.0.9").pack()), space=REGISTERED)
    assert may(who, Put(key, replace(drained, attributes=()).pack()), space={key: by_hand.pack()})
    assert may(who, Put(key, drained.pack()), space={key: by_hand.pack()})
    assert may(who, Put(key, drained.pack()))


def test_the_api_writes_roles_and_no_users():
    api, key, role = caller("api"), user_key("ci"), User(is_role=True)
    for mutation in (Put(key, role.pack()), Delete(key)):
        assert not may(api, mutation) and not may(api, mutation, space={key: role.pack()})
        assert may(api, mutation, space={key: User().pack()})
    for value in (User().pack(), replace(role, keys=(AccessKey(id="A"),)).pack(), b"no record"):
        assert may(api, Put(key, value))
    assert may(api, Put(key + b"/AKIA", b"secret"))


def test_an_agent_creates_only_bare_clusters():
    key = keys.cluster("prod")
    configured = Cluster(cluster_name="prod", service_connect_defaults={"namespace": "mine"})
    for value in (configured.pack(), Cluster(cluster_name="other").pack(), b"no record"):
        assert may(caller("agent"), Put(key, value), expect=((key, 0),))


def test_what_may_only_be_created_cannot_be_deleted_by_a_lease():
    agent, key = caller("agent"), keys.cluster("a1")
    assert agent.identity
    assert may(agent, Put(key, allowed_value(key), agent.identity.new_lease(Random(1))), expect=((key, 0),))


def test_an_agent_enters_no_task_that_somebody_else_could_have_placed():
    """It would be a reason to open any secret, and to end any line of a service."""
    key = keys.task("prod", "a1", "t")
    for task in (TASK, replace(TASK, group="family:web"), replace(TASK, started_by=TAKEN_IN)):
        assert may(caller("agent"), Put(key, task.pack()), expect=((key, 0),))
    assert may(caller("agent"), Put(key, b"no record"), expect=((key, 0),))


def test_conditions_tell_nobody_what_they_may_not_read():
    """A receipt has the value of the key that was in the way."""
    own = Put(keys.alive("prod", "a1"), b"")
    other = keys.task("prod", "a2", "t")
    for stands in ({"reads": (other,)}, {"expect": ((other, 7),)}, {"ranges": (prefix_range(b"account/"),)}):
        assert "may not read" in may(caller("agent"), own, **stands)


def test_leases_are_used_by_whose_they_are():
    rng = Random(1)
    agent, other = caller("agent"), caller("agent", "a2")
    assert agent.identity and other.identity
    lease, key = other.identity.new_lease(rng), keys.alive("prod", "a1")
    for mutation in (LeaseGrant(lease, 9_000), LeaseRevoke(lease), Put(key, b"", lease)):
        assert "may not use another identity's lease" in may(agent, mutation)
        assert "may not use another identity's lease" in may(caller("scheduler"), LeaseRevoke(lease))
        assert not may(caller("api"), LeaseRevoke(lease))
    own = agent.identity.new_lease(rng)
    assert not may(agent, LeaseGrant(own, 9_000), Put(key, b"", own), LeaseRevoke(own))


def test_bound_to_clusters():
    binding = BINDINGS + b"scheduler/a1"
    space = {binding: b"prod staging"}
    scheduler, put = caller("scheduler"), Put(keys.queued("prod", "q"), b"")
    assert not may(scheduler, put, space=space)
    assert not may(scheduler, put)
    why = may(scheduler, Put(keys.queued("dev", "q"), b""), space=space)
    assert why.startswith("scheduler/a1 may not put queue records (cluster/dev/queue/q): it is bound to")
    assert why.endswith("the clusters prod, staging")
    assert may(scheduler, put, space={binding: b""})
    assert not may(caller("scheduler", "a2"), Put(keys.queued("dev", "q"), b""), space=space)
    assert may(scheduler, Put(binding, b"dev"), space=space), "nobody unbinds itself"


def test_refusals_name_who_what_and_which_role_would_do():
    task = keys.status("prod", "a2", "t")
    assert may(caller("agent"), Put(task, b"")) == (
        "agent/a1 may not put status records (cluster/prod/status/a2/t): agent/a2, api, node and operator may"
    )
    assert may(caller("reader"), SetAdd(b"\x1b[31mred", "f", (1,))) == (
        "reader/a1 may not change records of other kinds (\\x1b[31mred): node and operator may"
    )
    assert ROLES.may_call(caller("reader"), "/synod.admin.v1.Admin/Compact") == (
        "reader/a1 may not call Admin/Compact: node and operator may"
    )


def test_what_no_table_names_is_for_operators():
    assert ROLES.may_call(caller("api"), "/synod.new.v1.New/Thing")
    assert not ROLES.may_call(caller("operator"), "/synod.new.v1.New/Thing")


# -- holes that are planted, and found ---------------------------------------------------

HOLES = {
    "a prefix too wide": (Role.AGENT, Write("cluster/{cluster}/status/**", "put delete")),
    "one more kind": (Role.SCHEDULER, Write("cluster/{cluster}/capacity/*", "put change")),
    "another instance": (Role.AGENT, Write("cluster/{cluster}/alive/*", "put")),
    "a role that only reads": (Role.READER, Write("cluster/**", "put")),
}


@pytest.mark.slow
@pytest.mark.parametrize("hole", HOLES)
def test_planted_holes_are_found(hole, monkeypatch):
    role, write = HOLES[hole]
    monkeypatch.setitem(roles.WRITES, role, (*roles.WRITES[role], write))
    policy._rights.cache_clear()
    try:
        with pytest.raises(AssertionError):
            test_each_role_writes_what_the_page_says(role, monkeypatch)
    finally:
        policy._rights.cache_clear()


def test_a_scheduler_is_no_provider_by_itself():
    why = may(caller(Role.SCHEDULER), Put(b"identity/revoked/agent/x", b"{}"))
    assert why.endswith("node and operator may")


@pytest.mark.parametrize("condition", CONDITIONS)
def test_conditions_that_are_forgotten_are_found(condition, monkeypatch):
    monkeypatch.setitem(policy.CONDITIONS, condition, lambda _name, _mutation, _read: True)
    with pytest.raises(AssertionError):
        test_an_agent_ends_only_lines_of_its_own_tasks()
        test_an_agent_creates_only_bare_clusters()
        test_the_api_writes_roles_and_no_users()
        test_a_scheduler_changes_only_the_status_of_a_pools_machine()
        test_a_scheduler_is_no_provider_by_itself()
        test_an_agent_enters_no_definition_that_something_could_be_started_of()
        test_an_agent_enters_no_task_that_somebody_else_could_have_placed()


def test_agents_share_compiled_rules_and_none_gets_anothers_keys() -> None:
    patterns = ["cluster/{cluster}/task/{self}/**", "alive/{self}"]
    roles.Keys(patterns, "first")
    compiled = roles._compiled.cache_info().misses
    own = roles.Keys(patterns, "a.b")
    assert roles._compiled.cache_info().misses == compiled
    assert own.has(b"alive/a.b") and own.have(b"cluster/c/task/a.b/", b"cluster/c/task/a.b0")
    assert not any(map(own.has, (b"alive/first", b"alive/axb", b"alive/a.bc", b"alive/a", b"x\0alive/x")))
    assert not own.have(b"cluster/c/task/a.b/", b"cluster/c/task/a.c")


def test_a_refusal_of_an_unknown_kind_says_to_finish_the_upgrade():
    unknown = PermissionDenied(may(caller(Role.API), Put(b"future/a", b"")))
    assert upgrades.with_advice(unknown).endswith(upgrades.ADVICE)
    foreign = PermissionDenied(may(caller(Role.AGENT), Put(b"future/a", b"")))
    assert upgrades.with_advice(foreign) == str(foreign) != ""
