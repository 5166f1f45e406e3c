"""IAM's calls on virtual time, by users who are in the journal."""

import json
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from urllib.parse import unquote

import pytest
import trio

from cluster.iam import trust
from cluster.iam.documents import Need
from cluster.kinds import Kind
from cluster.records.shares import Share
from cluster.secrets.task_keys import role_secret_key
from journal.offers import Offer, Put
from synod.admin import users as operator
from synod.api.auth.gate import Auth, Gate
from synod.api.auth.limits import Shares
from synod.api.auth.policy.builtin import allow
from synod.api.auth.policy.principals import (
    AccessKey,
    Attached,
    Principal,
    ToPass,
    User,
    secret_key,
    user_key,
)
from synod.api.auth.users import follow_users
from synod.api.aws.model import load
from synod.api.console.viewer import Viewer
from synod.api.ecs.arns import EcsArns
from synod.api.iam import granting
from synod.api.iam.aws_policies import AWS_POLICIES
from synod.server.services import BUILTIN, SERVICES
from tests.support.api.callers import arn, call_of, model_of
from tests.support.api.served import CONTAINER, served
from tests.support.api.signed import NOW
from tests.support.api.wire import received

TEAM = Attached(name="team", clusters=("web",))
TASKS = json.dumps(trust.OF_TASKS)
EVENTS = TASKS.replace("ecs-tasks", "events")
EXECUTION = "arn:aws:iam::aws:policy/service-role/AmazonECSTaskExecutionRolePolicy"
OWN, FOREIGN = (allow(["sqs:SendMessage"], arn("sqs", name)) for name in ("web-jobs", "db-jobs"))
LACKS = "permissions that the caller lacks"


def document(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def deny(statement):
    return {**statement, "Effect": "Deny"}


class Caller:
    def __init__(self, app, name):
        self.app, self.name, self.journal = app, name, app.api.journal

    async def __call__(self, operation, fails="", service="iam", **params):
        """``fails``: a part of the expected error; None: any outcome."""
        [api] = [it for it in SERVICES if it.name == service]
        reply = await self.app.respond(call_of(self.name, api, operation, params))
        if fails is not None:
            assert (reply.status == 200) is (not fails) and fails in reply.body.decode(), reply.body
        return received(model_of(service, api.version), load(service).operations[operation], reply)

    async def role(self, name="web", trusting=TASKS, **more):
        return await self("CreateRole", RoleName=name, AssumeRolePolicyDocument=trusting, **more)

    async def put(self, *statements, name="p", fails=""):
        await self(
            "PutRolePolicy", fails, RoleName="web", PolicyName=name, PolicyDocument=document(*statements)
        )

    async def policy(self, *statements, name="web", **more):
        created = await self("CreatePolicy", PolicyName=name, PolicyDocument=document(*statements), **more)
        return created["Policy"]["Arn"]

    async def passes(self, fails=""):
        await trio.sleep(1)  # until the gate's replica has the role
        definition = {"family": "web", "containerDefinitions": [CONTAINER], "taskRoleArn": "role/a/web"}
        await self("RegisterTaskDefinition", fails, "ecs", **definition)

    async def role_may(self, action, resource):
        role = await operator.TABLE.get(self.journal, "web")
        return Principal("web", role.statements(BUILTIN)).may(
            Need(action, arn(action.split(":")[0], resource))
        )


@pytest.fixture
def callers(tmp_path, monkeypatch):
    @asynccontextmanager
    async def start(*statements):
        """Yield an administrator, and a member of the team web who also has ``statements``."""
        more = [Attached(name="more", document={"Statement": [it]}) for it in statements]
        async with served(tmp_path, monkeypatch, with_task=False) as (app, _):
            journal = app.api.journal
            for name, policies in {"boss": (Attached(name="admin"),), "ci": (TEAM, *more)}.items():
                user, place = User(policies=policies, keys=(AccessKey(id=name),)), secret_key(name, name)
                sealed = await journal.seal(place, b"secret")
                await journal.offer(Offer((Put(user_key(name), user.pack()), Put(place, sealed))))
            async with follow_users(journal, journal.open_sealed, BUILTIN, app.api.log) as users:
                gate = Gate(Auth.REQUIRE, users, Shares(1, 10_000, 64), lambda: NOW)
                app = replace(app, gate=gate, api=replace(app.api, teams=users.teams))
                yield Caller(app, "boss"), Caller(app, "ci")

    return start


def test_every_service_that_checks_permissions_can_be_granted():
    assert BUILTIN.services == {load(it.name).signing_name for it in SERVICES} ^ {
        *("sts", "synod", "monitoring", "cloudwatch")
    }


async def test_a_policy_of_another_account_is_not_attached_under_a_different_arn(autojump_clock, callers):
    async with callers() as (boss, _):
        parts = (await boss.policy(OWN)).split(":")
        foreign = ":".join([*parts[:4], "111122223333", parts[5]])
        await boss.role(PermissionsBoundary=foreign, fails="the account here is")
        await boss.role()
        await boss("AttachRolePolicy", "the account here is", RoleName="web", PolicyArn=foreign)


async def test_the_life_of_a_role(autojump_clock, callers):
    async with callers() as (boss, team):
        created = await team.role(Path="/a/", Description="d", Tags=[{"Key": "k", "Value": ""}])
        on_role = partial(team, RoleName="web")
        assert created["Role"]["Arn"].endswith(":role/a/web")
        assert (await on_role("GetRole"))["Role"] == created["Role"]
        await team.role(fails="EntityAlreadyExists")
        await team.role("db", Path="/web/", fails="AccessDenied")
        await team.role("web-2", PermissionsBoundary=EXECUTION + "2", fails="NoSuchEntity")
        await team.role("web-2", Path="no", fails="Path")
        await boss.role("ci", fails="A user with name ci")
        await boss("DeleteRole", "NoSuchEntity", RoleName="ci")
        await boss.role("db")
        assert (await team("ListRoles", MaxItems=1))["IsTruncated"]
        assert [it["RoleName"] for it in (await team("ListRoles", PathPrefix="/a"))["Roles"]] == ["web"]
        await on_role("UntagRole", TagKeys=["k"])
        assert not {"Tags", "Description"} & {
            *(await on_role("UpdateRoleDescription", Description=""))["Role"]
        }
        await team.put(OWN)
        shown = (await on_role("GetRolePolicy", PolicyName="p"))["PolicyDocument"]
        assert json.loads(unquote(shown)) == json.loads(document(OWN))
        twice = document(deny(OWN)).replace('"Deny"', '"Deny", "Effect": "Allow"')
        await on_role("PutRolePolicy", "MalformedPolicyDocument", PolicyName="p", PolicyDocument=twice)
        await on_role("DeleteRole", "DeleteConflict")
        await on_role("DeleteRolePolicy", PolicyName="p")
        await on_role("DeleteRole")
        assert await team.journal.get(role_secret_key("web")) is None


async def test_the_default_version_of_a_policy_is_in_effect(autojump_clock, callers):
    async with callers() as (_, team):
        await team.role()
        on_policy = partial(team, PolicyArn=await team.policy(OWN, Path="/a/"))
        for _ in range(2):
            await on_policy("AttachRolePolicy", RoleName="web")
        [listed] = (await team("ListPolicies", OnlyAttached=True))["Policies"]
        assert (
            listed["AttachmentCount"] == len((await on_policy("ListEntitiesForPolicy"))["PolicyRoles"]) == 1
        )
        for fails in ("", "", "", "", "LimitExceeded"):
            await on_policy("CreatePolicyVersion", fails, PolicyDocument=document(deny(OWN)))
        assert await team.role_may("sqs:SendMessage", "web-jobs")
        await on_policy("SetDefaultPolicyVersion", VersionId="v2")
        assert not await team.role_may("sqs:SendMessage", "web-jobs")
        await on_policy("DeletePolicyVersion", "DeleteConflict", VersionId="v2")
        await on_policy("DeletePolicyVersion", VersionId="v5")
        await on_policy("CreatePolicyVersion", PolicyDocument=document(OWN), SetAsDefault=True)
        assert await team.role_may("sqs:SendMessage", "web-jobs")
        newest, *others = (await on_policy("ListPolicyVersions"))["Versions"]
        assert (newest["VersionId"], newest["IsDefaultVersion"]) == ("v6", True)
        await on_policy("DeletePolicy", "is attached")
        await on_policy("DetachRolePolicy", RoleName="web")
        assert not await team.role_may("sqs:SendMessage", "web-jobs")
        await on_policy("DeletePolicy", "has versions")
        for version in others:
            await on_policy("DeletePolicyVersion", VersionId=version["VersionId"])
        await on_policy("DeletePolicy")
        await on_policy("GetPolicy", "NoSuchEntity")


async def test_the_policies_of_aws_apply_as_written_and_cannot_be_changed(autojump_clock, callers):
    async with callers() as (boss, _):
        listed = (await boss("ListPolicies", Scope="AWS"))["Policies"]
        assert len(listed) == len(AWS_POLICIES)
        for number, policy in enumerate(listed):
            await boss.role(f"r{number}")
            await boss("AttachRolePolicy", RoleName=f"r{number}", PolicyArn=policy["Arn"])
        assert not any(role.notes for role in (await operator.TABLE.list(boss.journal)).values())
        await boss("CreatePolicyVersion", "AccessDenied", PolicyArn=EXECUTION, PolicyDocument=document(OWN))


@pytest.mark.parametrize(
    ("statement", "is_noted"),
    [
        (allow(["sqs:*"], arn("sqs", "a"), "arn:aws:sqs:*:999999999999:b"), True),
        (allow(["ecs:*"], arn_like={"ecs:cluster": ["arn:aws:ecs:*:999999999999:cluster/a"]}), True),
        (deny(allow(["sqs:*"], "arn:aws:sqs:*:999999999999:b")), False),
        (allow(["sqs:*", "kms:*"], "arn:aws:sqs:*:1*:b", "arn:aws:kms:*:999999999999:key/1"), False),
        (allow(["iam:GetPolicy"], EXECUTION), False),
    ],
)
async def test_an_allow_in_another_account_is_noted(autojump_clock, callers, statement, is_noted):
    async with callers() as (boss, _):
        await boss.role(PermissionsBoundary=await boss.policy(statement))
        await boss.put(statement)
        notes = (await operator.TABLE.get(boss.journal, "web")).notes
        assert len(notes) == 2 * is_noted
        assert all("account 999999999999 grants nothing: this account is 123456789012" in it for it in notes)


async def test_errors_name_what_is_wrong_with_a_policy(autojump_clock, callers):
    async with callers() as (boss, _):
        await boss.role()
        without_path = EXECUTION.replace("service-role/", "")
        await boss("AttachRolePolicy", "its path is /service-role/", RoleName="web", PolicyArn=without_path)
        await boss.put(allow(["sqs:*"], "*", "jobs"), fails="or an ARN, got jobs")


async def test_a_misspelled_deny_is_refused_unless_it_is_stored(autojump_clock, callers, monkeypatch):
    misspelled, advice = deny(allow(["sqs:DeleteQeue"])), "did you mean sqs:DeleteQueue?"
    async with callers() as (boss, _):
        await boss.role()
        with monkeypatch.context() as earlier_release:
            earlier_release.setattr("synod.api.iam.wire.mistake_in", lambda _: "")
            stored = await boss.policy(OWN, misspelled)
        await boss.put(misspelled, fails=advice)
        await boss("CreatePolicy", advice, PolicyName="new", PolicyDocument=document(misspelled))
        await boss("CreatePolicyVersion", advice, PolicyArn=stored, PolicyDocument=document(misspelled))
        await boss("AttachRolePolicy", RoleName="web", PolicyArn=stored)
        assert await boss.role_may("sqs:SendMessage", "web-jobs")


async def test_no_change_gives_a_role_what_the_caller_lacks(autojump_clock, callers):
    async with callers() as (boss, team):
        await team.role()
        on_role = partial(team, RoleName="web")
        await team.put(FOREIGN, fails=f"{LACKS}: sqs:sendmessage on {arn('sqs', 'db-jobs')}")
        await on_role("AttachRolePolicy", LACKS, PolicyArn="arn:aws:iam::aws:policy/AdministratorAccess")
        await on_role("AttachRolePolicy", "iam:GetPolicy", PolicyArn=await boss.policy(OWN, name="db"))
        on_policy = partial(team, PolicyArn=await team.policy(deny(FOREIGN)))
        await on_policy("AttachRolePolicy", RoleName="web")
        await on_policy("CreatePolicyVersion", LACKS, PolicyDocument=document(FOREIGN), SetAsDefault=True)
        await boss.put(FOREIGN)  # the Deny cancels it
        await on_policy("CreatePolicyVersion", PolicyDocument=document(OWN))
        await on_policy("SetDefaultPolicyVersion", LACKS, VersionId="v2")
        await on_policy("DetachRolePolicy", LACKS, RoleName="web")
        await team.put(deny(FOREIGN), name="guard")
        await on_policy("DetachRolePolicy", LACKS, RoleName="web")  # a Deny cannot move to another policy
        await team.put(OWN, name="guard", fails=LACKS)
        await on_role("DeleteRolePolicy", LACKS, PolicyName="guard")
        assert not await team.role_may("sqs:SendMessage", "db-jobs")


async def test_a_role_that_tasks_cannot_assume_has_no_keys_and_no_permissions(autojump_clock, callers):
    async with callers() as (boss, team):
        await team.role()
        assert await team.journal.get(role_secret_key("web"))
        await team("UpdateAssumeRolePolicy", RoleName="web", PolicyDocument=EVENTS)
        await boss.put(FOREIGN)
        await team("UpdateAssumeRolePolicy", LACKS, RoleName="web", PolicyDocument=TASKS)
        assert not await team.journal.get(role_secret_key("web"))
        await boss("UpdateAssumeRolePolicy", RoleName="web", PolicyDocument=TASKS)
        assert await team.journal.get(role_secret_key("web"))


async def test_restoring_a_roles_trust_gives_it_nothing_that_a_team_added_meanwhile(autojump_clock, callers):
    async with callers() as (boss, team):
        await boss.role()
        await boss.put(FOREIGN)
        await boss.put(deny(FOREIGN), name="guard")
        on_role = partial(team, RoleName="web")
        await on_role("UpdateAssumeRolePolicy", PolicyDocument=EVENTS)
        await on_role("AttachRolePolicy", PolicyArn="arn:aws:iam::aws:policy/AdministratorAccess")
        await team.put(OWN, name="own")
        await on_role("DeleteRolePolicy", LACKS, PolicyName="guard")
        await boss("UpdateAssumeRolePolicy", RoleName="web", PolicyDocument=TASKS)
        assert await team.role_may("sqs:SendMessage", "web-jobs")
        assert not await team.role_may("sqs:DeleteQueue", "db-jobs")
        [note] = (await operator.TABLE.get(boss.journal, "web")).notes
        assert "AdministratorAccess: it grants nothing" in note


@pytest.mark.parametrize("temporary", [FOREIGN, deny(allow(["*"]))])
async def test_a_policy_cannot_rest_on_another_that_an_administrator_will_remove(
    autojump_clock, callers, temporary
):
    async with callers(deny(OWN)) as (boss, team):
        await boss.role()
        await boss.put(temporary)
        await team.put(FOREIGN, name="copy", fails=LACKS)
        await team.put(temporary, deny(OWN))  # a policy keeps what it had
        await team.put(allow(["sqs:*"], arn("sqs", "web-*")), name="own")


async def test_removing_a_deny_does_not_uncover_a_parameter_in_a_path(autojump_clock, callers):
    async with callers() as (boss, team):
        await boss.role()
        await boss.put(allow(["ssm:GetParametersByPath"], arn("ssm", "parameter/db")))
        await boss.put(deny(allow(["ssm:GetParameter"], arn("ssm", "parameter/db/key"))), name="guard")
        await team.put(OWN, name="own")
        await team("DeleteRolePolicy", LACKS, RoleName="web", PolicyName="guard")


async def test_a_deny_cannot_be_removed_under_a_broader_one(autojump_clock, callers):
    async with callers() as (boss, team):
        await boss.role()
        await boss.put(FOREIGN, OWN)
        await boss.put(deny(FOREIGN), deny(OWN), name="guard")
        await boss.put(deny(allow(["*"])), name="freeze")
        await team("DeleteRolePolicy", LACKS, RoleName="web", PolicyName="guard")
        await team.put(deny(OWN), name="guard", fails=LACKS)
        await team.put(deny(FOREIGN), name="guard")


async def test_a_role_can_be_allowed_some_streams(autojump_clock, callers):
    async with callers() as (_, team):
        await team.role()
        write = "logs:PutLogEvents"
        await team.put(allow([write], arn("logs", "log-group:/ecs/db:log-stream:app-*")), fails=LACKS)
        await team.put(allow([write], arn("logs", "log-group:/ecs/web:log-stream:app-*")))
        for stream, may in (("app-1", True), ("other", False), ("", False)):
            assert await team.role_may(write, f"log-group:/ecs/web:log-stream:{stream}") == may


async def test_a_deny_applies_to_a_log_group_as_terraform_names_it(autojump_clock, callers):
    async with callers() as (boss, _):
        await boss.role()
        await boss.put(allow(["logs:*"]), deny(allow(["logs:*"], arn("logs", "log-group:audit"))))
        assert not await boss.role_may("logs:DeleteLogGroup", "log-group:audit:log-stream:")
        assert await boss.role_may("logs:DeleteLogGroup", "log-group:audit2:log-stream:")


async def test_a_role_is_passed_only_by_those_who_have_its_permissions(autojump_clock, callers):
    async with callers() as (boss, team):
        await boss.role()
        await boss.put(FOREIGN)
        await boss.passes()
        await team.passes(LACKS)
        await team.put(OWN, name="own")  # what the role already has does not block a change
        await team("DeleteRolePolicy", RoleName="web", PolicyName="p")
        await team.passes()


async def test_an_operators_role_is_shown_and_delegated_and_only_administrators_change_it(
    autojump_clock, callers
):
    async with callers() as (boss, team):
        files = [Attached(name="a b.json", document={"Statement": [it]}) for it in (FOREIGN, deny(OWN))]
        await operator.create(boss.journal, "web", [TEAM, *files], is_role=True)
        names = (await team("ListRolePolicies", RoleName="web"))["PolicyNames"]
        assert names == ["a_b.json", "a_b.json_", "team"]
        await team.passes()
        for name in names:
            assert "sqs" in (await team("GetRolePolicy", RoleName="web", PolicyName=name))["PolicyDocument"]
            await team("DeleteRolePolicy", "an operator gave", RoleName="web", PolicyName=name)
            await boss("DeleteRolePolicy", RoleName="web", PolicyName=name)


async def test_a_team_applies_ordinary_policies(autojump_clock, callers):
    async with callers() as (_, team):
        await team.role()
        await team("AttachRolePolicy", RoleName="web", PolicyArn=EXECUTION)
        secrets = (
            arn("ssm", "parameter/web/*"),
            arn("secretsmanager", "secret:web/db-??????"),
            arn("kms", "key/1"),
        )
        await team.put(
            allow(["ssm:GetParameters", "secretsmanager:GetSecretValue", "kms:Decrypt"], *secrets),
            allow(["ssmmessages:*", "s3:*", "logs:CreateLogGroup", "logs:DescribeLogGroups"]),
            allow(["ecs:UpdateTaskProtection"], arn("ecs", "task/web/*")),
        )
        await team.passes()
        assert await team.role_may("logs:PutLogEvents", "log-group:/ecs/web:log-stream:")
        assert not await team.role_may("logs:PutLogEvents", "log-group:/ecs/db:log-stream:")
        await team.put(allow(["logs:PutLogEvents"], arn("logs", "log-group:db:*")), fails=LACKS)
        await team.put(allow(["logs:PutLogEvents", "logs:GetLogEvents"]), fails=LACKS)


def test_a_member_of_many_teams_can_give_an_execution_role_their_log_groups():
    held = replace(TEAM, clusters=tuple(f"t{number}" for number in range(50))).statements(BUILTIN)
    text, role = document(allow(granting.LOG_WRITES)), User(is_role=True)
    policy = granting.granted(Attached(name="p", text=text), text, held, BUILTIN)
    assert policy.notes
    assert not any(granting.refusals(role, replace(role, policies=(policy,)), held, BUILTIN))


async def test_a_role_does_not_shed_its_authors_restrictions(autojump_clock, callers):
    hidden, run = deny(allow(["ssm:GetParameter"], arn("ssm", "parameter/web/a"))), allow(["ecs:RunTask"])
    async with callers(deny(OWN), hidden, run) as (_, team):
        await team.role()
        await team.put(queues := allow(["sqs:*"], arn("sqs", "web-*")), fails=LACKS)
        await team.put(run)
        await team.put(queues, deny(OWN))
        await team.put(allow(["ssm:GetParametersByPath"], arn("ssm", "parameter/web")), fails=LACKS)
        await team.put(allow(["ecs:DescribeTaskDefinition"]), fails=LACKS)
        await team.put(allow(["ec2:DescribeSecurityGroups"]), fails=LACKS)
        await team.journal.offer(Offer((Put(Kind.SHARE.key("default", "web"), Share().pack()),)))
        await team.put(run, fails=LACKS)


async def test_racing_changes_that_are_each_allowed_do_not_add_up(autojump_clock, callers):
    async with callers() as (_, team):
        await team.role()
        on_policy = partial(team, fails=None, PolicyArn=await team.policy(OWN))
        version = {"PolicyDocument": document(FOREIGN), "SetAsDefault": True}
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(on_policy, "AttachRolePolicy", RoleName="web"))
            nursery.start_soon(partial(on_policy, "CreatePolicyVersion", **version))
            for number in range(20):
                nursery.start_soon(team.role, f"web-{number}")
        policy = (await on_policy("GetPolicy"))["Policy"]
        assert (policy["AttachmentCount"], policy["DefaultVersionId"]) in ((1, "v1"), (0, "v2"))


async def test_limits(autojump_clock, callers, monkeypatch):
    for name in ("roles.ROLES_MAX", "policies.POLICIES_MAX"):
        monkeypatch.setattr(f"synod.api.iam.{name}", 2)
    monkeypatch.setattr("synod.api.iam.role_policies.ATTACHED_MAX", 1)
    async with callers() as (_, team):
        await team.role()
        await team.role("web-2", fails="its share")
        await team("AttachRolePolicy", RoleName="web", PolicyArn=await team.policy(OWN))
        await team("AttachRolePolicy", "LimitExceeded", RoleName="web", PolicyArn=EXECUTION)
        await team("CreatePolicy", "its share", PolicyName="web-2", PolicyDocument=document(OWN))
        await team.put(large := {**OWN, "Sid": "a" * 6_200})
        await team.put(large, name="second", fails="LimitExceeded")
        await team("CreatePolicy", "6144 characters", PolicyName="web-2", PolicyDocument=document(large))


async def test_a_short_policy_cannot_make_a_huge_role(autojump_clock, callers, monkeypatch):
    async with callers() as (_, team):
        await team.role()
        writes = [allow(["logs:PutLogEvents"])]
        await team.put(*writes * 100, fails="1000 resources")
        monkeypatch.setattr(granting, "ROLE_BYTES_MAX", 5_000)
        await team.put(*writes * 10, fails="5000 bytes")


async def test_a_policy_needs_a_name_that_an_arn_can_hold(autojump_clock, callers):
    async with callers() as (_, team):
        await team("CreatePolicy", "PolicyName: ", PolicyName="web-é", PolicyDocument=document(OWN))


async def test_policies_that_each_repeat_their_authors_deny_go_in_any_order(autojump_clock, callers):
    async with callers(deny(OWN)) as (_, team):
        await team.role()
        for name in "ab":
            await team.put(allow(["sqs:*"], arn("sqs", "web-*")), deny(OWN), name=name)
        await team.put(allow(["sqs:*"], arn("sqs", "web-*")), name="a", fails=LACKS)
        for name in "ab":
            await team("DeleteRolePolicy", RoleName="web", PolicyName=name)


@pytest.mark.parametrize("resources", [["*"], ["*", arn("sqs", "a")], [arn("ecs", "*")]])
async def test_a_wildcard_does_not_give_a_role_what_is_filtered_for_its_author(
    autojump_clock, callers, resources
):
    async with callers(wide := allow(["ecs:Describe*"], *resources)) as (_, team):
        await team.role()
        await team.put(wide, fails=LACKS)
        await team.put(allow(["ecs:DescribeTaskDefinition"], arn("ecs", "task-definition/db:*")), fails=LACKS)
        await team.put(allow(["ecs:DescribeTaskDefinition"], arn("ecs", "task-definition/web:*")))
        await team.put(allow(["ecs:DescribeServices"], *resources))


@pytest.mark.parametrize(
    ("service", "denied", "checked"),
    [("logs", "log-group:audit", "log-group:audit:log-stream:"), ("iam", "role/apps/db", "role/db")],
)
def test_an_operators_deny_applies_to_a_resource_by_its_own_arn(service, denied, checked):
    file = Attached(name="f", document={"Statement": deny(allow(["*"], arn(service, denied)))})
    assert Principal("ci", file.statements(BUILTIN)).is_denied(Need("a:b", arn(service, checked)))


@pytest.mark.parametrize("text", ["", "from IAM"])
def test_only_an_operators_pass_role_is_enough_for_an_operators_role(text):
    admin = User(policies=(Attached(name="admin"),), is_role=True)
    roles = {"boss": ToPass(admin.statements(BUILTIN), admin.needed_to_pass(BUILTIN))}
    caller = User(policies=(Attached(name="p", text=text, document={"Statement": allow(["iam:PassRole"])}),))
    who = Principal("ci", caller.statements(BUILTIN), roles=roles, delegated=caller.delegated(BUILTIN))
    assert who.may(Need("iam:PassRole", arn("iam", "role/boss"))) is (not text)


async def test_a_team_attaches_the_policy_of_batchs_service_role(autojump_clock, callers):
    async with callers() as (_, team):
        await team.role()
        policy = "arn:aws:iam::aws:policy/service-role/AWSBatchServiceRole"
        await team("AttachRolePolicy", RoleName="web", PolicyArn=policy)
        assert await team.role_may("logs:PutLogEvents", "log-group:/aws/batch/web:log-stream:s")
        assert not await team.role_may("logs:PutLogEvents", "log-group:/aws/batch/job:log-stream:s")


async def test_a_boundary_limits_a_role_and_grants_nothing(autojump_clock, callers):
    async with callers(allow(["iam:GetPolicy"], "arn:aws:iam::*:policy/limit")) as (boss, team):
        limit = await boss.policy(allow(["sqs:*"], arn("sqs", "*-jobs")), deny(FOREIGN), name="limit")
        on_role, on_policy = partial(team, RoleName="web"), partial(boss, PolicyArn=limit)
        created = (await team.role(PermissionsBoundary=limit))["Role"]
        assert created["PermissionsBoundary"]["PermissionsBoundaryArn"] == limit

        async def queues():
            names = ("web-jobs", "web-mail", "db-jobs")
            return [name for name in names if await team.role_may("sqs:SendMessage", name)]

        assert await queues() == []
        await team.put(allow(["sqs:Send*"], arn("sqs", "web-*")))
        await team.put(FOREIGN, name="more", fails=LACKS)
        await boss.put(FOREIGN, name="more")
        assert await queues() == ["web-jobs"]
        mail = document(allow(["*"], arn("sqs", "*-mail")))
        await on_policy("CreatePolicyVersion", PolicyDocument=mail, SetAsDefault=True)
        assert await queues() == ["web-mail"]
        wide = await team.policy(allow(["*"]))
        await on_role("PutRolePermissionsBoundary", LACKS, PermissionsBoundary=wide)
        await on_role("DeleteRolePermissionsBoundary", LACKS)
        await on_role("DeleteRolePolicy", PolicyName="more")
        await on_role("DeleteRolePermissionsBoundary")
        assert await queues() == ["web-jobs", "web-mail"]
        await on_role("PutRolePermissionsBoundary", PermissionsBoundary=limit)
        await operator.set_policies(boss.journal, "web", [Attached(name="admin")])
        assert await queues() == ["web-mail"]


async def test_a_boundary_is_not_an_attachment(autojump_clock, callers):
    async with callers() as (boss, team):
        await operator.create(boss.journal, "dba", [replace(TEAM, clusters=("db",))], is_role=False)
        await trio.sleep(1)  # until the gate's replica has the team
        for name in ("db", "operators"):
            await team.role(PermissionsBoundary=await boss.policy(OWN, name=name), fails="iam:GetPolicy")
        on_policy = partial(team, PolicyArn=(limit := await team.policy(OWN)))
        await team.role(PermissionsBoundary=limit)
        await on_policy("AttachRolePolicy", RoleName="web")
        assert await team.role_may("sqs:SendMessage", "web-jobs")
        for fails in ("", "NoSuchEntity"):
            await on_policy("DetachRolePolicy", fails, RoleName="web")
        assert not (await team("ListAttachedRolePolicies", RoleName="web"))["AttachedPolicies"]
        [listed] = (await team("ListPolicies", PolicyUsageFilter="PermissionsBoundary"))["Policies"]
        assert (listed["AttachmentCount"], listed["PermissionsBoundaryUsageCount"]) == (0, 1)
        for usage, count in (("PermissionsBoundary", 1), ("PermissionsPolicy", 0)):
            entities = await on_policy("ListEntitiesForPolicy", PolicyUsageFilter=usage)
            assert len(entities["PolicyRoles"]) == count
        await on_policy("DeletePolicy", "the boundary of role web")
        await team("DeleteRole", RoleName="web")
        await on_policy("DeletePolicy")


async def test_a_simulation_decides_as_calls_are_decided(autojump_clock, callers):
    async with callers() as (boss, team):
        role = (await boss.role(Path="/a/", PermissionsBoundary=await boss.policy(OWN)))["Role"]["Arn"]
        await boss.put(allow(["sqs:*"]), deny(FOREIGN))
        queues = [arn("sqs", name) for name in ("web-jobs", "db-jobs", "other")]
        asked = {"PolicySourceArn": role, "ActionNames": ["sqs:SendMessage"], "ResourceArns": queues}
        simulate = partial(team, "SimulatePrincipalPolicy", **asked)

        async def decisions(**more):
            return [it["EvalDecision"] for it in (await simulate(**more))["EvaluationResults"]]

        assert await decisions() == ["allowed", "explicitDeny", "implicitDeny"]
        assert await decisions(PolicyInputList=[document(deny(OWN))], MaxItems=1) == ["explicitDeny"]
        inside = [document(allow(["*"], arn_like={"ecs:cluster": ["*"]}))]
        entry = {"ContextKeyName": "ecs:Cluster", "ContextKeyValues": [arn("ecs", "cluster/a")]}
        for entries, last in (([], "implicitDeny"), ([entry], "allowed")):
            each = await decisions(PermissionsBoundaryPolicyInputList=inside, ContextEntries=entries)
            assert each[-1] == last
        await simulate("AccessDenied", PolicySourceArn=role.replace("role/a/web", "user/boss"))
        await simulate("NoSuchEntity", PolicySourceArn=role + "-2")
        await simulate("PolicyInputList.1: Statement", PolicyInputList=["{}"])
        await simulate("1000 pairs", ActionNames=["sqs:a"] * 400)
        await simulate("ResourcePolicy is not supported", ResourcePolicy="{}")


def test_a_listing_shows_only_what_is_inside_a_boundary():
    text = document(allow(["ecs:*"], arn("ecs", "service/web/?")))
    role = User(policies=(Attached(name="admin"), granting.as_boundary(Attached(name="b"), text, BUILTIN)))
    viewer = Viewer(Principal("web", role.statements(BUILTIN)), EcsArns("us-east-1", "123456789012"), "web")
    assert list(filter(viewer.sees("services"), ["a", "ab"])) == ["a"]
