"""Readiness probes of this machine's programs. They need neither the journal nor a role."""

from journal.security.credentials import TRUSTED
from journal.util.files import exists
from synod.local.api import health
from synod.local.programs import ProgramView, view_each
from synod.machine.folder import MachineFolder
from synod.machine.plan import PROBE_PORTS

NO_IDENTITY = "has no identity: if `synod join` or `machine create` was interrupted, run it again"


def view_machine(folder: MachineFolder, timeout_s: float, *, with_node: bool = False) -> list[ProgramView]:
    """Return the readiness of each program. A node's own status says more than that."""
    machine = folder.read()

    def view(program: str) -> ProgramView:
        endpoint = machine.at(PROBE_PORTS[program])
        trusted = folder.identity(program) / TRUSTED
        said = health(endpoint, timeout_s, trusted) if exists(trusted) else NO_IDENTITY
        return ProgramView(program, None, endpoint, said, "https")

    return view_each([program for program in machine.programs if with_node or program != "node"], view)
