"""``synod job template``: stored jobs that event rules start."""

import click

from synod.cli.api_client import workload_options
from synod.cli.client import AnyTarget, call
from synod.cli.job_file import submission_params
from synod.cli.options import examples, option
from synod.cli.output import clock, emit, emit_table


@click.group(epilog=examples("synod job template add cleanup.yaml", "synod job template list"))
def template() -> None:
    """Store jobs for event rules to start.

    A template's ARN is the target of a rule.
    """


@template.command(epilog=examples("synod job template add cleanup.yaml --json | jq -r .arn"))
@workload_options
@click.argument("file")
@option("--name", default="", help="Name of the template.  [default: the job's]")
@option("--team", default="", help="The team to charge, in place of the file's.")
def add(target: AnyTarget, file: str, name: str, team: str, cluster_name: str) -> None:
    """Store a job file as a template, or update one."""
    params = {
        "cluster": cluster_name,
        "name": name,
        **submission_params(target, cluster_name, file, team=team or None),
    }
    row = call(target, "synod", "PutTemplate", params)
    emit(target.as_json, row, f"template {row['name']} is stored: {row['arn']}")


@template.command("list", epilog=examples("synod job template list"))
@workload_options
def list_templates(target: AnyTarget, cluster_name: str) -> None:
    """List job templates, with their ARNs."""
    result = call(target, "synod", "ListTemplates", {"cluster": cluster_name})
    rows = (
        (it["name"], it["team"], it["steps"], clock(it["stored_at"]), it["arn"]) for it in result["templates"]
    )
    emit_table(target.as_json, result, ("name", "team", "steps", "stored", "arn"), rows, right=("steps",))


@template.command("rm", epilog=examples("synod job template rm cleanup       jobs that it started go on"))
@workload_options
@click.argument("name")
def remove(target: AnyTarget, name: str, cluster_name: str) -> None:
    """Delete a job template."""
    result = call(target, "synod", "DeleteTemplate", {"cluster": cluster_name, "name": name})
    emit(target.as_json, result, f"template {name} is deleted")
