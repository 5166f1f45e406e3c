"""The calls about connections: the credentials of API destinations. No call returns a password or a key."""

import re
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from cluster.keys import uuid_of
from cluster.records.events import Connection, readable
from synod.api.aws.errors import invalid
from synod.api.aws.parameters import acts_on
from synod.api.ecs.calls import Call
from synod.api.events.arns import connection_arn
from synod.api.events.sealed import CONNECTION

STATE = "AUTHORIZED"

_MEMBERS = {
    "BASIC": ("BasicAuthParameters", "Username", "Password"),
    "API_KEY": ("ApiKeyAuthParameters", "ApiKeyName", "ApiKeyValue"),
}
_RESERVED = (
    "host|connection|expect|keep-alive|te|trailer|transfer-encoding|upgrade|user-agent"
    "|(content|proxy|webhook)-.*"
)
_FORMS = {
    "Username": (r"[^:\x00-\x1f\ud800-\udfff]+", "text without colons and control characters"),
    "Password": (r"[^\x00-\x1f\ud800-\udfff]+", "text without control characters"),
    "ApiKeyName": (
        rf"(?!(?i:{_RESERVED})$)[A-Za-z0-9._-]+",
        "a header's name that HTTP and webhooks do not reserve",
    ),
    "ApiKeyValue": (r"[!-~]([ -~]*[!-~])?", "printable ASCII without leading or trailing spaces"),
}


@acts_on(
    """Name Description AuthorizationType
    AuthParameters(BasicAuthParameters(Username Password) ApiKeyAuthParameters(ApiKeyName ApiKeyValue))""",
    refused="""InvocationConnectivityParameters KmsKeyIdentifier
    AuthParameters(OAuthParameters InvocationHttpParameters ConnectivityParameters)""",
    serves="CreateConnection UpdateConnection",
)
async def put_connection(call: Call) -> Mapping[str, Any]:
    for name in ("InvocationConnectivityParameters", "KmsKeyIdentifier"):
        if call.get(name):
            raise invalid(f"{name} is not supported.")
    new = Connection(id=uuid_of(call.new_id()), created_at=call.now())
    connection = await CONNECTION.write(
        call, new if call.operation == "CreateConnection" else None, partial(_changed, call)
    )
    return _shown(call, call.get("Name"), connection)


def _changed(call: Call, old: Connection, old_secret: str) -> tuple[Connection, str]:
    kind, given = call.get("AuthorizationType", old.authorization_type), call.get("AuthParameters", {})
    if kind not in _MEMBERS:
        raise invalid(f"AuthorizationType {kind} is not supported: expected BASIC or API_KEY.")
    member, login, secret = _MEMBERS[kind]
    for name, value in given.items():
        if name != member and value and any(value.values()):
            raise invalid(f"AuthParameters.{name} is not supported: {kind} takes only {member}.")
    values = {login: old.login, secret: old_secret} if kind == old.authorization_type else {}
    values |= {name: text for name, text in (given.get(member) or {}).items() if text is not None}
    for name in (login, secret):
        form, expected = _FORMS[name]
        if not re.fullmatch(form, values.get(name, "")):
            raise invalid(f"AuthParameters.{member}.{name}: expected {expected}.")
    description = call.get("Description", old.description)
    new = replace(
        old, authorization_type=kind, login=values[login], description=description, changed_at=call.now()
    )
    return new, values[secret]


@acts_on("Name")
async def delete_connection(call: Call) -> Mapping[str, Any]:
    deleted = readable(Connection, await CONNECTION.delete(call))
    return {**(_shown(call, call.get("Name"), deleted) if deleted else {}), "ConnectionState": "DELETING"}


@acts_on("Name")
async def describe_connection(call: Call) -> Mapping[str, Any]:
    connection = await CONNECTION.table.get(call.api.journal, name := call.get("Name"))
    if connection is None:
        raise CONNECTION.not_found(name)
    return _shown(call, name, connection)


@acts_on("NamePrefix ConnectionState Limit NextToken")
async def list_connections(call: Call) -> Mapping[str, Any]:
    connections = await call.api.list(CONNECTION.table, call.get("NamePrefix", ""))
    names, more = call.paginate(connections if call.get("ConnectionState", STATE) == STATE else ())
    return {"Connections": [_shown(call, name, connections[name]) for name in names], **more}


def _shown(call: Call, name: str, connection: Connection) -> dict[str, Any]:
    member, login, _ = _MEMBERS[connection.authorization_type]
    return {
        "Name": name,
        "ConnectionArn": connection_arn(call.arns, f"{name}/{connection.id}"),
        "ConnectionState": STATE,
        "Description": connection.description or None,
        "AuthorizationType": connection.authorization_type,
        "AuthParameters": {member: {login: connection.login}},
        "CreationTime": connection.created_at,
        "LastModifiedTime": connection.changed_at,
        "LastAuthorizedTime": connection.changed_at,
    }
