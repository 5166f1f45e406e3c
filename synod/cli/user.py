"""``synod user``: API users, their access keys and their permissions."""

import functools
import json
import os
import re
import shlex
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

import click

from cluster.iam import documents
from cluster.secrets.task_keys import is_name
from journal.security.credentials import TRUSTED, Credentials
from journal.util.text import decode_text, printable
from synod.admin import users
from synod.admin.profiles import Profile, ProfileRefused, bundle_of, update_bundle
from synod.api.auth.policy.builtin import ADMIN, READ_ONLY, TEAM
from synod.api.auth.policy.principals import POLICIES_MAX, Attached
from synod.api.core.settings import REGION_DEFAULT
from synod.cli.api_client import check_url, servers_url, url_of
from synod.cli.common import Target, read_input, target_options, with_journal
from synod.cli.failures import CommandFailed, misuse
from synod.cli.options import examples, option, options
from synod.cli.output import clock, emit, emit_json, emit_table, warn
from synod.cli.reader import require_reader
from synod.files.json_text import unique_names
lazy from synod.api.aws.actions import mistake_in

POLICY_BYTES_MAX = 32 * 1024
TEAMS_MAX = 50

_TEAM = re.compile(r"[A-Za-z0-9_*-]{1,255}")


@click.group(
    epilog=examples(
        "synod user create ci --team web      everything in the cluster web, nothing elsewhere",
        "aws --profile ci ecs list-services --cluster web",
        "synod user list",
    )
)
def user() -> None:
    """Manage API users, access keys and task roles."""


def _check_name(_context: click.Context, _parameter: click.Parameter, name: str) -> str:
    if not is_name(name) or name == "root":
        raise click.BadParameter("use 1 to 64 letters, digits and any of +=,.@_- (root is reserved)")
    return name


name_argument = click.argument("name", callback=_check_name)


# -- policies -------------------------------------------------------------------------


def policy_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Give a command the options that say what somebody may do; it gets ``policies``."""

    @option(
        "--team",
        "teams",
        multiple=True,
        metavar="CLUSTER",
        help="Allow everything in this ECS cluster, and on resources named after it; repeatable.",
    )
    @option("--admin", is_flag=True, help="Allow everything.")
    @option("--read-only", is_flag=True, help="Allow reading everything but the values of secrets.")
    @option(
        "--policy",
        "files",
        multiple=True,
        type=click.Path(path_type=Path, dir_okay=False, exists=True),
        help="IAM policy document, in JSON; repeatable.",
    )
    @functools.wraps(command)
    def with_policies(
        *args: Any,
        teams: tuple[str, ...],
        admin: bool,
        read_only: bool,
        files: Sequence[Path],
        **others: Any,
    ) -> Any:
        for team in teams:
            if not _TEAM.fullmatch(team):
                raise misuse(f"--team: {team!r} is not a cluster's name: letters, digits, '-', '_' and '*'")
        policies = [Attached(name=name) for name, has in ((ADMIN, admin), (READ_ONLY, read_only)) if has]
        policies += [Attached(name=TEAM, clusters=teams)] if teams else []
        policies += map(_read_policy, files)
        if not policies:
            raise misuse("choose its permissions: --team CLUSTER, --admin, --read-only or --policy FILE")
        if len(policies) > POLICIES_MAX or len(teams) > TEAMS_MAX:
            raise misuse(f"the limits are {POLICIES_MAX} policies and {TEAMS_MAX} clusters")
        return command(*args, policies=policies, **others)

    return with_policies


def _read_policy(path: Path) -> Attached:
    data, source = read_input(str(path), POLICY_BYTES_MAX + 1)
    if len(data) > POLICY_BYTES_MAX:
        raise misuse(f"{source}: a policy has at most {POLICY_BYTES_MAX} bytes")
    try:  # JSON's reader would drop the first of two equal names, perhaps a Deny
        document = json.loads(decode_text(data), object_pairs_hook=unique_names)
        policy = Attached(name=path.name, document=document)
        documents.read(policy.document)
        policy.pack()
    except (ValueError, OverflowError, RecursionError) as error:
        raise misuse(f"{source}: {error}") from None
    if mistake := _mistake_in(policy):
        raise misuse(f"{source}: {mistake}")
    return policy


def _mistake_in(policy: Attached) -> str:
    return mistake_in(policy.boundary or policy.document)


def _summary(policies: Sequence[Attached]) -> str:
    return ", ".join(" ".join((it.name, *it.clusters)) + " (boundary)" * it.is_boundary for it in policies)


# -- where a new key goes -------------------------------------------------------------


class Delivery(NamedTuple):
    """Where a key is written, and the settings that go with it."""

    profile: Profile | None
    settings: dict[str, str]


profile_options = options(
    option("--profile", metavar="NAME", help="The AWS profile to write.  [default: the user's name]"),
    option("--no-profile", is_flag=True, help="Only print the key."),
    option(
        "--endpoint-url", metavar="URL", help="URL of the API.  [default: the local cluster's, or a server's]"
    ),
)


def _delivery(
    target: Target, name: str, profile: str | None, no_profile: bool, endpoint_url: str | None
) -> Delivery:
    """Find out where a key will go before it is made: it is shown only once."""
    other = "Name another profile with --profile, or write none: --no-profile."
    try:
        written = None if no_profile else Profile(profile or name)
    except ProfileRefused as error:
        raise CommandFailed(str(error), hint=other) from None
    before = written.settings if written else {}
    url, stored = endpoint_url or url_of(target), before.get("endpoint_url")
    if not url and stored and (profile or _is_for(target, name, before)):
        url = stored  # it may be a proxy's
    url = url or servers_url(target, stored)
    if profile is None and before.get("endpoint_url", url) != url:
        raise CommandFailed(f"the profile {name} is for another API, {before['endpoint_url']}", hint=other)
    settings = {"region": before.get("region", REGION_DEFAULT)}
    if url:
        settings["endpoint_url"] = check_url(url)
    elif written:  # it would lead to AWS itself
        warn("no profile is written without --endpoint-url https://HOST:8400")
        written = None
    if written is None:
        require_reader()
    if target.identity is not None:
        settings["ca_bundle"] = str(target.identity.absolute() / TRUSTED)
        if written:
            credentials = Credentials(target.identity)
            update_bundle(credentials, create=True)
            settings["ca_bundle"] = str(bundle_of(credentials))
    return Delivery(written, settings)


def _is_for(target: Target, name: str, settings: Mapping[str, str]) -> bool:
    """Say whether a user's profile is for this cluster, or at least holds no key of another."""
    key_id, identity = settings.get("aws_access_key_id"), target.identity
    if not key_id or (identity and settings.get("ca_bundle") == str(bundle_of(Credentials(identity)))):
        return True
    owner = with_journal(target, lambda journal: users.TABLE.get(journal, name))
    return owner is not None and any(key.id == key_id for key in owner.keys)


def _deliver(target: Target, name: str, key: tuple[str, str], delivery: Delivery) -> None:
    """Print a key, then write it: it is not lost where that fails."""
    profile, settings = delivery
    told = {"access_key_id": key[0], "secret_access_key": key[1], **settings}
    if target.as_json:
        emit_json({"name": name, "profile": profile and profile.name, **told})
    else:
        click.echo(f"# The access key of {name}. Its secret is not shown again.")
        for setting, value in told.items():
            variable = "DEFAULT_REGION" if setting == "region" else setting.upper()
            click.echo(f"export AWS_{variable}={shlex.quote(value)}")
        if "ca_bundle" in settings:
            click.echo("# The CA bundle is not secret: other accounts and machines need a copy of it.")
    if profile is not None:
        profile.write(*key, settings)
        if not target.as_json:
            click.echo(
                f"# Saved in {profile.credentials}. Try: aws --profile {profile.name} ecs list-clusters"
            )
            for setting in sorted(settings.keys() - {"region"}):
                variable = f"AWS_{setting.upper()}"
                if os.environ.get(variable, settings[setting]) != settings[setting]:
                    click.echo(
                        f"# {variable} is set, and overrides the profile: unset it, or export the above."
                    )


# -- commands -------------------------------------------------------------------------


@user.command(
    epilog=examples(
        "synod user create ci --team web",
        "synod user create me --admin --endpoint-url https://api.example:8400",
        "synod user create web-worker --role --policy worker.json     for taskRoleArn",
    )
)
@target_options
@name_argument
@policy_options
@option("--role", "is_role", is_flag=True, help="Create a task role instead; it has no access key.")
@profile_options
def create(target: Target, name: str, policies: list[Attached], is_role: bool, **where: Any) -> None:
    """Create a user with an access key.

    Prints the key, and writes a profile for synod, aws-cli and boto3.
    """
    delivery = None if is_role else _delivery(target, name, **where)
    key = with_journal(target, lambda journal: users.create(journal, name, policies, is_role=is_role))
    if delivery is None:
        emit(
            target.as_json,
            {"name": name},
            f'role {name}: {_summary(policies)}. Tasks get it with "taskRoleArn": "{name}"',
        )
    else:
        _deliver(target, name, key, delivery)


@user.command(
    epilog=examples("synod user rotate ci", "synod user rm ci --key AKIASYNOD…     the old one, later")
)
@target_options
@name_argument
@profile_options
def rotate(target: Target, name: str, **where: Any) -> None:
    """Add a new access key to a user.

    The old one works until it is removed.
    """
    delivery = _delivery(target, name, **where)
    _deliver(target, name, with_journal(target, lambda journal: users.add_key(journal, name)), delivery)


@user.command(epilog=examples("synod user update ci --team web --team staging"))
@target_options
@name_argument
@policy_options
def update(target: Target, name: str, policies: list[Attached]) -> None:
    """Replace the policies of a user or a role.

    Its keys stay.
    """
    with_journal(target, lambda journal: users.set_policies(journal, name, policies))
    emit(target.as_json, {"name": name}, f"{name}: {_summary(policies)}")


@user.command(
    "list", epilog=examples("synod user list", "synod user list --json     with their policy documents")
)
@target_options
def list_(target: Target) -> None:
    """List users and roles, with their policies and keys."""
    found = with_journal(target, functools.partial(replace(users.TABLE, unreadable=None).list, report=warn))
    rows = []
    for name, one in found.items():
        keys = (f"{key.id} ({clock(key.created_at, '%F')})" for key in one.keys)
        rows.append((name, "role" if one.is_role else "user", _summary(one.policies), ", ".join(keys)))
    document = {"users": [{"name": name, **one.to_map()} for name, one in found.items()]}
    emit_table(target.as_json, document, ("name", "kind", "policies", "keys, oldest first"), rows)
    for name, one in () if target.as_json else found.items():
        stored = (f"policy {policy.name}: {why}" for policy in one.policies if (why := _mistake_in(policy)))
        for note in (*one.notes, *stored):
            click.echo(printable(f"{name}: {note}"))


@user.command(epilog=examples("synod user rm ci", "synod user rm ci --key AKIASYNOD…"))
@target_options
@name_argument
@option("--key", "keys", multiple=True, metavar="ID", help="Remove only this access key; repeatable.")
def rm(target: Target, name: str, keys: tuple[str, ...]) -> None:
    """Remove a user or a role.

    Its keys stop working at once.
    """
    with_journal(target, lambda journal: users.remove(journal, name, keys))
    emit(target.as_json, {"name": name}, f"removed {', '.join(keys) or name}")
