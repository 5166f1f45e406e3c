"""``synod apply``: what files describe is registered, created or updated, through the API."""

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import click
from botocore import xform_name
from botocore.exceptions import BotoCoreError, ClientError

from cluster.keys import DEFAULT_CLUSTER
from cluster.records.preparations import NOT_PREPARED
from journal.security.access import IDENTITY_VARIABLE
from journal.util.text import printable
from synod.api.aws.errors import DENIED
from synod.apply.difference import changes as differences
from synod.apply.files import Described, describe, together
from synod.apply.plan import There, needed, plan
from synod.apply.steps import CREATE, KEEP, UPDATE, Step
from synod.cli import compose
from synod.cli.api_client import KeyTarget, api_client, api_target
from synod.cli.apply_report import UNCHANGED, Report, show_log
from synod.cli.client import call
from synod.cli.common import DEFAULT_TIMEOUT_S, read_input
from synod.cli.failures import DONE, FAILED, UNAVAILABLE, CommandFailed, validating
from synod.cli.options import (
    dir_option,
    examples,
    identity_option,
    json_option,
    option,
    team_option,
    timeout_option,
)
from synod.cli.output import emit, warn
from synod.commands import SERVICE
from synod.files.json_text import InputInvalid
from synod.files.read import FILE_BYTES_MAX
lazy from synod.cli.apply_images import with_built_images

DESCRIBED_MAX = 10
"""Services that one call of DescribeServices takes."""


@click.command(
    epilog=examples(
        "synod apply --wait                            this folder's compose.yaml, until it is up",
        "synod apply compose.yaml prod.yaml --dry-run  what would change",
        "synod apply --take-over --wait                in place of the running `docker compose up`",
        "synod apply taskdef.json service.json",
        "synod apply app.json                          a Marathon app or group",
        "aws ecs describe-task-definition --task-definition web | synod apply -",
    )
)
@click.argument("files", nargs=-1, metavar="[FILE]…", type=click.Path(allow_dash=True, dir_okay=False))
@option(
    "--file",
    "-f",
    "more_files",
    multiple=True,
    type=click.Path(allow_dash=True, dir_okay=False),
    metavar="FILE",
    help="The same as the argument FILE; repeatable.",
)
@option("--dry-run", is_flag=True, help="Show what would change, without changing it.")
@option("--wait", is_flag=True, help="Wait until all is up; exit code 1 if one fails.")
@option(
    "--pull", is_flag=True, help="Pull a project's tags again, and update the services whose image is newer."
)
@option(
    "--take-over", is_flag=True, help="Replace the project that Docker Compose runs on one of the machines."
)
@option(
    "--project-name",
    "-p",
    default="",
    metavar="NAME",
    help="Compose project.  [default: the file's name, or its folder's]",
)
@option("--env-file", "env_files", multiple=True, metavar="FILE", help="Read in place of .env; repeatable.")
@option("--compose-profile", "profiles", multiple=True, metavar="NAME", help="Compose profile; repeatable.")
@option(
    "--processes/--containers",
    default=None,
    help="Run a Compose file's commands as processes, without their images, or in containers."
    "  [default: as the project runs now; a new one in containers]",
)
@option(
    "--cluster-name", metavar="NAME", help="ECS cluster of the services.  [default: the file's, or default]"
)
@team_option
@option(
    "--endpoint-url",
    envvar=["AWS_ENDPOINT_URL_ECS", "AWS_ENDPOINT_URL"],
    metavar="URL",
    help="URL of the API (env AWS_ENDPOINT_URL).  [default: that of --dir, else of SYNOD_ENDPOINTS]",
)
@option("--profile", metavar="NAME", help="AWS profile from `synod user create` (env AWS_PROFILE).")
@identity_option(f"Operator's certificate directory, in place of an access key (env {IDENTITY_VARIABLE}).")
@dir_option
@timeout_option(DEFAULT_TIMEOUT_S)
@json_option
def apply(
    files: Sequence[str],
    more_files: Sequence[str],
    dry_run: bool,
    wait: bool,
    pull: bool,
    take_over: bool,
    project_name: str,
    env_files: Sequence[str],
    profiles: Sequence[str],
    processes: bool | None,
    cluster_name: str | None,
    team: str,
    endpoint_url: str | None,
    profile: str | None,
    identity: Path | None,
    folder: Path,
    timeout_s: float,
    as_json: bool,
) -> int:
    """Create or update services and task definitions from files.

    Each FILE is a Compose file, a task definition, a service, or a Marathon app or group, in JSON or YAML;
    "-" is standard input. Without one, it reads the files that Compose would. Several Compose files are
    merged. Prints what changed. Applying the same files again changes nothing.
    """
    cluster = cluster_name or DEFAULT_CLUSTER
    if files and more_files:  # their order counts
        raise click.UsageError("give all files as arguments, or all with -f")
    files = files or more_files

    def find_api() -> KeyTarget:
        try:
            return api_target(endpoint_url, folder, identity, profile, timeout_s)._replace(as_json=as_json)
        except CommandFailed as error:
            if profile and described.compose and not error.hint:
                error.hint = "--profile is AWS's. For one of the Compose file, use --compose-profile."
            raise

    def as_now(model: Mapping[str, Any]) -> bool:
        return compose.runs_as_processes(find_api(), cluster, model)

    def build(model: Mapping[str, Any]) -> tuple[dict[str, Any], list[str]]:
        return with_built_images(model, find_api(), cluster, dry_run=dry_run)

    with validating(hint=UNCHANGED):
        source = compose.source_of(project_name, env_files, profiles)
        described = together([_describe(file) for file in files or compose.usual_files(source)], cluster_name)
        if not described.compose and (project_name or env_files or profiles or processes is not None):
            raise InputInvalid(
                "-p, --env-file, --compose-profile, --processes and --containers need a Compose file"
            )
        if not described.compose and (pull or take_over):
            raise InputInvalid("--pull and --take-over need a Compose file")
        runtime = as_now if processes is None else processes
        projects = compose.projects_in(described.compose, source, processes=runtime, build=build)
        _check_distinct(described, projects, cluster)
    report = Report(dry_run, as_json)
    try:
        target = find_api()
        projects = [compose.with_sent_files(it, target, cluster, dry_run=dry_run) for it in projects]
    finally:  # a file can be checked without a cluster
        report.note(note for project in projects for note in project.notes)
    apply_project = partial(compose.apply_project, target, pull=pull, take_over=take_over)
    apply_apps = partial(_apply_apps, target, described, cluster, team)
    with api_client("ecs", target) as api:
        there = _with_exec_as_it_is(target, described, _look(api, described))
        described = _without_scaled_counts(target, described, there)
        with validating(hint=UNCHANGED):
            steps = plan(described, there, team)
        of_apps = apply_apps(dry_run=True)
        for project in projects if not dry_run and len([*steps, *of_apps, *projects]) > 1 else ():
            apply_project(project, cluster, team, dry_run=True)  # so that it is checked first
        with report.failing():
            for step in steps:
                report.add(step, step.name if dry_run else _do(api, step, report.registered, report.warn))
    with report.failing():
        for project in projects:
            steps, notes = apply_project(project, cluster, team, dry_run=dry_run)
            report.note(notes)
            for step in steps:
                report.add(step, step.name)
    if of_apps and not dry_run:  # many apps take several transactions
        with report.failing(
            "Some of the apps may have been changed. Apply the same files again to continue."
        ):
            apply_apps(dry_run=False)
    for step in of_apps:
        report.add(step, step.name)
    if not as_json and not report.has_changed:
        click.echo("nothing to change")
    apps = [step.name for step in of_apps if step.kind == "app"]
    failures = _failures(target, described, projects, apps, cluster) if wait and not dry_run else iter(())
    with report.failing("The files were applied."):
        failure, service = next(failures, ("", ""))
    emit(as_json, report.document | ({"failure": failure} if wait else {}))
    if failure:
        warn(printable(failure))
    not_in_logs = (NOT_PREPARED, "CannotPullContainerError", "CannotStartContainerError: post_start[")
    if service and not any(cause in failure for cause in not_in_logs):
        click.echo(f"  `synod logs --service {service}` shows its output.", err=True)
    return FAILED if failure else DONE


# -- files ----------------------------------------------------------------------------


def _describe(file: str) -> Described:
    return describe(*read_input(file, FILE_BYTES_MAX + 1), compose.absolute(file))


def _check_distinct(described: Described, projects: Sequence[compose.Project], cluster: str) -> None:
    """Raise ``InputInvalid`` where a project has a name that something else in the command has too."""
    taken = {one.family: one.source for one in described.definitions}
    taken |= {one.name: one.source for one in described.services if one.cluster == cluster}
    for project in projects:
        for name in (
            f"project {project.spec.name}",
            *(it.definition["family"] for it in project.spec.members),
        ):
            if name in taken:
                raise InputInvalid(f"{project.source}: {name} is defined twice, and in {taken[name]}")
            taken[name] = project.source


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
    services: dict[tuple[str, str], Any] = dict.fromkeys(
        (one.cluster, one.name) for one in described.services
    )
    for cluster in {cluster: None for cluster, _ in services}:
        names = [name for other, name in services if other == cluster]
        for start in range(0, len(names), DESCRIBED_MAX):
            some = names[start : start + DESCRIBED_MAX]
            with _faults("DescribeServices"):
                answer = api.describe_services(cluster=cluster, services=some, include=["TAGS"])
            for each in answer["services"]:
                services[cluster, each["serviceName"]] = each
    return There(definitions, services)


def _with_exec_as_it_is(target: KeyTarget, described: Described, there: There) -> There:
    """DescribeServices shows false also if that was never sent, so a file's false would be no change."""
    services = dict(there.services)
    for one in described.services:
        now = services[one.cluster, one.name]
        if now and now["status"] == "ACTIVE" and one.params.get("enableExecuteCommand") is False:
            shown = call(target, SERVICE, "DescribeService", {"cluster": one.cluster, "name": one.name})
            services[one.cluster, one.name] = {**now, "enableExecuteCommand": not shown.get("refuses_exec")}
    return There(there.definitions, services)


def _without_scaled_counts(target: KeyTarget, described: Described, there: There) -> Described:
    """A file's count is only the first one of a service that scales."""
    services = list(described.services)
    for number, one in enumerate(services):
        now = there.services[one.cluster, one.name]
        differs = now and one.params.get("desiredCount", now["desiredCount"]) != now["desiredCount"]
        if differs and _scales(target, one.cluster, one.name):
            params = {name: value for name, value in one.params.items() if name != "desiredCount"}
            services[number] = replace(one, params=params)
    return replace(described, services=tuple(services))


def _scales(target: KeyTarget, cluster: str, name: str) -> bool:
    """Raises ``CommandFailed`` if that cannot be found out: a guess could stop most tasks at a peak."""
    named = {"ServiceNamespace": "ecs", "ResourceIds": [f"service/{cluster}/{name}"]}
    with api_client("application-autoscaling", target) as api, _faults("DescribeScalableTargets"):
        try:
            return bool(api.describe_scalable_targets(**named)["ScalableTargets"])
        except ClientError as error:
            if error.response["Error"].get("Code") != DENIED:
                raise
    # This needs only ecs:DescribeServices.
    return bool(call(target, SERVICE, "DescribeService", {"cluster": cluster, "name": name}).get("scaling"))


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


def _failures(
    target: KeyTarget,
    described: Described,
    projects: Sequence[compose.Project],
    apps: Sequence[str],
    cluster: str,
) -> Iterator[tuple[str, str]]:
    """Wait for each project and service in turn, then for the apps; yield why one is not up, and the service
    of a project that is the cause."""
    for project in projects:
        name = project.spec.name
        result = call(target, SERVICE, "WaitProject", {"cluster": cluster, "name": name}, waits=True)
        if result["failure"]:
            show_log(result, target.as_json)
            service = "" if "log" in result else result["project"]["failed_service"]
            yield f"project {name} is not up: {result['failure']}", service
        elif not target.as_json:
            click.echo(f"project {name}: up")
    for service in described.services:
        params: dict[str, Any] = {"cluster": service.cluster, "name": service.name}
        for primary in call(target, SERVICE, "DescribeService", params)["deployments"][:1]:
            params |= {"deployment": primary["deployment"], "quiet": True, "fail_fast": True}
            if failure := call(target, SERVICE, "WaitDeployment", params, waits=True)["failure"]:
                yield f"service {service.name} is not up: {failure}", ""
    params = {"cluster": cluster, "names": apps}
    if apps and (failure := call(target, SERVICE, "WaitApps", params, waits=True)["failure"]):
        yield failure, ""
