"""``synod console``: opens the console in the browser, signed in."""

import hmac
import html
import socket
import time
from pathlib import Path
from urllib.parse import urlencode, urlsplit
lazy import webbrowser

import click

from journal.util.files import exists
from synod.cli.api_client import CONNECT_S, NO_SERVER, check_url, default_url
from synod.cli.common import DEFAULT_TIMEOUT_S, load_local, machine_here
from synod.cli.failures import unavailable
from synod.cli.options import dir_option, examples, option
from synod.cli.output import warn
from synod.cli.profiles import settings_of
lazy from synod.api.auth.policy.principals import KEY_PREFIX

DAY_S = 24 * 3_600


@click.command(
    epilog=examples(
        "synod console                  for the cluster of `synod up`",
        "synod console --profile ann    as a user of `synod user create`",
    )
)
@dir_option
@option(
    "--endpoint-url",
    "url",
    envvar="AWS_ENDPOINT_URL",
    metavar="URL",
    help="URL of the API (env AWS_ENDPOINT_URL).  [default: the profile's, else as for apply]",
)
@option("--profile", metavar="NAME", help="AWS profile to sign in with.")
@option("--print", "prints", is_flag=True, help="Only print the link. Anyone who has it is signed in.")
def console(folder: Path, url: str | None, profile: str | None, prints: bool) -> None:
    """Open the web console in a browser.

    It signs in with the access key of the profile or the environment.
    """
    settings = settings_of(profile)
    address = f"{check_url(url or settings.get('endpoint_url') or _local(folder)).rstrip('/')}/console/"
    key, secret = settings.get("aws_access_key_id", ""), settings.get("aws_secret_access_key", "")
    link = address + _sign_in(key, secret, time.time()) if key.startswith(KEY_PREFIX) else address
    if not prints:  # a link may be for a machine that reaches what this one does not
        _check_listening(address)
    click.echo(link if prints else address)
    if link == address and not url and machine_here(folder):
        warn(
            "the console needs an access key: run `synod user create NAME --admin`, then give --profile NAME"
        )
    if not prints and not webbrowser.open(address if link == address else _private_way_to(link)):
        click.echo("Could not open a browser. --print gives a link to open elsewhere.", err=True)


def _check_listening(url: str) -> None:
    parts = urlsplit(url)
    port = parts.port or (443 if parts.scheme == "https" else 80)
    try:
        socket.create_connection((parts.hostname, port), CONNECT_S).close()
    except ConnectionRefusedError:
        raise unavailable(f"no API listens at {parts.netloc}", "") from None
    except OSError as error:  # the browser may have a proxy
        warn(f"{parts.netloc} cannot be reached from here: {error}")


def _local(folder: Path) -> str:
    if machine_here(folder):
        if url := default_url(folder, None, DEFAULT_TIMEOUT_S):
            return url
        raise unavailable(*NO_SERVER)
    if (url := default_url(folder, None, DEFAULT_TIMEOUT_S)) and not exists(folder):
        return url
    local = load_local(folder)
    if "api" not in local.running():
        hint = "Start it with `synod up`, or name another with --endpoint-url."
        raise unavailable(f"the cluster in {folder} has no running API", hint)
    return f"{local.scheme}://{local.api_endpoint}"


def _sign_in(access_key: str, secret: str, now: float) -> str:
    """Return the fragment that signs in: not with the secret, but SigV4's keys for today and tomorrow."""
    days = [time.strftime("%Y%m%d", time.gmtime(at)) for at in (now, now + DAY_S)]
    derived = {day: hmac.digest(f"AWS4{secret}".encode(), day.encode(), "sha256").hex() for day in days}
    return f"#/sign-in?{urlencode({'key': access_key, **derived})}"


def _private_way_to(link: str) -> str:
    """Return the URL of a file that leads to a link: all of a machine's users see a browser's arguments."""
    file = Path(click.get_app_dir("synod"), "console.html").absolute()
    file.parent.mkdir(parents=True, exist_ok=True)
    file.unlink(missing_ok=True)
    file.touch(0o600, exist_ok=False)
    file.write_text(f'<!doctype html><meta http-equiv="refresh" content="0; url={html.escape(link)}">\n')
    return file.as_uri()
