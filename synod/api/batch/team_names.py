"""Gives each team job definitions of its own under any name: workflow engines choose those themselves.

A team owns what is named after it. So where a member registers a name that it has no permission for, the
definition is stored as ``TEAM--NAME``. Members go on calling it ``NAME``; its ARN has the whole name.
"""

from synod.api.auth.policy.needs import Need
from synod.api.batch import find
from synod.api.batch.arns import DEFINITION, check_new_name, numbered
from synod.api.batch.calls import Call
from synod.api.batch.checks import Json

SEPARATOR = "--"
SHORT_NAME = "shortName"
"""Added to the parameters of RegisterJobDefinition: the name as it was given, or "" if it is stored so."""


def with_stored_names(call: Call) -> Json:
    """Return a call's parameters, with each definition's name as it is stored. Raises ``ApiError``."""
    team, params = _only_team(call), dict(call.params)
    if call.operation == "RegisterJobDefinition":
        name = check_new_name("jobDefinitionName", call.get("jobDefinitionName"))
        is_of_a_team = call.api.teams.owner(name) not in ("", "*")
        params[SHORT_NAME] = name if team and _is_short_name(call, name) and not is_of_a_team else ""
        if params[SHORT_NAME]:
            params["jobDefinitionName"] = team + SEPARATOR + name
    elif team:
        for parameter, given in call.given("jobDefinition", "jobDefinitionName").items():
            params[parameter] = _stored_name(call, team, given)
        if named := call.get("jobDefinitions"):
            params["jobDefinitions"] = [_stored_name(call, team, given) for given in named]
    return params


def _stored_name(call: Call, team: str, given: str) -> str:
    """Return the team's own definition for ``NAME`` or ``NAME:REVISION``, if it has one."""
    name, revision = numbered(DEFINITION, given)
    own = team + SEPARATOR + name
    if given.startswith("arn:") or not _goes_by(call, own, name):
        return given
    return own if revision is None else f"{own}:{revision}"


def shown_name(call: Call, stored: str) -> str:
    team = _only_team(call)
    name = stored.removeprefix(team + SEPARATOR)
    return name if team and name != stored and _goes_by(call, stored, name) else stored


def _goes_by(call: Call, stored: str, name: str) -> bool:
    """One that was registered under the long name keeps that."""
    is_registered_so = any(at.record.short_name == name for at in find.revisions(call.state, stored))
    return is_registered_so and _is_short_name(call, name)


def _is_short_name(call: Call, name: str) -> bool:
    """Not for a caller whose policies speak of that name: a member who is also an administrator must not get
    a definition of the team's in place of the operator's, and run it unconfined."""
    need = Need("batch:RegisterJobDefinition", call.arns.of(DEFINITION, f"{name}:*"))
    return not (call.who.may(need) or call.who.is_denied(need))


def _only_team(call: Call) -> str:
    """Return "" for a member of several: whose the definition is would be a guess."""
    teams = set(call.who.teams)
    return team if len(teams) == 1 and "*" not in (team := teams.pop()) else ""
