"""A Deny whose action matches nothing is refused; what real policies have is not."""

import json
import re
from pathlib import Path

import pytest

import synod
from synod.api.aws.actions import WITHOUT_OPERATION, mistake_in
from synod.server.services import BUILTIN
from tests.api.virtual import Client, Failed
from tests.support.api.served import served


def denying(*actions, element="Action", effect="Deny"):
    return {"Statement": [{"Effect": effect, element: list(actions), "Resource": "*"}]}


@pytest.mark.parametrize("element", ["Action", "NotAction"])
@pytest.mark.parametrize(
    ("action", "advice"),
    [
        ("sqs:DeleteQeue", "did you mean sqs:DeleteQueue?"),
        ("ecs:Delte*", "matches no action"),
        ("ecs:StopTask?", "did you mean ecs:StopTask?"),
        ("ecs:StopTask ", "did you mean ecs:StopTask?"),
        ("ecs:[", "correct or remove it"),
        ("sq?:GetSecretValue", "matches no action"),
        ("synod:Rest", "did you mean synod:Reset?"),
        ("sqs:DeleteMessageBatch", "checked as sqs:DeleteMessage"),
        ("secretmanager:GetSecretValue", "did you mean secretsmanager?"),
        ("sqs:Delete*Batch", "checked as sqs:DeleteMessage"),
        ("sqz:*", "did you mean sqs?"),
        ("elbv2:DeleteListener", "did you mean elasticloadbalancing?"),
    ],
)
def test_a_deny_that_would_miss_is_named(element, action, advice):
    mistake = mistake_in(denying("ecs:RunTask", action, element=element))
    assert mistake.startswith(f"Statement[0].{element}: {action!r}") and advice in mistake
    assert not mistake_in(denying(action, element=element, effect="Allow"))


def test_real_actions_pass_whether_or_not_they_are_served():
    actions = """* ECS:stoptask ecs:*Task? iam:CreateUser logs:Unmask sts:AssumeRole sqs:SendMessage
        sqs:SendMessageBatch elasticloadbalancing:CreateLoadBalancerListeners s3:DeleteBucket ecr:* sns:*
        eks:DeleteCluster states:* ssmmessages:* ec2messages:* aws-portal:* sms:* elasticfilesystem:Client*"""
    assert not mistake_in(denying(*actions.split()))


@pytest.mark.parametrize("document", [None, [], {}, {"Statement": [1]}, denying(1, None, [], "")])
def test_other_mistakes_are_left_to_the_documents_reader(document):
    assert not mistake_in(document)


def test_every_action_that_the_api_checks_can_be_denied():
    assert WITHOUT_OPERATION.keys() == {*BUILTIN.services, "sts"}
    source = "".join(path.read_text() for path in Path(synod.__file__).parent.rglob("*.py"))
    named = set(re.findall(rf'"((?:{"|".join(WITHOUT_OPERATION)}):[A-Z]\w+)"', source))
    no_actions = {"synod:Namespace", "ecs:List"}
    assert [action for action in named - no_actions if mistake_in(denying(action))] == []


async def test_the_policies_of_queues_and_secrets_are_checked(tmp_path, autojump_clock, monkeypatch):
    async with served(tmp_path, monkeypatch) as (app, _):
        sqs, secrets = Client(app, "sqs"), Client(app, "secretsmanager")
        policy = json.dumps(denying("sqs:PurgeQeue"))
        await secrets("CreateSecret", Name="s", SecretString="x")
        with pytest.raises(Failed, match=r"InvalidAttributeValue.*did you mean sqs:PurgeQueue"):
            await sqs("CreateQueue", QueueName="q", Attributes={"Policy": policy})
        with pytest.raises(Failed, match=r"MalformedPolicyDocument.*did you mean sqs:PurgeQueue"):
            await secrets("PutResourcePolicy", SecretId="s", ResourcePolicy=policy)
