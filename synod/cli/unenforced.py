"""``synod unenforced``: the protections that Synod cannot give, and which of them are accepted."""

import click

from synod.cli.api_client import target_or_key_options
from synod.cli.client import AnyTarget, Json, call
from synod.cli.options import examples
from synod.cli.output import emit_table


@click.group(epilog=examples("synod unenforced list", "synod unenforced accept kms"))
def unenforced() -> None:
    """Accept protections that Synod cannot give, for files written for AWS.

    A request that asks for one, such as a KMS key, is refused until its name is accepted. From then on it
    succeeds with a warning, and protects nothing. This holds for all ECS clusters and teams.
    """


@unenforced.command("list", epilog=examples("synod unenforced list"))
@target_or_key_options
def list_protections(target: AnyTarget) -> None:
    """List the protections, and which of them are accepted."""
    _show(target, call(target, "synod", "ListUnenforced", {}))


@unenforced.command(epilog=examples("synod unenforced accept kms vpc-isolation"))
@target_or_key_options
@click.argument("names", nargs=-1, required=True)
def accept(target: AnyTarget, names: tuple[str, ...]) -> None:
    """Let requests ask for these protections, without getting them."""
    _show(target, call(target, "synod", "PutUnenforced", {"names": list(names), "accepted": True}))


@unenforced.command(epilog=examples("synod unenforced refuse kms"))
@target_or_key_options
@click.argument("names", nargs=-1, required=True)
def refuse(target: AnyTarget, names: tuple[str, ...]) -> None:
    """Refuse new requests for these protections again.

    Stored resources keep working.
    """
    _show(target, call(target, "synod", "PutUnenforced", {"names": list(names), "accepted": False}))


def _show(target: AnyTarget, result: Json) -> None:
    rows = (
        (row["name"], "accepted" if row["accepted"] else "refused", row["why"])
        for row in result["protections"]
    )
    emit_table(target.as_json, result, ("protection", "requests", "why it is not enforced"), rows)
