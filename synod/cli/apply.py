"""``synod apply``: what files describe is registered, created or updated, through the API."""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import click
from botocore import xform_name
from botocore.exceptions import BotoCoreError, ClientError

from api.apply.difference import Change
from api.apply.difference import changes as differences
from api.apply.steps import CREATE, KEEP, UPDATE, Step, name_of
from api.commands import SERVICE
from api.compose.compose import Project, service_name
from api.files.read import FILE_BYTES_MAX, text_of
from cluster.keys import DEFAULT_CLUSTER
from journal.security.access import IDENTITY_VARIABLE
from journal.text import printable
from synod.apply.files import Described, describe, together
from synod.apply.plan import There, lost_volumes, needed, plan
from synod.apply.regroup import writers
from synod.cli.api_client import KeyTarget, api_client, api_target
from synod.cli.client import call
from synod.cli.common import DEFAULT_TIMEOUT_S, read_input
from synod.cli.failures import FAILED, UNAVAILABLE, CommandFailed, validating
from synod.cli.options import (
    dir_option,
    examples,
    identity_option,
    json_option,
    option,
    team_option,
    timeout_option,
)
from synod.cli.output import emit

UNCHANGED = "Nothing was changed."
DESCRIBED_MAX = 10
"""Services that one call of DescribeServices takes."""
LISTED_MAX = 100
"""Services on one page of ListServices."""
_OF_MARATHON = ("app", "group")


@click.command(
    epilog=examples(
        "synod apply taskdef.json service.json",
        "synod apply docker-compose.yml --dry-run      what would change",
        "synod apply app.json                          a Marathon app or group",
        "aws ecs describe-task-definition --task-definition web | synod apply -",
        "docker compose config | synod apply -",
    )
)
@click.argument(
    "files", nargs=-1, required=True, metavar="FILE…", type=click.Path(allow_dash=True, dir_okay=False)
)
@option("--dry-run", is_flag=True, help="Show what would change, without changing it.")
@option(
    "--cluster-name", metavar="NAME", help="ECS cluster of the services.  [default: the file's, or default]"
)
@team_option
@option(
    "--endpoint-url",
    envvar=["AWS_ENDPOINT_URL_ECS", "AWS_ENDPOINT_URL"],
    metavar="URL",
    help="URL of the API (env AWS_ENDPOINT_URL).  [default: that of the cluster in --dir]",
)
@option("--profile", metavar="NAME", help="AWS profile from `synod user create` (env AWS_PROFILE).")
@identity_option(f"Operator's certificate directory, in place of an access key (env {IDENTITY_VARIABLE}).")
@dir_option
@timeout_option(DEFAULT_TIMEOUT_S)
@json_option
def apply(
    files: Sequence[str],
    dry_run: bool,
    cluster_name: str | None,
    team: str,
    endpoint_url: str | None,
    profile: str | None,
    identity: Path | None,
    folder: Path,
    timeout_s: float,
    as_json: bool,
) -> None:
    """Create or update services and task definitions from files.

    Each FILE is a task definition, a service, a docker-compose.yml, or a Marathon app or group, in JSON or
    YAML; "-" is standard input. Prints what changed. Applying the same files again changes nothing.
    """
    with validating(hint=UNCHANGED):
        described = together([_describe(file) for file in files], cluster_name)
    with api_client("ecs", endpoint_url, folder, identity, profile, timeout_s) as api:
        there = _look(api, described)
        with validating(hint=UNCHANGED):
            steps = plan(described, there, team)
        target = api_target(endpoint_url, folder, identity, profile, timeout_s)
        apply_apps = partial(_apply_apps, target, described, cluster_name or DEFAULT_CLUSTER, team)
        steps += apply_apps(dry_run=True)
        notes = [*described.notes, *lost_volumes(described, there)]
        if not as_json:
            for note in notes:
                click.echo(f"note: {printable(note)}", err=True)

        def warn(warning: str) -> None:
            notes.append(warning)
            if not as_json:
                click.echo(f"warning: {printable(warning)}", err=True)

        done: list[dict[str, Any]] = []
        document = {"dry_run": dry_run, "steps": done, "notes": notes}
        registered: dict[str, str] = {}
        is_deployed = False
        try:
            for step in steps:
                if step.kind in _OF_MARATHON and not dry_run and not is_deployed:
                    is_deployed = True
                    apply_apps(dry_run=False)  # all at once
                name = step.name if dry_run else _do(api, step, registered, warn)
                changes = _changes(step, registered)
                facts = {"kind": step.kind, "name": name, "action": step.action, "source": step.source}
                done.append({**facts, "changes": [each._asdict() for each in changes]})
                if not as_json:
                    _show(step, name, changes, dry_run)
        except CommandFailed as error:
            emit(as_json, document)
            is_partial = any(each["action"] != "keep" for each in done)
            error.hint = (
                "The changes above were made. Apply the same files again to continue."
                if is_partial
                else UNCHANGED
            )
            if is_deployed:  # many apps take several transactions
                error.hint = "Some of the apps may have been changed. Apply the same files again to continue."
            raise
    emit(as_json, document, "" if any(step.action != KEEP for step in steps) else "nothing to change")


# -- files ----------------------------------------------------------------------------


def _describe(file: str) -> Described:
    folder = Path.cwd() if file == "-" else Path(file).absolute().parent
    return describe(*read_input(file, FILE_BYTES_MAX + 1), Project(str(folder), os.environ, _env_file))


def _env_file(path: str) -> str | None:
    """Return the text of an env file; None if it does not exist."""
    return text_of(*read_input(path, FILE_BYTES_MAX + 1)) if Path(path).exists() else None


# -- the API --------------------------------------------------------------------------


@contextmanager
def _faults(operation: str, source: str = "") -> Iterator[None]:
    """Have a call that fails raise ``CommandFailed``, which says what it was for."""
    before = f"{source}: " if source else ""
    try:
        yield
    except ClientError as error:
        answer = error.response["Error"]
        status = error.response.get("ResponseMetadata", {}).get("HTTPStatusCode", 0)
        why = printable(f"{answer.get('Message') or ''} ({answer.get('Code')})")
        code = UNAVAILABLE if status >= 500 else FAILED
        raise CommandFailed(f"{before}{operation}: {why}", code=code) from None
    except BotoCoreError as error:
        raise CommandFailed(f"{before}{operation}: {printable(str(error))}", code=UNAVAILABLE) from None


def _look(api: Any, described: Described) -> There:
    """Ask what is there of all that the plan depends on."""
    definitions = {name: _definition(api, name) for name in needed(described)}
    related = _of_projects(api, described)
    services: dict[tuple[str, str], Any] = dict.fromkeys(
        [*((one.cluster, one.name) for one in described.services), *related]
    )
    for cluster in {cluster: None for cluster, _ in services}:
        names = [name for other, name in services if other == cluster]
        for start in range(0, len(names), DESCRIBED_MAX):
            some = names[start : start + DESCRIBED_MAX]
            with _faults("DescribeServices"):
                answer = api.describe_services(cluster=cluster, services=some, include=["TAGS"])
            for each in answer["services"]:
                services[cluster, each["serviceName"]] = each
    deployed = {key: _deployed(api, services[key]) for key in related if services[key]}
    return There(definitions, services, deployed)


def _of_projects(api: Any, described: Described) -> list[tuple[str, str]]:
    """Return the services, by cluster and name, that may be of a Compose project which writes data.

    A list has those that the file no longer names. It lacks those being deleted, and may be denied.
    """
    found = [
        (one.cluster, service_name(one.project, container["name"]))
        for one, definition in writers(described)
        for container in definition["containerDefinitions"]
    ]
    for cluster, project in {(one.cluster, one.project): None for one, _ in writers(described)}:
        with _faults("ListServices"), suppress(api.exceptions.AccessDeniedException):
            pages = api.get_paginator("list_services").paginate(cluster=cluster, maxResults=LISTED_MAX)
            names = [name_of(arn) for page in pages for arn in page["serviceArns"]]
            found += [(cluster, name) for name in names if name.startswith(f"{project}-")]
    return list(dict.fromkeys(found))


def _deployed(api: Any, service: Mapping[str, Any]) -> list[Any]:
    """Return the task definitions of a service's deployments, also those that were deregistered."""
    arns = {each["taskDefinition"]: None for each in (service, *service.get("deployments", ()))}
    with _faults("DescribeTaskDefinition"):
        return [api.describe_task_definition(taskDefinition=arn)["taskDefinition"] for arn in arns]


def _definition(api: Any, name: str) -> Any:
    """Return the answer for a task definition, None where there is no such, or none that is ACTIVE."""
    with _faults("DescribeTaskDefinition"):
        try:
            found = api.describe_task_definition(taskDefinition=name, include=["TAGS"])
        except api.exceptions.ClientException:
            return None
    return found if found["taskDefinition"].get("status", "ACTIVE") == "ACTIVE" else None


def _do(api: Any, step: Step, registered: dict[str, str], warn: Callable[[str], None]) -> str:
    """Make a step's calls; return the name of what it made. ``registered``: revisions by their family."""
    name = step.name
    for operation, given in step.calls:
        params = dict(given)
        if "taskDefinition" in params:
            params["taskDefinition"] = registered.get(params["taskDefinition"], params["taskDefinition"])
        with _faults(operation, step.source):
            answer = getattr(api, xform_name(operation))(**params)
        for warning in json.loads(answer["ResponseMetadata"]["HTTPHeaders"].get("x-synod-warnings", "[]")):
            warn(f"{step.kind} {step.name}: {warning}")
        if operation == "RegisterTaskDefinition":
            made = answer["taskDefinition"]
            name = registered[made["family"]] = f"{made['family']}:{made['revision']}"
    return name


def _apply_apps(
    target: KeyTarget, described: Described, cluster: str, team: str, *, dry_run: bool
) -> list[Step]:
    """Have the API deploy Marathon's apps and groups; return what that changes."""
    if not described.apps:
        return []
    documents = {source: json.dumps(document) for source, document in described.apps}
    params = {"cluster": cluster, "documents": documents, "team": team, "dry_run": dry_run}
    steps = []
    for each in call(target, SERVICE, "ApplyApps", params)["described"]:
        before, after = each["before"], each["after"]
        action = CREATE if before is None else KEEP if before == after else UPDATE
        changes = tuple(differences(before, after))
        steps.append(Step(each["kind"], each["name"], action, each["source"], changes, is_new=before is None))
    return steps


# -- what is said ---------------------------------------------------------------------

_DONE = {"register": "registered", "create": "created", "update": "updated", "keep": "unchanged"}


def _changes(step: Step, registered: Mapping[str, str]) -> list[Change]:
    """Return a step's changes; a revision that a step before it registers is named."""
    found = []
    for change in step.changes:
        if change.place == "taskDefinition" and ":" not in change.after:
            change = change._replace(
                after=registered.get(change.after, f"{change.after} (its next revision)")
            )
        found.append(change)
    return found


def _show(step: Step, name: str, changes: Sequence[Change], dry_run: bool) -> None:
    what = _DONE[step.action] if not dry_run or step.action == "keep" else f"to {step.action}"
    click.echo(f"{step.kind} {printable(name)}: {what}")
    if dry_run or not step.is_new:
        for change in changes:
            click.echo(f"  {change}")
