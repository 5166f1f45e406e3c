"""``synod api``: the program that serves the ECS API."""

from __future__ import annotations

from collections.abc import Callable
from functools import reduce
from pathlib import Path
from typing import Any

import click

from journal.security.access import TLS_CHOICES
from synod.cli.common import Number, Target, examples, target_options
from synod.cli.joining import join, join_token_option
from synod.cli.programs import program_options

ACCOUNT_DEFAULT = "123456789012"
REGION_DEFAULT = "us-east-1"


Decorator = Callable[[Any], Any]


def _options(*options: Decorator) -> Decorator:
    return lambda command: reduce(lambda it, option: option(it), reversed(options), command)


arn_options = _options(
    click.option(
        "--region",
        default=REGION_DEFAULT,
        show_default=True,
        help="Region in responses to requests that are not signed for one.",
    ),
    click.option("--account", default=ACCOUNT_DEFAULT, show_default=True, help="Account id in ARNs."),
)
access_options = _options(
    click.option(
        "--auth",
        type=click.Choice(TLS_CHOICES),
        help="Who needs an access key: nobody, and keys are not checked (off); nobody (allow); callers on "
        "other machines (local); everybody (require).  [default: as --tls; off without an identity]",
    ),
    click.option(
        "--user-rate",
        type=Number(0, 1e6, min_open=True),
        default=100.0,
        show_default=True,
        metavar="PER_SECOND",
        help="Rate limit for each user or task; above it, requests get ThrottlingException.",
    ),
    click.option(
        "--audit-log",
        type=click.Path(path_type=Path, dir_okay=False),
        help="Logins, refusals and reads of secrets, as JSON lines."
        "  [default: audit/audit.log in --identity]",
    ),
)


def _hours_option(name: str, default: int, text: str) -> Decorator:
    hours = Number(0, 87_600, min_open=True)
    return click.option(name, type=hours, default=default, show_default=True, metavar="HOURS", help=text)


keep_options = _options(
    _hours_option(
        "--keep-deleted-hours",
        1,
        "How long a deleted service, instance or cluster can be described once nothing refers to it.",
    ),
    _hours_option(
        "--keep-stopped-hours", 3, "How long stopped tasks can be described if no agent deletes them."
    ),
    _hours_option("--keep-tokens-hours", 24, "How long RunTask remembers a clientToken."),
    click.option(
        "--sweep-interval",
        type=Number(0.1, 600),
        default=60,
        show_default=True,
        metavar="SECONDS",
        help="How often expired records are deleted.",
    ),
)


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
@click.option(
    "--listen",
    default="127.0.0.1:8400",
    show_default=True,
    metavar="HOST:PORT",
    help="Address to listen on; port 0 picks a free port.",
)
@arn_options
@click.option(
    "--local-reads",
    is_flag=True,
    help="Serve reads from the local replica, which may be stale.",
)
@click.option(
    "--heartbeat",
    type=Number(0.5, 86_400),
    default=3600.0,
    show_default=True,
    metavar="SECONDS",
    help="Time without a request after which an instance registered through the API is disconnected.",
)
@click.option(
    "--requests-max",
    type=click.IntRange(1),
    default=256,
    show_default=True,
    help="Maximum number of concurrent requests.",
)
@click.option(
    "--allow-reset",
    is_flag=True,
    help="Enable POST /_synod/reset, which deletes everything. For test suites.",
)
@click.option(
    "--address-file",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Write the listening address to this file once ready.",
)
@keep_options
@access_options
@join_token_option
@program_options
def api(
    target: Target,
    listen: str,
    region: str,
    account: str,
    local_reads: bool,
    heartbeat: float,
    requests_max: int,
    allow_reset: bool,
    address_file: Path | None,
    keep_deleted_hours: float,
    keep_stopped_hours: float,
    keep_tokens_hours: float,
    sweep_interval: float,
    auth: str | None,
    user_rate: float,
    audit_log: Path | None,
    join_token: str | None,
    **common: Any,
) -> int:
    """Run the AWS-compatible API server.

    It serves ECS and related services to boto3, aws-cli and other AWS clients. It is stateless: run any
    number, and stop any at any time.
    """
    from api.core.settings import ApiSettings
    from api.main import ApiOptions, run
    from synod.cli.failures import misuse

    settings = ApiSettings(
        listen=listen,
        region=region,
        account=account,
        local_reads=local_reads,
        heartbeat_s=heartbeat,
        requests_inflight_max=requests_max,
        allow_reset=allow_reset,
        deleted_keep_s=keep_deleted_hours * 3600,
        stopped_keep_s=keep_stopped_hours * 3600,
        token_keep_s=keep_tokens_hours * 3600,
        sweep_interval_s=sweep_interval,
        auth=auth,
        user_requests_per_s=user_rate,
    )
    try:
        settings.validate()
    except ValueError as error:
        raise misuse(str(error)) from None
    if join_token:
        join(join_token, "api", target.identity, target.endpoints)
    return run(
        ApiOptions(
            endpoints=target.endpoints,
            journal=target.cluster,
            identity=target.identity,
            tls=target.tls,
            settings=settings,
            address_file=address_file,
            audit_log=audit_log,
            **common,
        )
    )
