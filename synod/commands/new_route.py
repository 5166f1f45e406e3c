"""The route of a service that does not exist yet: ``synod service create --expose``.

It comes first, so that the service's first deployment is behind the balancers already.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import trio

from cluster.codec import Record
from cluster.network.targets import balanced_services
from cluster.records import LoadBalancer
from cluster.state import ClusterState
from journal.util.lazy import dataclass
from synod.api.aws.errors import ApiError
from synod.api.console.viewer import BALANCERS
from synod.commands import expose
from synod.commands.session import Failed, Rejected, Session

APPEAR_S_MAX = 2.0
"""How long a balancer gets that was started just now, as by ``synod up``."""
LISTEN_S_MAX = 5.0
"""How long the balancers get to say whether they can listen at the port."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RouteOptions(Record):
    """As in ``synod expose``. The ports default to those of the service's first route."""

    port: int | None = None
    container_port: int | None = None
    host: str | None = None
    path: str | None = None
    tcp: bool = False
    certificate: str | None = None
    https: bool = False
    health_path: str | None = None

    def problem(self) -> str | None:
        if any(port not in expose.PORTS for port in (self.port, self.container_port) if port is not None):
            return "expected a port from 1 to 65535"
        return f"this API does not know the option {min(self.extra)[:60]}" if self.extra else None


def _has_balancer(state: ClusterState) -> bool:
    return any(at.record.serves for at in state.balancer_processes.values())


class NewRoute:
    """From the balancers' ``port`` to ``container_port`` of a service whose container has its name."""

    def __init__(
        self, cluster: str, name: str, team: str, port: int, container_port: int, given: RouteOptions
    ) -> None:
        self._cluster = cluster
        self._name, self._container_port = name, given.container_port or container_port
        self._wish = expose.Exposure(
            given.port or port,
            host=given.host,
            path=given.path,
            tcp=given.tcp,
            certificate=given.certificate,
            https=given.https,
            health_path=given.health_path,
            goes_with_service=True,
        )
        self._group = expose.group_name(cluster, name, team, name, self._container_port, self._wish)

    async def check(self, session: Session) -> None:
        """Raise what ``opened`` would, as far as that is known beforehand."""
        await session.permissions.require_all(BALANCERS)
        call = await session.context()
        with trio.move_on_after(APPEAR_S_MAX):
            await (await session.feed()).until(_has_balancer)
        if not _has_balancer(call.state):
            hint = (
                "Install HAProxy and run `synod up` again, or start `synod balancer`. Or leave out --expose."
            )
            raise Rejected(f"no balancer is running, so nothing would serve port {self._wish.port}", hint)
        await expose.check_route(session, call, self._wish, self._cluster, self._group)

    @asynccontextmanager
    async def opened(self, session: Session) -> AsyncIterator[LoadBalancer]:
        """Create the route, and enter with the service's entry. It is removed if the service is refused."""
        call, wish = await session.context(), self._wish
        arn = await expose.add_route(session, call, wish, self._group, self._container_port, by_address=False)
        try:
            port = wish.routes(call.state)[0].port  # one for HTTPS opens only with its certificate
            with trio.move_on_after(LISTEN_S_MAX):
                await (await session.feed()).until(lambda state: expose.is_served(state, port, ""))
            yield LoadBalancer(
                target_group_arn=arn, container_name=self._name, container_port=self._container_port
            )
        except ApiError, Failed:
            if self._group not in balanced_services((await session.feed()).state):
                with suppress(ApiError):  # routes that differ only in their certificates are one
                    await expose.remove_route(session, call, wish, self._name, {self._group})
                await expose.delete_unused(session, call, self._group)
            raise

    def url(self, state: ClusterState) -> str:
        wish = self._wish
        processes = (at.record for _, at in sorted(state.balancer_processes.items()) if at.record.serves)
        host = next((each.reached_at for each in processes), "localhost")
        if wish.host and not set(wish.host) & set("*?"):
            host = wish.host
        path = "" if wish.tcp else (wish.path or "/").partition("*")[0] or "/"
        return f"{wish.protocol.lower()}://{f'[{host}]' if ':' in host else host}:{wish.port}{path}"
