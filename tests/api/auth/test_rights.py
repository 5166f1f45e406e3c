"""Policies, and what it takes to give a task something. ``test_matrix`` has every operation."""

from types import SimpleNamespace
from typing import Any

import pytest

from cluster import keys
from cluster.iam import documents
from cluster.iam.documents import DocumentInvalid, Verdict, judge
from cluster.records import ContainerDefinition, Secret, TaskDefinition
from cluster.state import ClusterState
from journal.types import Revision
from synod.api import ecs, elbv2
from synod.api.auth.policy.needs import Need
from synod.api.auth.policy.principals import Attached, User
from synod.api.auth.policy.teams import NO_TEAMS
from synod.api.core.calls import Call, Service
from synod.api.ecs.log_groups import is_foreign
from synod.server.services import BUILTIN

ACCOUNT = "123456789012"


def needs_of(service: Service[Any], operation: str, state: ClusterState, given: Any) -> list[Need]:
    api: Any = SimpleNamespace(live=SimpleNamespace(state=state), teams=NO_TEAMS)
    params, arns = {"cluster": "web", **given}, service.arns("eu-west-1", ACCOUNT)
    return list(
        service.rights[operation](Call(api=api, operation=operation, params=params, arns=arns, here=""))
    )


def allowed(document: dict[str, Any], *needs: Need) -> bool:
    return all(judge(documents.read(document), need) is Verdict.ALLOWED for need in needs)


def arn(resource: str, service: str = "ecs") -> str:
    return f"arn:aws:{service}:eu-west-1:{ACCOUNT}:{resource}"


def test_log_groups_are_a_teams_by_their_name() -> None:
    def may(group: str) -> bool:
        return allowed(
            BUILTIN.team("web"), Need("logs:GetLogEvents", arn(f"log-group:{group}:log-stream:", "logs"))
        )

    assert all(map(may, ("web", "/ecs/web", "web/api", "/ecs/web/api")))
    assert not any(map(may, ("webs", "/ecs/webs", "/ecs/my-web", "db", "/ecs/db/web")))


@pytest.mark.parametrize(
    ("teams", "group", "cluster", "is_refused"),
    [
        ("web db", "/ecs/web", "db", True),
        ("web db", "web-api", "db", True),
        ("web db", "/aws/ecs/web/api", "web", False),
        ("web db", "/ecs/webs", "db", False),
        ("web db", "/ecs/web", "operators", False),
        ("web db *", "/ecs/web", "db", True),
        ("web-* db", "/ecs/web-a", "web-b", False),
        ("web web-staging", "/ecs/web-staging", "web-staging", False),
        ("web web-staging", "/ecs/web", "web-staging", True),
    ],
)
def test_a_teams_log_group_takes_no_lines_of_another_teams_cluster(
    teams: str, group: str, cluster: str, is_refused: bool
) -> None:
    assert is_foreign(teams.split(), group, cluster) is is_refused


def statement(**fields: Any) -> dict[str, Any]:
    return {"Statement": {"Effect": "Allow", "Action": "*", "Resource": "*", **fields}}


def test_who_gives_tasks_a_role_must_be_allowed_to() -> None:
    container = ContainerDefinition(name="main", image="a", memory=64)
    role = f"arn:aws:iam::{ACCOUNT}:role/web-api"
    definition = TaskDefinition(
        family="a", revision=1, container_definitions=(container,), task_role_arn=role
    )
    state = ClusterState()
    state.load([(keys.task_definition("a:1"), definition.pack(), Revision(1))], Revision(1))
    given = {"taskDefinition": "a"}
    for name in ("RunTask", "StartTask", "CreateService", "UpdateService"):
        assert needs_of(ecs.SERVICE, name, state, given)[-1] == Need("iam:PassRole", role)
    given = {"taskRoleArn": "arn:aws:iam::1:role/a/boss"}
    run = {"taskDefinition": "a", "overrides": given}
    for name, params in (("RegisterTaskDefinition", given), ("RunTask", run)):
        needs = needs_of(ecs.SERVICE, name, state, params)
        assert needs[-1] == Need("iam:PassRole", f"arn:aws:iam::{ACCOUNT}:role/boss")
        assert not allowed(BUILTIN.team("web"), *needs)
    assert allowed(BUILTIN.team("web"), Need("iam:PassRole", role))


@pytest.mark.parametrize(
    "form",
    ["{}-password", "/{}/url:1", arn("secret:{}/a:key::", "secretsmanager"), arn("parameter/{}", "ssm")],
)
@pytest.mark.parametrize("owner", ["web", "db"])
def test_a_team_gives_its_tasks_its_own_secrets_only(form: str, owner: str) -> None:
    secrets = (Secret(name="A", value_from=form.format(owner)),)
    container = ContainerDefinition(name="main", image="a", memory=64, secrets=secrets)
    definition = TaskDefinition(family="web", revision=1, container_definitions=(container,))
    state = ClusterState()
    state.load([(keys.task_definition("web:1"), definition.pack(), Revision(1))], Revision(1))
    for name in ("RunTask", "StartTask", "CreateService", "UpdateService"):
        needs = needs_of(ecs.SERVICE, name, state, {"taskDefinition": "web"})
        assert allowed(BUILTIN.team("web"), *needs) is (owner == "web"), name


def test_deny_beats_allow_beats_silence() -> None:
    deny = statement(Effect="Deny", Action="ecs:Delete*")["Statement"]
    both = documents.read({"Version": "2012-10-17", "Statement": [deny, statement()["Statement"]]})
    assert judge(both, Need("ecs:DeleteCluster", arn("cluster/web"))) is Verdict.DENIED
    assert judge(both[::-1], Need("ECS:deletecluster", arn("cluster/web"))) is Verdict.DENIED
    assert judge(both, Need("ecs:ListClusters")) is Verdict.ALLOWED
    assert judge(both[:1], Need("ecs:ListClusters")) is Verdict.SILENT


@pytest.mark.parametrize(
    ("pattern", "fits"),
    [
        (arn("task/web/*"), True),
        (arn("task/*"), True),
        ("arn:aws:ecs:*:*:*", True),
        (arn("task/we?/1"), True),
        (arn("task/w"), False),
        (arn("task/[w]eb/1"), False),
        ("arn:aws:ecs:us-east-1:*:task/*", True),
        ("arn:aws:ecs::*:task/*", False),
        ("arn:*:task/web/1:*:*:*", False),
    ],
)
def test_resources(pattern: str, fits: bool) -> None:
    assert (
        allowed(statement(Resource=["arn:a:b:c:d:e", pattern]), Need("ecs:StopTask", arn("task/web/1")))
        is fits
    )


@pytest.mark.parametrize("kind", ["ArnEquals", "ArnLike"])
def test_a_condition_must_fit_and_its_key_be_there(kind: str) -> None:
    inside = statement(Condition={kind: {"ecs:cluster": arn("cluster/web")}})
    assert allowed(inside, Need("ecs:RunTask", "*", {"ecs:cluster": arn("cluster/web")}))
    assert not allowed(inside, Need("ecs:RunTask", "*", {"ecs:cluster": arn("cluster/db")}))
    assert not allowed(inside, Need("ecs:ListClusters"))


def test_many_stars_come_to_an_end() -> None:
    assert not allowed(statement(Resource=arn("a*" * 900 + "b")), Need("ecs:StopTask", arn("a" * 20_000)))


@pytest.mark.parametrize(
    ("document", "why"),
    [
        ([], "the document: expected an object"),
        ({}, "Statement: expected a list of 1 to"),
        ({"Version": "2020-01-01", "Statement": []}, "Version: expected 2012-10-17"),
        ({"Statement": [1]}, r"Statement\[0\]: expected an object"),
        (statement(Effect="allow"), r"Statement\[0\].Effect: expected Allow or Deny"),
        (statement(NotAction="*"), r"Statement\[0\].NotAction: not supported"),
        (
            statement(Action=["ecs:*", "RunTask"]),
            r"Statement\[0\].Action\[1\]: 'RunTask' is not a valid action",
        ),
        (statement(Action=[]), r"Statement\[0\].Action: expected a string"),
        (statement(Resource=5), r"Statement\[0\].Resource: expected a string of"),
        (statement(Resource="web"), r"Statement\[0\].Resource: 'web' is neither"),
        (
            statement(Condition={"StringLike": {}}),
            r"Condition.StringLike: not supported; .* ArnEquals, ArnLike",
        ),
        (
            statement(Condition={"ArnLike": {"aws:SourceIp": "*"}}),
            r"ArnLike.'aws:SourceIp': only ecs:cluster",
        ),
        (statement(Condition={"ArnLike": {"ecs:cluster": "web"}}), r"ArnLike.ecs:cluster: 'web' is neither"),
    ],
)
def test_wrong_documents_are_refused_with_the_place(document: Any, why: str) -> None:
    with pytest.raises(DocumentInvalid, match=why):
        documents.read(document)


def test_users_keep_their_policies() -> None:
    given = (Attached(name="team", clusters=("web",)), Attached(name="mine", document=statement()))
    user = User.unpack(User(policies=given).pack())
    assert len(user.statements(BUILTIN)) == len(documents.read(BUILTIN.team("web"))) + 1
    with pytest.raises(DocumentInvalid, match="has no document"):
        User(policies=(Attached(name="gone"),)).statements(BUILTIN)


@pytest.mark.parametrize("owner", ["web", "db"])
def test_a_team_routes_only_with_its_own_groups_and_certificates(owner: str) -> None:
    def may(service: Service[Any], operation: str, /, **given: Any) -> bool:
        return allowed(BUILTIN.team("web"), *needs_of(service, operation, ClusterState(), given))

    group = arn(f"targetgroup/{owner}-a/1", "elasticloadbalancing")
    listener = arn("listener/app/web/1/2", "elasticloadbalancing")
    assert {
        may(ecs.SERVICE, "UpdateService", service="a", loadBalancers=[{"targetGroupArn": group}]),
        may(elbv2.SERVICE, "CreateRule", ListenerArn=listener, Actions=[{"TargetGroupArn": group}]),
        may(
            elbv2.SERVICE,
            "ModifyListener",
            ListenerArn=listener,
            Certificates=[{"CertificateArn": f"{owner}-tls"}],
        ),
    } == {owner == "web"}
