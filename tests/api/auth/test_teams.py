"""No team owns another's names."""

from contextlib import suppress
from itertools import permutations

import pytest
import trio

from cluster.containers.confinement import tenant_refusal
from cluster.containers.images import built_name
from cluster.iam.documents import Statement, Verdict, judge
from cluster.ops import ClusterError
from cluster.records import ContainerDefinition, TaskDefinition
from journal.offers import Offer, Put
from synod.admin import users
from synod.api.auth.policy.builtin import allow
from synod.api.auth.policy.needs import Need
from synod.api.auth.policy.principals import Attached, Principal, User, user_key
from synod.api.auth.policy.teams import overlap
from synod.api.ecs.log_groups import owns
from synod.api.logs.groups import owner_of
from synod.server.services import BUILTIN
from tests.agent.world import world
from tests.support.api.tenants import Refused, allowing, shared_cluster


def team(*clusters):
    return Attached(name="team", clusters=clusters)


def test_two_teams_are_refused_exactly_where_their_policies_share_a_name():
    names = ("web", "web-", "web-staging", "web-staging-2", "web-stage", "web_staging", "webs", "my-web")
    needs = [Need("ssm:GetParameter", f"arn:aws:ssm:a:1:parameter/{name}/db") for name in names]
    owned = {
        name: {need.resource for need in needs if Principal("x", team(name).statements(BUILTIN)).may(need)}
        for name in names
    }
    for one, other in permutations(names, 2):
        assert bool(overlap("a", {"a": [one], "b": [other]})) == bool(owned[one] & owned[other]), (one, other)


@pytest.mark.parametrize(
    ("one", "other", "is_refused"),
    [
        ("web", "web", False),
        ("web web-staging", "web-staging", False),
        ("web web-staging", "web", True),
        ("web*", "web", False),
        ("*", "web-staging", False),
        ("web-*", "web", True),
        ("*-prod", "web", True),
        ("db-*", "web", False),
    ],
)
def test_what_a_user_was_given_outright_is_no_overlap(one, other, is_refused):
    teams = {"a": one.split(), "b": other.split()}
    assert bool(overlap("a", teams)) is bool(overlap("b", teams)) is is_refused


async def test_two_operators_at_once_cannot_make_teams_overlap(tmp_path, autojump_clock):
    names = ("web", "web-staging", "db")

    async def give(name):
        with suppress(ClusterError):
            await users.set_policies(here.journal, name, [team(name)])

    async with world(tmp_path) as here:
        await here.journal.offer(Offer(tuple(Put(user_key(name), User().pack()) for name in names)))
        async with trio.open_nursery() as nursery:
            for name in names:
                nursery.start_soon(give, name)
        given = {name for name, user in (await users.TABLE.list(here.journal)).items() if user.teams}
        assert given in ({"db", "web"}, {"db", "web-staging"})


@pytest.mark.parametrize(
    ("name", "group", "is_owned"),
    [
        ("pay", "/aws/batch/pay", True),
        ("pay", "/aws/ecs/pay/api", True),
        ("pay", "/aws/batch/payroll", False),
        ("job", "/aws/batch/job", False),
        ("j*", "/aws/batch/job", False),
        ("job", "/ecs/job", True),
    ],
)
def test_a_teams_log_groups(name, group, is_owned):
    need = Need("logs:GetLogEvents", f"arn:aws:logs:a:1:log-group:{group}:log-stream:")
    assert Principal("x", team(name).statements(BUILTIN)).may(need) is owns(name, group) is is_owned


async def test_a_refusal_states_the_rule_for_its_kind(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as it:
        for action, parameter, refused, advice, allowed in (
            ("CreateCluster", "clusterName", "data-prod", "only the cluster data: use that", "data"),
            (
                "servicediscovery:CreateHttpNamespace",
                "Name",
                "data",
                "data.internal, data.local",
                "data.local",
            ),
            ("logs:CreateLogGroup", "logGroupName", "/data", "or /aws/batch/: use", "/aws/batch/data"),
            ("sqs:CreateQueue", "QueueName", "data_q", "queues named data or data-", "data-q"),
            ("events:CreateEventBus", "Name", "bus", "event buses.* named data", "data"),
        ):
            with pytest.raises(Refused, match=advice):
                await it.aws("data", action, **{parameter: refused})
            await it.aws("data", action, **{parameter: allowed})
        with pytest.raises(Refused, match="Teams do not have this permission"):
            await it.aws("data", "DeleteCapacityProvider", capacityProvider="data")


async def test_a_metric_filter_takes_the_permission_to_search_every_stream(tmp_path, autojump_clock):
    def without(group):
        deny = allow(["logs:Filter*"], f"arn:aws:logs:*:*:log-group:{group}:log-stream:s") | {
            "Effect": "Deny"
        }
        return [team("data"), Attached(name="deny", document={"Statement": [deny]})]

    others = {"blind": [allowing("logs:Put*", "cloudwatch:*")], "partly": without("data"), "ok": without("x")}
    metric = {"metricNamespace": "data", "metricName": "m", "metricValue": "1"}
    params = {
        "logGroupName": "data",
        "filterName": "f",
        "filterPattern": "x",
        "metricTransformations": [metric],
    }
    async with shared_cluster(tmp_path, agents="a", schedulers=0, others=others) as it:
        await it.aws("data", "logs:CreateLogGroup", logGroupName="data")
        await it.aws("ok", "logs:PutMetricFilter", **params)
        for caller in ("blind", "partly"):
            with pytest.raises(Refused, match="logs:FilterLogEvents"):
                await it.aws(caller, "logs:PutMetricFilter", **params)


@pytest.mark.parametrize(
    ("family", "image", "is_allowed"),
    [
        ("data-web", built_name("data", "web", "0" * 64), True),
        ("data-worker", built_name("data", "web", "0" * 64), True),
        ("data-worker", built_name("data", "My_Web", "0" * 64), True),
        ("data-web", built_name("shop", "web", "0" * 64), False),
        ("data-web", built_name("data-eng", "web", "0" * 64), False),
        ("data-web", built_name("data-eng", "My_Web", "0" * 64), False),
        ("data-web", "synod.invalid/shop-web@sha256:" + "0" * 64, False),
        ("data-web", "sha256:0a", False),
        ("data-web", "shop/web:1", True),
    ],
    ids=lambda value: str(value)[:30],
)
def test_a_tenant_runs_only_its_own_built_images(family, image, is_allowed):
    container = ContainerDefinition(name="app", image=image, memory=16)
    definition = TaskDefinition(family=family, revision=1, container_definitions=(container,))
    assert (tenant_refusal(definition, "data", ["data-eng"]) is None) is is_allowed
    assert ("one of team data-eng" in str(tenant_refusal(definition, "data", ["data-eng"]))) is (
        "data-eng" in image
    )


async def test_a_tenants_tasks_and_quota_have_the_log_groups_that_it_owns(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a", schedulers=0, others={"job": [team("job")]}) as it:
        for name, is_owned in (("data", True), ("job", False)):
            logs = {"logDriver": "awslogs", "options": {"awslogs-group": f"/aws/batch/{name}"}}
            await it.define(name, container={"logConfiguration": logs})
            assert (tenant_refusal(it.state.definition(f"{name}:1").record, name) is None) is is_owned
            assert (owner_of(it.app.api, f"/aws/batch/{name}") == name) is is_owned


@pytest.mark.parametrize(("group", "verdict"), [("g", Verdict.DENIED), ("other", Verdict.SILENT)])
def test_a_deny_of_one_stream_covers_a_read_of_its_whole_group(group, verdict):
    deny = Statement(False, ("logs:getlogevents",), ("arn:aws:logs:*:*:log-group:g:log-stream:secret",))
    assert (
        judge([deny], Need("logs:GetLogEvents", f"arn:aws:logs:a:1:log-group:{group}:log-stream:")) is verdict
    )
