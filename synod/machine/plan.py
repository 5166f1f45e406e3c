"""A machine's configuration, and the options with which each of its programs runs. PURE."""

from typing import Final, NamedTuple

from journal.util.endpoints import endpoint_of

SERVER, WORKER, EDGE = "server", "worker", "edge"
ROLES: Final = {SERVER: ("node", "scheduler", "api"), WORKER: ("agent",), EDGE: ("balancer",)}
"""With their programs, in the order in which they are started."""

NODE_PORT, API_PORT, LOGS_PORT, USAGE_PORT, DNS_PORT = 7401, 8400, 7702, 8002, 8600
PROBE_PORTS: Final = {"node": 7501, "scheduler": 7801, "api": 7900, "agent": 7701, "balancer": 8001}
MACHINE_ATTRIBUTE = "machine"
"""Of a container instance: the name of its machine."""
ZONE_ATTRIBUTE = "ecs.availability-zone"


class Machine(NamedTuple):
    """The content of ``machine.json``."""

    cluster: str
    name: str
    """Also of all its identities but the node's and the agent's."""
    address: str
    instance: str
    """The id of its container instance, if it is or becomes a worker."""
    has_systemd: bool
    roles: tuple[str, ...] = ()
    wanted: tuple[str, ...] = ()
    """Its roles, and those that an interrupted command was about to give it."""
    runtime: str = "process"
    node: int = 0
    """The number of its node; 0: none is chosen."""
    is_founder: bool = False
    is_node_made: bool = False
    """Once this is set the node may have voted, so its directory is never created again."""
    backup_dir: str = ""
    """Empty: ``backups`` in the machine's directory."""
    backup_every_s: float = 6 * 3600.0
    backups_kept: int = 4
    copy_to: str = ""
    """Where each backup is copied, as ``sftp:HOST:DIR``. Empty: nowhere."""
    keys_dir: str = ""
    """Where each backup puts a copy of the cluster's keys. Empty: nowhere."""
    mark: str = ""
    """Of the history that it follows (``journal.model.witness``). Empty: the cluster was never restored."""
    restoring: str = ""
    """The backup of a restore that has not finished."""
    placement: tuple[str, ...] = ()
    """A worker's options ``--cluster-name``, ``--pool`` and ``--machine``, each as ``--NAME=VALUE``."""
    providers: tuple[str, ...] = ()
    """The values of a server's ``--provider``."""
    zone: str = ""
    """Empty: the one that the agent detects."""
    attributes: tuple[str, ...] = ()
    """A worker's, each as ``NAME=VALUE``."""
    gpus: int = 0
    wireguard: str = ""
    """A worker's ``--wireguard``; see ``encryption``. Empty: nobody has chosen, so it is ``auto``."""
    no_confine: bool = False
    dynamic_ports: str = ""
    """A worker's ``--dynamic-ports``. Empty: the default for its agent's directory."""

    @property
    def history(self) -> str:
        """What its clients expect of a node."""
        return f"{self.cluster}/{self.mark}" if self.mark else self.cluster

    @property
    def programs(self) -> list[str]:
        return [program for role, programs in ROLES.items() if role in self.roles for program in programs]

    def at(self, port: int) -> str:
        return endpoint_of(self.address, port)

    def with_roles(self, *roles: str) -> Machine:
        return self._replace(roles=tuple(role for role in ROLES if role in (*self.roles, *roles)))


def ports_of(program: str) -> list[int]:
    """Return the TCP ports on which a program listens, at its machine's address."""
    own = {"node": [NODE_PORT], "api": [API_PORT], "agent": [LOGS_PORT], "balancer": [USAGE_PORT]}
    return [*own.get(program, ()), PROBE_PORTS[program]]


def options_of(machine: Machine, program: str, folder: str) -> list[str]:
    """Return a program's options, but for the endpoints: those change, and come from its environment."""
    own = ["--dir", f"{folder}/{program}"]
    match program:
        case "node":
            own += ["--node", str(machine.node), "--cluster", machine.cluster]
            own += ["--listen", machine.at(NODE_PORT)]
        case "scheduler":
            own = [f"--provider={each}" for each in machine.providers]
        case "api":
            own = ["--listen", machine.at(API_PORT)]
        case "agent":
            own += ["--no-confine" if machine.no_confine else "--confine"]
            own += ["--runtime", machine.runtime, "--logs", machine.at(LOGS_PORT)]
            own += ["--reserve-for", SERVER if SERVER in machine.roles else WORKER]
            own += ["--task-subnet", "auto", "--dns", str(DNS_PORT)]
            own += ["--attributes", f"{MACHINE_ATTRIBUTE}={machine.name}", *machine.placement]
            zone = [f"{ZONE_ATTRIBUTE}={machine.zone}"] if machine.zone else []
            own += [f"--attributes={each}" for each in (*zone, *machine.attributes)]
            own += [f"--resource=GPU={machine.gpus}"] if machine.gpus else []
            own += [f"--wireguard={machine.wireguard}"] if machine.wireguard else []
            own += [f"--dynamic-ports={machine.dynamic_ports}"] if machine.dynamic_ports else []
        case "balancer":
            own += ["--usage", machine.at(USAGE_PORT)]
    if machine.mark and program not in ("node", "agent"):  # those have it in their directories
        own += ["--cluster", machine.history]
    identity = f"{folder}/identity/{program}"
    return [*own, "--identity", identity, "--http-listen", machine.at(PROBE_PORTS[program])]
