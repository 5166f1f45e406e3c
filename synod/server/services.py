"""The list of services at the API's endpoint. To add one, write a package and add a line here."""

from typing import Any

import trio

from cluster.feed import SharedFeed
from synod.api import (
    autoscaling,
    batch,
    cloudwatch,
    ec2,
    ecs,
    elbv2,
    events,
    iam,
    logs,
    scheduler,
    secretsmanager,
    servicediscovery,
    sqs,
    ssm,
    sts,
)
from synod.api.auth.policy.builtin import Builtin
from synod.api.console.bundles import Uploads
from synod.api.console.by_key import Inside
from synod.api.console.images import Images
from synod.api.console.routes import console_routes
from synod.api.core.calls import Api, Service
from synod.api.core.routes import Route
from synod.api.ecs.arns import EcsArns
from synod.api.logs.leaving import empty_of_logs as empty_of_logs
from synod.api.stream.hub import Hub
from synod.api.stream.route import Stream
from synod.commands.route import Commands

SERVICES: tuple[Service[Any], ...] = (
    autoscaling.SERVICE,
    batch.SERVICE,
    cloudwatch.SERVICE,
    ec2.SERVICE,
    ecs.SERVICE,
    elbv2.SERVICE,
    events.SERVICE,
    iam.SERVICE,
    logs.SERVICE,
    scheduler.SERVICE,
    secretsmanager.SERVICE,
    servicediscovery.SERVICE,
    sqs.SERVICE,
    ssm.SERVICE,
    sts.SERVICE,
)
BUILTIN = Builtin(service.permissions for service in SERVICES)


def event_hub(api: Api) -> Hub:
    """Return the source of the event stream, whose events are those of ECS."""
    return Hub(api.journal, api.arns(EcsArns), api.log)


def routes(api: Api, feed: SharedFeed, stream: Stream, background: trio.Nursery) -> list[Route]:
    """Return the paths that one process serves beside AWS's services."""
    commands = Commands(feed, stream, background)
    by_key = [*Inside().routes, Images().route, Uploads().route]
    return [stream.route, commands.route, *by_key, *console_routes(api.journal, feed, background)]
