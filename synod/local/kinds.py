"""The kinds of processes that a local cluster has beside its nodes. PURE.

A further kind takes a row here, and an option of ``synod up`` that calls ``LocalCluster.set_extra``. It is
then given an identity and a port for its metrics, and is started, shown, killed and stopped like the others.
"""

from typing import Final, NamedTuple


class Kind(NamedTuple):
    """Its name is that of the command that runs it."""

    role: str
    """Of its identity."""
    http_port_above: int
    """Its metrics are served so far above the cluster's base port, plus its number."""


class DialectProgram(NamedTuple):
    """An API process that serves another system's API. Its name is that of the command that runs it."""

    title: str
    serves: str
    """For the help of ``synod up``: "Serve ..."."""
    ports: dict[str, int]
    """Its options that take HOST:PORT, with their usual ports."""
    where: str
    """What ``synod up`` says of it, with ``{}`` for the URL of each port."""
    http_port_above: int


DIALECTS: Final = {
    "mesos": DialectProgram("Mesos", "the Mesos scheduler API", {"--listen": 5050}, "{}", 560),
    "blox": DialectProgram(
        "Blox",
        "Blox's two APIs",
        {"--state-listen": 3000, "--scheduler-listen": 2000},
        "{}/v1/tasks and {}/v1/environments",
        550,
    ),
    "marathon": DialectProgram("Marathon", "Marathon's REST API", {"--listen": 8080}, "{}/v2/apps", 570),
}
"""A row gives ``synod up`` the options ``--NAME``, ``--no-NAME`` and ``--NAME-port``."""

KINDS: Final = {
    "api": Kind("api", 500),
    "balancer": Kind("balancer", 600),
    **{name: Kind("api", program.http_port_above) for name, program in DIALECTS.items()},
    "scheduler": Kind("scheduler", 400),
    "agent": Kind("agent", 300),
}
STOP_ORDER: Final = tuple(dict.fromkeys(("scheduler", "agent", *KINDS)))
"""What tasks may use is stopped after their agents."""


def kind_of(name: str) -> str:
    """Return the kind of a process, such as ``agent`` for ``agent-2``."""
    return name.partition("-")[0]
