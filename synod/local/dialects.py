"""The programs of a local cluster that serve another system's API: see ``kinds.DIALECTS``."""

from collections.abc import Iterator, Sequence
from itertools import pairwise

from journal.util.endpoints import host_port
from synod.local.api import health, trusted_by
from synod.local.kinds import DIALECTS, kind_of
from synod.local.state import HOST, NotReady, require_port
lazy from synod.local.cluster import LocalCluster

PLAINTEXT = "--allow-plaintext"


def dialect_endpoints(cluster: LocalCluster, name: str) -> list[str]:
    """Return where a program's ports are planned; nothing if it is not."""
    port_options = DIALECTS[kind_of(name)].ports
    return [value for option, value in pairwise(cluster.extra(name)) if option in port_options]


def plan_dialect(
    cluster: LocalCluster, name: str, wanted: bool | None, ports: Sequence[int] | None, plaintext: bool | None
) -> None:
    """Add a program to the plan, or drop it; None: as before. Raises ``PortInUse``, and changes nothing."""
    program = DIALECTS[name]
    if wanted is False:
        cluster.set_extra(name, None)
        return
    planned = [host_port(endpoint)[1] for endpoint in dialect_endpoints(cluster, name)]
    if not (wanted or ports or planned):
        return
    ports = ports or planned or list(program.ports.values())
    for port in set(ports) - set(planned if name in cluster.running() else ()):
        require_port(port, program.title, ports_option(name))
    listens = zip(program.ports, ports, strict=True)
    words = [word for option, port in listens for word in (option, f"{HOST}:{port}")]
    if plaintext is None:
        plaintext = PLAINTEXT in cluster.extra(name)
    cluster.set_extra(name, [*words, PLAINTEXT] if plaintext else words)


def ports_option(name: str) -> str:
    """Return the option of ``synod up`` that chooses a program's ports."""
    return f"--{name}-ports" if len(DIALECTS[name].ports) > 1 else f"--{name}-port"


def wait_dialects(cluster: LocalCluster, timeout_s: float) -> None:
    """Wait until all planned ports answer. Raises ``NotReady``."""

    def unready() -> list[tuple[str, str]]:
        return [
            (f"{program.title} at {endpoint}", why)
            for name, program in DIALECTS.items()
            for endpoint in dialect_endpoints(cluster, name)
            if (why := health(endpoint, 2.0, trusted_by(cluster))) != "ok"
        ]

    for what, why in cluster.wait_for(unready, timeout_s):
        raise NotReady(f"{what} is not ready after {timeout_s:.0f} s: {why}")


def dialect_lines(cluster: LocalCluster) -> Iterator[str]:
    """Yield a line for each planned program that says where to find it."""
    for name, program in DIALECTS.items():
        if urls := [f"{cluster.scheme}://{endpoint}" for endpoint in dialect_endpoints(cluster, name)]:
            yield f"{program.title}: {program.where.format(*urls)}"
