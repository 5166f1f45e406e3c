"""Account settings: only stored and shown. ARNs are always long, and policies never evaluate tags."""

from collections.abc import Mapping
from typing import Any

from cluster import offers
from cluster.records import AccountSetting
from cluster.records.protections import Protection
from synod.api.aws.parameters import acts_on
from synod.api.ecs.calls import Call
from synod.api.ecs.errors import invalid

PAGE_MAX = 10
DEFAULTS = {
    "awsvpcTrunking": "disabled",
    "containerInsights": "disabled",
    "containerInstanceLongArnFormat": "enabled",
    "defaultLogDriverMode": "non-blocking",
    "fargateEventWindows": "disabled",
    "fargateFIPSMode": "disabled",
    "fargateTaskRetirementWaitPeriod": "7",
    "guardDutyActivate": "off",
    "serviceLongArnFormat": "enabled",
    "tagResourceAuthorization": "off",
    "taskLongArnFormat": "enabled",
}
ALLOWED = {
    "containerInsights": ("enabled", "disabled", "enhanced"),
    "defaultLogDriverMode": ("blocking", "non-blocking"),
    "fargateTaskRetirementWaitPeriod": ("0", "7", "14"),
    "guardDutyActivate": ("on", "off"),
    "tagResourceAuthorization": ("on", "off"),
}
PRINCIPAL_CHARACTERS_MAX = 2_048
_PROTECTIONS = ("fargateFIPSMode", "guardDutyActivate", "tagResourceAuthorization")


@acts_on("name value principalArn", serves="PutAccountSetting PutAccountSettingDefault")
async def put_account_setting(call: Call) -> Mapping[str, Any]:
    name, value = call.get("name"), call.get("value")
    principal = _principal(call) if call.operation == "PutAccountSetting" else ""
    check_setting(name, value)
    if name in _PROTECTIONS and value != DEFAULTS[name]:
        call.unenforced(Protection.ACCOUNT_SETTINGS, name, is_stored=_own(call, name, principal) == value)
    if _own(call, name, principal) != value:
        setting = AccountSetting(name=name, value=value, principal_arn=principal)
        await call.commit(lambda _: offers.put_account_setting(setting))
    return {"setting": _shown(call, name, value, principal)}


def check_setting(name: str, value: str) -> None:
    allowed = ALLOWED.get(name, ("enabled", "disabled"))
    if value not in allowed:
        raise invalid(f"Invalid value for {name}: {value[:40]!r} is not one of {', '.join(allowed)}.")


@acts_on("name principalArn")
async def delete_account_setting(call: Call) -> Mapping[str, Any]:
    """Go back to the default."""
    name, principal = call.get("name", ""), _principal(call)
    known = _own(call, name, principal)
    if known is not None:
        await call.commit(lambda _: offers.delete_account_setting(name, principal))
    return {"setting": _shown(call, name, known if known is not None else DEFAULTS[name], principal)}


@acts_on("name value principalArn effectiveSettings maxResults nextToken")
async def list_account_settings(call: Call) -> Mapping[str, Any]:
    """List what was set; with ``effectiveSettings``, what holds for a principal, set or not."""
    principal = _principal(call)
    if call.get("effectiveSettings", False):
        settings = [(name, effective(call, name, principal), principal) for name in sorted(DEFAULTS)]
    else:
        settings = [(one.name, one.value, one.principal_arn) for one in call.state.account_settings()]
        if call.get("principalArn") is not None:
            settings = [one for one in settings if one[2] == principal]
    name, value = call.get("name"), call.get("value")
    fitting = (one for one in settings if name in (None, one[0]) and value in (None, one[1]))
    found, more = call.paginate(fitting, lambda one: f"{one[0]} {one[2]}", most=PAGE_MAX)
    return {"settings": [_shown(call, *one) for one in found], **more}


def _principal(call: Call) -> str:
    """Return whose setting it is, by default the caller's; "" for the root, which stands for everybody."""
    given: str = call.get("principalArn", call.principal)
    if len(given) > PRINCIPAL_CHARACTERS_MAX or (given and not given.startswith("arn:")):
        raise invalid("principalArn is not an ARN.")
    return "" if given in ("", call.arns.principal()) else given


def _own(call: Call, name: str, principal: str) -> str | None:
    found = call.state.account_setting(name, principal)
    return found.value if found is not None and found.principal_arn == principal else None


def effective(call: Call, name: str, principal: str = "") -> str:
    """Return what holds for a principal; "" for the account's root."""
    found = call.state.account_setting(name, principal)
    return found.value if found else DEFAULTS[name]


def _shown(call: Call, name: str, value: str, principal: str) -> dict[str, Any]:
    return {
        "name": name,
        "value": value,
        "principalArn": principal or call.arns.principal(),
        "type": "aws_managed" if name == "guardDutyActivate" else "user",
    }
