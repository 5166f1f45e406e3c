"""The access key and the API that AWS's profiles and variables name."""

import os

lazy from botocore.exceptions import BotoCoreError
lazy from botocore.session import Session

from synod.cli.failures import misuse


def settings_of(profile: str | None) -> dict[str, str]:
    """Return key, region and so on, by their names in a profile. One of AWS itself is not meant for here."""
    env = os.environ
    name = profile or (None if env.get("AWS_ACCESS_KEY_ID") else env.get("AWS_PROFILE"))
    settings = _read_profile(name) if name else {}
    if profile or "endpoint_url" in settings:
        return settings
    keys = ("aws_access_key_id", "aws_secret_access_key", "aws_session_token")
    region = env.get("AWS_REGION") or env.get("AWS_DEFAULT_REGION", "")
    return {"region": region, **{key: env.get(key.upper(), "") for key in keys}}


def _read_profile(name: str) -> dict[str, str]:
    try:
        return dict(Session(profile=name).get_scoped_config())
    except BotoCoreError as error:
        raise misuse(str(error)) from None
