"""``synod api``: the program that serves the ECS API."""

from dataclasses import fields
from typing import Any

import click

from journal.security.access import TLS_CHOICES
from synod.api.core.settings import ACCOUNT_DEFAULT, REGION_DEFAULT, ApiSettings
from synod.cli.common import Target, target_options
from synod.cli.failures import validating
from synod.cli.joining import is_open_by_name, join, join_token_option
from synod.cli.options import FILE, Duration, InSeconds, Number, examples, option, options, program_options
lazy from synod.server.main import ApiOptions, run

arn_options = options(
    option(
        "--region",
        default=REGION_DEFAULT,
        help="Region in responses to requests that are not signed for one.",
    ),
    option("--account", default=ACCOUNT_DEFAULT, help="Account id in ARNs."),
)
access_options = options(
    option(
        "--auth",
        type=click.Choice(TLS_CHOICES),
        help="Who needs an access key: no one, and keys are not checked (off); no one (allow); all but this "
        "user and root on this machine (local); everyone (require)."
        "  [default: as --tls; off without an identity]",
    ),
    option(
        "--user-rate",
        "user_requests_per_s",
        type=Number(0, 1e6, min_open=True),
        default=100.0,
        metavar="PER_SECOND",
        help="Rate limit for each user or task; above it, requests get ThrottlingException.",
    ),
    option(
        "--audit-log",
        type=FILE,
        help="File for logins, denied requests and reads of secrets, as JSON lines."
        "  [default: audit/audit.log in --identity]",
    ),
)
port_options = options(
    arn_options,
    access_options,
    option(
        "--allow-plaintext",
        is_flag=True,
        help="Also serve HTTP, for clients without TLS. They still need an access key, which anyone on the "
        "network path can then read.",
    ),
    join_token_option,
    program_options,
)
"""Of every program that serves another system's API; ``api_options`` takes them."""

KEEP = InSeconds(0, 87_600, "hours", min_open=True)


@click.command(
    "api",
    epilog=examples(
        "synod api                                                  for the cluster of `synod up`",
        "synod api --endpoints 10.0.0.1:7401,10.0.0.2:7401 --listen 0.0.0.0:8400",
        "aws ecs --endpoint-url http://127.0.0.1:8400 list-clusters",
        "",
        "aws-cli and boto3 need a region and keys; if --auth requires no key, any will do:",
        "export AWS_REGION=us-east-1 AWS_DEFAULT_REGION=us-east-1",
        "export AWS_ACCESS_KEY_ID=any AWS_SECRET_ACCESS_KEY=any",
        "export AWS_ENDPOINT_URL=http://127.0.0.1:8400",
    ),
)
@target_options
@option(
    "--listen",
    default="127.0.0.1:8400",
    metavar="HOST:PORT",
    help="Address to listen on; port 0 picks a free port.",
)
@arn_options
@option("--local-reads", is_flag=True, help="Serve reads from the local replica, which may be stale.")
@option(
    "--heartbeat",
    "heartbeat_s",
    type=Duration(0.5, 86_400),
    default=3600.0,
    help="Time without a request after which an instance registered through the API is disconnected.",
)
@option(
    "--requests-max",
    "requests_inflight_max",
    type=click.IntRange(1),
    default=256,
    help="Maximum number of concurrent requests.",
)
@option(
    "--allow-reset",
    is_flag=True,
    help="Enable POST /_synod/reset, which deletes everything. For test suites.",
)
@option("--address-file", type=FILE, help="Write the listening address to this file once ready.")
@option(
    "--keep-deleted-hours",
    "deleted_keep_s",
    type=KEEP,
    default=1,
    help="How long a deleted service, instance or cluster can be described once nothing refers to it.",
)
@option(
    "--keep-stopped-hours",
    "stopped_keep_s",
    type=KEEP,
    default=3,
    help="How long stopped tasks can be described if no agent deletes them.",
)
@option(
    "--keep-tokens-hours",
    "token_keep_s",
    type=KEEP,
    default=24,
    help="How long RunTask remembers a clientToken.",
)
@option(
    "--sweep-interval",
    "sweep_interval_s",
    type=Duration(0.1, 600),
    default=60,
    help="How often expired records are deleted.",
)
@access_options
@join_token_option
@program_options
def api(target: Target, **given: Any) -> int:
    """Run the AWS-compatible API server.

    It serves ECS and related services to boto3, aws-cli and other AWS clients. It is stateless: run any
    number, and stop any at any time.
    """
    return run(api_options(target, **given))


def api_options(target: Target, join_token: str | None, **given: Any) -> ApiOptions:
    """Return the options of an API process, once it has joined. ``given`` includes those of its settings."""
    settings = ApiSettings(**{it.name: given.pop(it.name) for it in fields(ApiSettings) if it.name in given})
    with validating():
        settings.validate()
    if join_token:
        join(join_token, "api", target.identity, target.endpoints)
    return ApiOptions(
        endpoints=target.endpoints,
        journal=target.cluster,
        identity=target.identity,
        tls=target.tls,
        is_open=is_open_by_name(),
        settings=settings,
        **given,
    )
