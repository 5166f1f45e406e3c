"""What a client that waits for a release is told of it, with real schedulers and an agent on virtual time."""

from contextlib import asynccontextmanager

import pytest
import trio

from tests.agent.world import memory_runtime
from tests.api.events.world import site
from tests.support.api.unenforced import accept

ALARM = {"Namespace": "n", "MetricName": "m", "Statistic": "Sum", "Period": 60, "EvaluationPeriods": 1}


@asynccontextmanager
async def steady(path, **configuration):
    async with site(path) as here:
        await here.world.start_agent(memory_runtime())
        await here.world.until_connected()
        await here.world.define()
        here.start(lambda: here.schedule("service", healthy_after_s=0.5, grace_s=600))
        await here.call("ecs:CreateService", serviceName="web", taskDefinition="f", desiredCount=1)
        await trio.sleep(3)
        await accept(here.world, "unknown-alarms")
        await here.call("ecs:UpdateService", service="web", deploymentConfiguration=configuration)
        yield here


async def listed(here, **filters):
    return (await here.call("ecs:ListServiceDeployments", service="web", **filters))["serviceDeployments"]


@pytest.mark.parametrize(("rollback", "status"), [(True, "ROLLBACK_SUCCESSFUL"), (False, "STOPPED")])
async def test_a_failed_release_stays_with_its_reason(tmp_path, autojump_clock, rollback, status):
    async with steady(
        tmp_path, alarms={"alarmNames": ["slow"], "enable": True, "rollback": rollback}
    ) as here:
        above = {"ComparisonOperator": "GreaterThanThreshold", "Threshold": 1}
        await here.call("cloudwatch:PutMetricAlarm", AlarmName="slow", **ALARM, **above)
        [good], began = await listed(here), here.api.wall() - 1
        await here.call("ecs:UpdateService", service="web", forceNewDeployment=True)
        await trio.sleep(3)
        await here.call("cloudwatch:SetAlarmState", AlarmName="slow", StateValue="ALARM", StateReason="test")
        await trio.sleep(5)

        [bad] = await listed(here, createdAt={"after": began})
        assert await listed(here) == [bad, good]
        arns = [bad["serviceDeploymentArn"]]
        [shown] = (await here.call("ecs:DescribeServiceDeployments", serviceDeploymentArns=arns))[
            "serviceDeployments"
        ]
        assert shown["status"] == status and shown["statusReason"].endswith("alarm detected. In ALARM: slow")
        assert shown["alarms"]["triggeredAlarmNames"] == ["slow"] and shown["finishedAt"] > began
        back = good["targetServiceRevisionArn"] if rollback else None
        assert shown.get("rollback", {}).get("serviceRevisionArn") == back
        arns = [bad["targetServiceRevisionArn"]]
        assert (await here.call("ecs:DescribeServiceRevisions", serviceRevisionArns=arns))["failures"] == []
