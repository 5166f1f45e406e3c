"""A secret's resource policy. ``tests/api/auth/test_secured.py`` tries it with users and certificates."""

import json
from functools import partial

import pytest

from agent.host.task_inputs import Giver
from agent.task_hooks import HookRunner
from balancer.certificates import Certificates
from cluster.records import Listener, Secret
from cluster.records.secrets import SecretVersion, StoredSecret
from cluster.secrets.store import SECRETS
from tests.agent.world import world
from tests.api.virtual import Client, Failed, api_process
from tests.support.agent.processes import local_task

DENIED = "explicit deny in a resource-based policy"


def policy(effect, **elements):
    return json.dumps({"Statement": [{"Effect": effect, "Principal": "*", "Action": "*", **elements}]})


async def test_a_deny_holds_without_authentication_too(tmp_path, autojump_clock):
    secret = StoredSecret(
        name="s", policy=policy("Deny"), versions=(SecretVersion(id="1", stages=("AWSCURRENT",)),)
    )
    async with world(tmp_path) as here, api_process(here) as app:
        await SECRETS.create(here.journal, "s", secret)
        manager = Client(app, "secretsmanager")
        for operation in ("GetSecretValue", "ListSecretVersionIds", "UpdateSecret", "DeleteSecret"):
            with pytest.raises(Failed, match=DENIED):
                await manager(operation, SecretId="s")
        with pytest.raises(Failed, match=f"AccessDenied.*{DENIED}"):
            await Client(app, "ssm")(
                "GetParameter", Name="/aws/reference/secretsmanager/s", WithDecryption=True
            )
        assert DENIED in (await manager("BatchGetSecretValue", SecretIdList=["s"]))["Errors"][0]["Message"]
        task = local_task("true", secrets=(Secret(name="S", value_from="s"),))
        assert DENIED in (await Giver(here.journal, "default", "a", {}, HookRunner(())).given(task)).problem
        certificates = Certificates(here.journal, None, tmp_path)
        await certificates.refresh([Listener(id="l", balancer="b", protocol="HTTPS", certificates=("s",))])
        assert DENIED in certificates.troubles["s"]

        assert (await manager("GetResourcePolicy", SecretId="s"))["ResourcePolicy"] == secret.policy
        await manager("DeleteResourcePolicy", SecretId="s")
        assert "ResourcePolicy" not in await manager("GetResourcePolicy", SecretId="s")
        await manager("DeleteSecret", SecretId="s")


async def test_a_policy_is_checked_before_it_is_stored(tmp_path, autojump_clock):
    async with world(tmp_path) as here, api_process(here) as app:
        await SECRETS.create(here.journal, "s", StoredSecret(name="s"))
        manager = partial(Client(app, "secretsmanager"), SecretId="s")
        for text in ("{", "[]", "{}", "[" * 9000, '{"Statement": [1]}', policy("deny")):
            with pytest.raises(Failed, match="MalformedPolicyDocumentException"):
                await manager("PutResourcePolicy", ResourcePolicy=text)
        with pytest.raises(Failed, match="PublicPolicyException"):
            await manager("PutResourcePolicy", ResourcePolicy=policy("Allow"), BlockPublicPolicy=True)
        for text, checks in (
            (policy("Deny"), []),
            (policy("Allow", Principal={"AWS": ["*"]}), ["PUBLIC_POLICY"]),
            (policy("Deny", Principal={"Federated": "a"}), ["NOT_EVALUATED"]),
        ):
            found = await manager("ValidateResourcePolicy", ResourcePolicy=text)
            assert [error["CheckName"] for error in found["ValidationErrors"]] == checks
