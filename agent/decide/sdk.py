"""The variables that point a task's AWS SDKs at Synod. PURE.

Each service has its own, so that calls to any other, such as S3, still go to AWS.
"""

import re
from collections.abc import Mapping

SERVICES = (
    *("APPLICATION_AUTO_SCALING", "BATCH", "CLOUDWATCH", "CLOUDWATCH_LOGS", "EC2", "ECS"),
    *("ELASTIC_LOAD_BALANCING_V2", "EVENTBRIDGE", "IAM", "SCHEDULER", "SECRETS_MANAGER", "SERVICEDISCOVERY"),
    *("SQS", "SSM", "STS"),
)
"""Those that the API serves, as SDKs name them in variables."""
REGIONS = ("AWS_REGION", "AWS_DEFAULT_REGION")
"""SDKs differ in which they read."""
OWN_SETUP = (
    *("AWS_ENDPOINT_URL", "AWS_ACCESS_KEY_ID", "AWS_PROFILE", "AWS_DEFAULT_PROFILE", "AWS_CONFIG_FILE"),
    *("AWS_SHARED_CREDENTIALS_FILE", "AWS_WEB_IDENTITY_TOKEN_FILE"),
)
"""A container with one of these has its own endpoint, or keys that SDKs prefer to its role's."""

_SQS = "AWS_ENDPOINT_URL_SQS"
_NO_PREFIX = "AWS_DISABLE_HOST_PREFIX_INJECTION"
"""Otherwise DiscoverInstances goes to the host ``data-127.0.0.1``."""
_QUEUE_URL = re.compile(r"https?://[^/\s]+/([0-9]{12})/([\w-]{1,80}(?:\.fifo)?)", re.ASCII)


def settings(url: str, region: str) -> dict[str, str]:
    endpoints = {f"AWS_ENDPOINT_URL_{service}": url for service in SERVICES}
    return endpoints | dict.fromkeys(REGIONS, region) | {_NO_PREFIX: "true"}


def missing(defaults: Mapping[str, str], own: Mapping[str, str]) -> dict[str, str]:
    """Return those of ``settings`` that override nothing in a container with the variables ``own``."""
    if any(map(own.get, OWN_SETUP)):
        return {}
    region = next(filter(None, map(own.get, REGIONS)), "")
    calls_aws = own.get("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "").lower() == "true"
    unset = (name for name in defaults if name not in own and (name in REGIONS or not calls_aws))
    return {name: region if region and name in REGIONS else defaults[name] for name in unset}


def relayed_queues(added: Mapping[str, str], own: Mapping[str, str], account: str) -> dict[str, str]:
    """Return the variables that are URLs of the account's queues, with the relay as their host.

    JavaScript's SDK prefers that host to an endpoint from the environment. ``added``: from ``missing``.
    """
    if _SQS not in added:
        return {}
    urls = ((name, _QUEUE_URL.fullmatch(value)) for name, value in own.items())
    return {name: f"{added[_SQS]}/{account}/{url[2]}" for name, url in urls if url and url[1] == account}
