"""``synod secret``: secrets for tasks, encrypted by the cluster's nodes."""

import base64
import json
import re
import sys
from operator import itemgetter
from typing import BinaryIO

import click

from synod.cli.api_client import target_or_key_options, workload_options
from synod.cli.client import AnyTarget, call
from synod.cli.common import read_text
from synod.cli.failures import FAILED
from synod.cli.options import examples, key_bytes, option
from synod.cli.output import clock, emit, emit_json, emit_table, emit_value, warn
from synod.cli.sealing import rotate_key
from synod.commands import repeated
lazy from cluster.secrets.references import registry_secret


@click.group(
    epilog=examples(
        "synod secret put db-password                 prompts for the value",
        "synod secret put db-password password.txt    from a file; from standard input: -",
        "synod secret list",
        "synod secret get db-password",
        "synod secret rm db-password",
    )
)
def secret() -> None:
    """Manage secrets for tasks.

    A task definition refers to them in `secrets`.
    """


secret.add_command(rotate_key)


@secret.command(
    epilog=examples(
        "synod secret put db-password password.txt",
        'printf %s "$PASSWORD" | synod secret put db-password -',
        "synod secret put db-password --value hello   visible in the process list",
        "synod secret put db-password new.txt --stage AWSPENDING",
        "synod secret put arn:aws:secretsmanager:eu-west-1:123456789012:secret:db-AbCdEf db.json",
    )
)
@target_or_key_options
@click.argument("name")
@click.argument("file", type=click.File("rb"), required=False)
@option("--value", help="The value. It is visible in the process list and in shell history.")
@option(
    "--stage",
    multiple=True,
    default=["AWSCURRENT"],
    help="Staging label of the new version; repeatable. Without AWSCURRENT, the current value stays in use.",
)
@option("--description", help="Description; not encrypted.")
def put(
    target: AnyTarget,
    name: str,
    file: BinaryIO | None,
    value: str | None,
    stage: tuple[str, ...],
    description: str | None,
) -> None:
    """Create or update a secret.

    The value comes from FILE, from standard input ("-"), or from a prompt. Prints the version. If NAME is
    an ARN, the secret gets that ARN, so existing task definitions find it.
    """
    data = base64.b64encode(_value(file, value)).decode()
    params = {"name": name, "value": data, "description": description, **repeated(stage=stage)}
    result = call(target, "synod", "PutSecret", params)
    emit(target.as_json, result, result["version"])


@secret.command(
    epilog=examples(
        "synod secret login registry.example --username ann     prompts for the password",
        'printf %s "$TOKEN" | synod secret login registry.example --username ann',
    )
)
@workload_options
@click.argument("registry")
@option("--username", "-u", required=True, help="Name at the registry.")
def login(target: AnyTarget, registry: str, username: str, cluster_name: str) -> None:
    """Give a cluster's agents the credentials of a registry.

    The password comes from a prompt, or from standard input. Prints the secret that has them.
    The registry is not asked: a wrong password fails the next pull.
    """
    host = re.sub("^https?://|/.*", "", registry)
    if not re.fullmatch(r"(localhost|[\w-]+(?=:)|[\w-]+(\.[\w-]+)+)(:[0-9]+)?", host, re.ASCII):
        raise click.UsageError(
            f"REGISTRY: expected a host as it stands before an image's name, got {registry!r}"
        )
    if sys.stdin.isatty():
        password = click.prompt("Password", hide_input=True, err=True)
    else:
        password = read_text("-").rstrip("\r\n")
    if not (username and password):
        raise click.UsageError("The username and the password must not be empty.")
    name = registry_secret(cluster_name, f"{host}/")
    value = base64.b64encode(json.dumps({"username": username, "password": password}).encode()).decode()
    result = call(target, "synod", "PutSecret", {"name": name, "value": value, "stage": "AWSCURRENT"})
    emit(target.as_json, result, name)


def _value(file: BinaryIO | None, value: str | None) -> bytes:
    """Return the value that is to be kept, from where it comes."""
    if file is not None and value is not None:
        raise click.UsageError("--value cannot be combined with a file.")
    if value is not None:
        return key_bytes(value)
    if file is None:
        if not sys.stdin.isatty():
            raise click.UsageError('Cannot prompt for the value without a terminal: name a file, or "-".')
        asked: str = click.prompt("Value", hide_input=True, confirmation_prompt=True, err=True)
        return asked.encode()
    data = file.read()
    if data.endswith(b"\n") and data.count(b"\n") == 1:
        warn("the value ends with a newline, which is kept (printf %s writes none)")
    return data


@secret.command(
    epilog=examples("synod secret get db-password", "synod secret get db-password --stage AWSPREVIOUS")
)
@target_or_key_options
@click.argument("name")
@option("--stage", default="AWSCURRENT", help="Staging label of the version.")
@option("--version", default="", help="Version id, in place of --stage.")
def get(target: AnyTarget, name: str, stage: str, version: str) -> int:
    """Print a secret's value.

    Exit code 1 if there is none.
    """
    result = call(target, "synod", "GetSecret", {"name": name, "stage": stage, "version": version})
    if "missing" in result:
        warn(result["missing"])
        return FAILED
    value = base64.b64decode(result["value"])
    if target.as_json:
        emit_json({"name": name, "value": value.decode("utf-8", "surrogateescape")})
    else:
        emit_value(value)
    return 0


@secret.command(
    "list", epilog=examples("synod secret list", "synod secret list --json | jq -r '.secrets[].name'")
)
@target_or_key_options
def list_(target: AnyTarget) -> None:
    """List the secrets, without their values."""
    secrets = call(target, "synod", "ListSecrets", {})["secrets"]
    rows = []
    for record, goes_at in map(itemgetter("record", "goes_at"), secrets):
        stages = sorted(
            stage for version in record.get("versions", ()) for stage in version.get("stages", ())
        )
        note = (
            record.get("description", "")
            if goes_at is None
            else f"will be deleted on {clock(goes_at, '%F %H:%M')}"
        )
        rows.append((record["name"], clock(record["changedAt"], "%F %H:%M"), " ".join(stages), note))
    document = {"secrets": [each["record"] for each in secrets]}
    emit_table(target.as_json, document, ("name", "changed", "stages", "note"), rows)


@secret.command(epilog=examples("synod secret rm db-password        immediately and permanently"))
@target_or_key_options
@click.argument("names", nargs=-1, required=True, metavar="NAME…")
def rm(target: AnyTarget, names: tuple[str, ...]) -> int:
    """Delete secrets with all their versions.

    Running tasks keep the values that they were given. Exit code 1 if a secret does not exist.
    """
    result = call(target, "synod", "DeleteSecrets", {"names": names})
    emit(target.as_json, result)
    if result["missing"] and result["removed"]:
        warn(f"the others were deleted: {', '.join(result['removed'])}")
    return FAILED if result["missing"] else 0
