"""Resolves a webhook's name, or an API destination's ``NAME/ID``, to the arguments of ``webhooks.post``."""

import base64
from collections.abc import Mapping, Sequence
from typing import NamedTuple

import trio

from cluster.network.targets import address_of
from cluster.records.events import Connection, Endpoint, Webhook, webhook_key
from cluster.update import SetAside
from journal.errors import InvalidRequest, VaultClosed
from journal.util.endpoints import host_port
from synod.api.core.calls import Api
from synod.api.events import addresses
from synod.api.events.retries import Undelivered
from synod.api.events.sealed import CONNECTION, DESTINATION
from synod.api.events.store import WEBHOOK_TABLE


class Receiver(NamedTuple):
    endpoint: Endpoint
    networks: Sequence[str]
    credentials: Mapping[str, str]
    """Headers."""
    interval_s: float = 0.0
    """The least time between two requests."""


class Pace:
    """Spaces the requests to each receiver. One process delivers at a time, so it needs no record."""

    def __init__(self, _api: Api) -> None:
        self._free_at: dict[str, float] = {}

    async def wait(self, name: str, interval_s: float) -> None:
        now = trio.current_time()
        self._free_at = {other: at for other, at in self._free_at.items() if at > now}
        turn_at = self._free_at.get(name, now)
        self._free_at[name] = turn_at + interval_s
        await trio.sleep_until(turn_at)


def own_addresses(api: Api) -> set[str]:
    """Return those of the cluster's machines."""
    state = api.live.state
    instances = {address_of(view) for name in state.cluster_names() for view in state.instances(name)}
    return instances | {host_port(endpoint)[0] for endpoint in api.journal.endpoints}


async def find(api: Api, name: str) -> Receiver:
    """Raises ``Undelivered``."""
    try:
        return await (_destination(api, name) if "/" in name else _webhook(api, name))
    except SetAside as error:
        raise Undelivered(str(error)) from None  # retried: it may be repaired
    except (VaultClosed, InvalidRequest) as error:
        raise Undelivered(f"the URL of webhook {name} cannot be decrypted: {error}") from None


async def _webhook(api: Api, name: str) -> Receiver:
    webhook, _ = await WEBHOOK_TABLE.read(api.journal, name)
    if webhook is None:
        raise Undelivered(f"webhook {name} does not exist", is_final=True)
    return Receiver(await _endpoint(api, name, webhook), webhook.networks, {})


async def _endpoint(api: Api, name: str, webhook: Webhook) -> Endpoint:
    key, stored = webhook_key(name), webhook.endpoint
    return Endpoint.unpack(await api.journal.open_sealed(key, stored) if webhook.sealed else stored)


async def _destination(api: Api, path: str) -> Receiver:
    name, _, identifier = path.partition("/")
    destination, url = await DESTINATION.open(api.journal, name) or (None, "")
    if destination is None or destination.id != identifier:
        raise Undelivered(f"API destination {path} does not exist", is_final=True)
    name, _, identifier = destination.connection.partition("/")
    connection, secret = await CONNECTION.open(api.journal, name) or (None, "")
    if connection is None or connection.id != identifier:
        raise Undelivered(f"connection {destination.connection} does not exist")  # it may be getting replaced
    return Receiver(
        Endpoint(url=url, signing_key=b"", method=destination.method),
        await networks_for(api, url),
        _credentials(connection, secret),
        1 / destination.requests_per_s,
    )


def _credentials(connection: Connection, secret: str) -> dict[str, str]:
    if connection.authorization_type == "API_KEY":
        return {connection.login.lower(): secret}
    return {"authorization": "Basic " + base64.b64encode(f"{connection.login}:{secret}".encode()).decode()}


async def networks_for(api: Api, url: str) -> list[str]:
    """Return the private networks that an API destination may reach. Raises ``Undelivered``.

    Only an operator can allow those, or plain HTTP: by a webhook with the very same URL.
    """
    origin = addresses.origin_of(url)
    allowing = [
        webhook
        for name, webhook in (await api.list(WEBHOOK_TABLE)).items()
        if webhook.origin == origin and (await _endpoint(api, name, webhook)).url == url
    ]
    networks = [network for webhook in allowing for network in webhook.networks]
    is_allowed = allowing or url.startswith("https:")
    if why := addresses.literal_refusal(url, networks) if is_allowed else "it is not HTTPS":
        hint = "a private address or HTTP needs a webhook with the same URL (`synod webhook add`)"
        raise Undelivered(f"{why}; {hint}", is_final=True)
    return networks
