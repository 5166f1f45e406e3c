"""The commands' API client: its endpoint, trusted CA and credentials."""

import functools
import os
import socket
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlsplit

lazy from botocore.config import Config
lazy from botocore.exceptions import BotoCoreError
lazy from botocore.session import Session

from journal.errors import InvalidRequest
from journal.util.endpoints import endpoint_of, parse_endpoints
from journal.util.files import exists, is_dir
from synod.cli.common import (
    LOCAL_FOLDER,
    Target,
    load_local,
    machine_here,
    machine_identity,
    target_options,
    with_journal,
)
from synod.cli.failures import CommandFailed, misuse, unavailable
from synod.cli.options import cluster_name_option, option, options
from synod.cli.output import warn
from synod.cli.profiles import settings_of
lazy from journal.security.credentials import OWN, TRUSTED, Credentials
lazy from synod.local.running import identity_folder
lazy from synod.local.state import NoCluster
lazy from synod.machine import roster
lazy from synod.machine.plan import API_PORT, SERVER

LOOPBACK = ("127.0.0.1", "localhost", "::1")
THROTTLED_ATTEMPTS_MAX = 8
CONNECT_S = 3.0
NAME_THE_API = "Name a running API with --endpoint-url https://HOST:8400 or --profile."
NO_SERVER = "this machine is no server, and has no API", "Run it on one, or name one with --endpoint-url."


class KeyTarget(NamedTuple):
    """An API, and the settings of a profile with which to call it."""

    url: str
    settings: dict[str, str]
    timeout_s: float
    as_json: bool = False
    certificate: str = ""
    """The file with an operator's certificate and its key, in place of an access key."""


def target_or_key_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Like ``target_options``, but the command gets a ``KeyTarget`` where it is to go through the API.

    AWS's variables choose that way only where no nodes are known.
    """
    direct = target_options(command)

    @option("--profile", metavar="NAME", help="Use the API, with this AWS profile's access key.")
    @option("--endpoint-url", "url", metavar="URL", help="Use the API at this URL.  [default: the profile's]")
    @functools.wraps(direct)
    def with_either(profile: str | None, url: str | None, **options: Any) -> Any:
        if not (profile or url) and (options["endpoints"] or exists(options["folder"])):
            return direct(**options)
        settings = settings_of(profile)
        url = url or settings.get("endpoint_url") or os.environ.get("AWS_ENDPOINT_URL")
        if not url:
            if profile:
                raise misuse(f"profile {profile} has no endpoint_url: add --endpoint-url https://HOST:8400")
            return direct(**options)
        target = KeyTarget(check_url(url).rstrip("/"), settings, options["timeout_s"], options["as_json"])
        return command(
            target, **{name: value for name, value in options.items() if name not in Target._fields}
        )

    return with_either


workload_options = options(target_or_key_options, cluster_name_option)
"""Of a command on one ECS cluster that teams can use with an access key."""


def chosen_target(given: dict[str, Any]) -> Target | KeyTarget:
    """Return the target that a command with these parsed ``workload_options`` would get."""
    target: Target | KeyTarget = target_or_key_options(lambda target, **_others: target)(**given)
    return target


def local_url(folder: Path) -> str | None:
    """Return the URL of the API of the cluster in ``folder``; None: it has none."""
    if here := machine_here(folder):
        machine = here.read()
        return f"https://{machine.at(API_PORT)}" if SERVER in machine.roles else None
    local = load_local(folder)
    return local.api_endpoint and f"{'http' if local.tls == 'off' else 'https'}://{local.api_endpoint}"


def url_of(target: Target) -> str | None:
    """Return the URL of a target's API, if it is a local cluster or this machine's."""
    if target.folder is not None:
        return local_url(target.folder)
    here = machine_here(LOCAL_FOLDER) if target.identity is not None else None
    return local_url(LOCAL_FOLDER) if here and target.identity == here.identity("operator") else None


def servers_url(target: Target, preferred: str | None = None) -> str | None:
    """Return the URL of the API on a server of `synod machine`, a reachable one if possible."""

    def is_reachable(address: str) -> bool:
        with suppress(OSError), socket.create_connection((address, API_PORT), CONNECT_S):
            return True
        return False

    addresses = [server.address for server in with_journal(target, roster.servers).values()]
    if not addresses:
        return None
    urls = {address: f"https://{endpoint_of(address, API_PORT)}" for address in addresses}
    return (
        preferred if preferred in urls.values() else urls[next(filter(is_reachable, addresses), addresses[0])]
    )


def default_url(folder: Path, identity: Path | None, timeout_s: float) -> str | None:
    """Return the URL of the local cluster's API or this machine's; without either, go by SYNOD_ENDPOINTS."""
    named = os.environ.get("SYNOD_ENDPOINTS", "")
    try:
        url = local_url(folder)
    except NoCluster as error:
        if not named or folder != LOCAL_FOLDER:  # a mistyped --dir must not lead to another cluster
            error.hint = f"Start one with `synod up`. {NAME_THE_API}"
            raise
        endpoints = parse_endpoints(named, "SYNOD_ENDPOINTS")
        if url := servers_url(Target(endpoints, None, timeout_s, as_json=False, identity=identity)):
            return url
        raise unavailable(f"the nodes at {named} do not know where their API is", NAME_THE_API) from None
    if url and named:
        own = here.endpoints() if (here := machine_here(folder)) else load_local(folder).endpoints
        with suppress(InvalidRequest):  # it is not used here, so it need not be valid
            if set(own) & set(parse_endpoints(named)):
                return url
        warn(f"using the local API at {url}, not SYNOD_ENDPOINTS; --endpoint-url names another")
    return url


def check_url(url: str) -> str:
    """Return an API's URL. Raises ``CommandFailed`` where it is none."""
    with suppress(ValueError):
        parts = urlsplit(url)
        if parts.scheme in ("http", "https") and parts.hostname and parts.port != 0 and url.isprintable():
            return url
    raise misuse(f"--endpoint-url: {url!r} is invalid; example: http://127.0.0.1:8400")


def api_target(
    url: str | None, folder: Path, identity: Path | None, profile: str | None, timeout_s: float
) -> KeyTarget:
    """Return the API at ``url``, else the profile's, else the ``default_url``.

    The key is the profile's, else the environment's. Without one of Synod's, the API goes by the identity's
    certificate.
    """
    settings = settings_of(profile)
    if not (url or settings.get("endpoint_url") or identity) and (here := machine_here(folder)):
        identity = machine_identity(here)
    url = url or settings.get("endpoint_url") or default_url(folder, identity, timeout_s)
    if not url and machine_here(folder):
        raise unavailable(*NO_SERVER)
    if not url:
        hint = "Start one with `synod up --api-port 8400`, or name another with --endpoint-url."
        raise unavailable(f"the cluster in {folder} has no ECS API", hint)
    if urlsplit(check_url(url)).hostname in LOOPBACK and identity is None and is_dir(identity_folder(folder)):
        identity = identity_folder(folder)
    if identity is None or "endpoint_url" in settings:
        return KeyTarget(url.rstrip("/"), settings, timeout_s)
    settings["ca_bundle"] = str(identity / TRUSTED)
    return KeyTarget(
        url.rstrip("/"), settings, timeout_s, certificate=str(Credentials(identity).folder / OWN)
    )


@contextmanager
def api_client(service: str, target: KeyTarget) -> Iterator[Any]:
    """Open botocore's client of a service.

    botocore is never left to look for keys: it would ask addresses that only AWS has.
    """
    url, settings, trusted = target.url, target.settings, target.settings.get("ca_bundle")
    options: dict[str, Any] = {"connect_timeout": target.timeout_s, "read_timeout": target.timeout_s}
    if urlsplit(url).hostname in LOOPBACK:
        options["proxies"] = {}
    if target.certificate:
        options["client_cert"] = target.certificate
    try:
        client = Session().create_client(
            service,
            endpoint_url=url,
            region_name=settings.get("region") or "us-east-1",
            aws_access_key_id=settings.get("aws_access_key_id") or "any",
            aws_secret_access_key=settings.get("aws_secret_access_key") or "any",
            aws_session_token=settings.get("aws_session_token") or None,
            verify=trusted or None,
            config=Config(retries={"total_max_attempts": 1}, **options),
        )
    except (BotoCoreError, ValueError) as error:
        raise CommandFailed(f"cannot create a client for {url}: {error}") from None
    client.meta.events.register("needs-retry", _pause_if_throttled)
    with closing(client):
        yield client


def _pause_if_throttled(response: Any, attempts: int, **_other: Any) -> float | None:
    """Return after how many seconds to repeat a call. Only one that was throttled has surely done nothing."""
    is_throttled = response is not None and "Throttl" in response[1].get("Error", {}).get("Code", "")
    return 0.05 * 2.0**attempts if is_throttled and attempts < THROTTLED_ATTEMPTS_MAX else None
