"""A record that is read on demand and cannot be decoded is set aside by name, not taken for absent."""

import re

import pytest
from structlog.testing import capture_logs

from cluster import keys
from cluster.records.events import rule_key, webhook_key
from tests.agent.world import world
from tests.api.virtual import Client, Failed, api_process

NAMED = {"Name": "bad"}
CASES = {
    "rule": (
        "events",
        rule_key("bad"),
        {
            "DescribeRule": NAMED,
            "DisableRule": NAMED,
            "PutRule": {**NAMED, "ScheduleExpression": "rate(1 day)"},
        },
        ("ListRules", "Rules", []),
        ("DeleteRule", NAMED),
    ),
    **{
        noun: (
            "events",
            kind.key("bad"),
            {f"Describe{noun}": NAMED, f"Update{noun}": NAMED},
            (f"List{plural}", plural, others),
            (f"Delete{noun}", NAMED),
        )
        for kind, noun, plural, others in (
            (keys.Kind.BUS, "EventBus", "EventBuses", ["default"]),
            (keys.Kind.CONNECTION, "Connection", "Connections", []),
            (keys.Kind.DESTINATION, "ApiDestination", "ApiDestinations", []),
        )
    },
    "webhook": (
        "events",
        webhook_key("bad"),
        {"DescribeApiDestination": NAMED},
        ("ListApiDestinations", "ApiDestinations", []),
        None,
    ),
    "schedule group": (
        "scheduler",
        keys.schedule_group("bad"),
        {"GetScheduleGroup": NAMED, "CreateScheduleGroup": NAMED},
        ("ListScheduleGroups", "ScheduleGroups", ["default"]),
        ("DeleteScheduleGroup", NAMED),
    ),
    "parameter": (
        "ssm",
        keys.parameter("bad"),
        {
            "GetParameter": NAMED,
            "GetParameters": {"Names": ["bad"]},
            "LabelParameterVersion": {**NAMED, "Labels": ["a"]},
            "PutParameter": {**NAMED, "Value": "v", "Type": "String", "Overwrite": True},
        },
        ("DescribeParameters", "Parameters", []),
        ("DeleteParameter", NAMED),
    ),
    "secret": (
        "secretsmanager",
        keys.secret("bad"),
        {"GetSecretValue": {"SecretId": "bad"}, "DeleteSecret": {"SecretId": "bad"}, "CreateSecret": NAMED},
        ("ListSecrets", "SecretList", []),
        ("DeleteSecret", {"SecretId": "bad", "ForceDeleteWithoutRecovery": True}),
    ),
}


@pytest.mark.parametrize(("service", "key", "refused", "listing", "deletion"), CASES.values(), ids=CASES)
async def test_it_is_named_left_alone_unlisted_and_deletable(
    service, key, refused, listing, deletion, tmp_path, autojump_clock
) -> None:
    async with world(tmp_path) as here, api_process(here) as app:
        client, revision = Client(app, service), await here.journal.put(key, b"\xc1")
        operation, member, names = listing
        with capture_logs() as logged:
            for _ in range(2):
                assert [item["Name"] for item in (await client(operation))[member]] == names
        assert [line["key"] for line in logged if line["event"] == "record.invalid"] == [key.decode()]

        for operation, params in refused.items():
            with pytest.raises(Failed, match=f"Validation.*{re.escape(key.decode())} is invalid"):
                await client(operation, **params)
        assert (await here.journal.get(key)).mod == revision

        if deletion:
            await client(deletion[0], **deletion[1])
            assert await here.journal.get(key) is None
