"""Stops an agent's tasks when the machine shuts down. Run by systemd.

The agent's unit leaves a note before it sends SIGTERM, by which the agent tells a shutdown from its own
restart (``agent.host.boots``), and stops its tasks. An agent that is not running then can do neither, so a
machine has a second unit, which outlasts the agent's. It leaves the note too, and then runs this module,
which stops what is left.
"""

import sys
from pathlib import Path

from synod.local.processes import Children
from synod.local.tasks import end_tasks
lazy from agent.docker.api import DockerError
lazy from agent.host.boots import shutdown_at
lazy from agent.supervision.boot_notes import this_boot

UNIT = "synod-agent.shutdown.service"
"""Named so that it is removed with the agent's units."""
AGENT_STOP_S = 330
"""Longer than ``agent.decide.machine_end.SHUTDOWN_S_MAX``."""
AFTER_AGENT = (
    *(f"synod-{program}.service" for program in ("node", "scheduler", "api", "balancer")),
    "remote-fs.target",
    "dbus.service",
)
"""These stop after the agent: it needs them to drain, save and report tasks. ``NOTE`` may need D-Bus."""
NOTE = '[ "$(systemctl is-system-running)" != stopping ] || [ -e "$0/shutdown.$1" ] || : > "$0/shutdown.$1"'
"""A shell script, whose arguments are the agent's directory and the boot. The first note counts."""
TERM_S = 30.0
"""Without their agent, all tasks have the default stop timeout."""
UNIT_STOP_S = 120
"""Enough for processes, and then containers."""


def main(folder: str, engine: str = "") -> None:
    """Stop the tasks of the agent with this directory and Docker socket, if the machine is going down."""
    if shutdown_at(Path(folder), this_boot()) is not None:
        try:
            end_tasks([(Path(folder), engine)], Children(), TERM_S)
        except* DockerError as errors:
            sys.exit(f"Docker did not stop the containers: {errors.exceptions[0]}")


if __name__ == "__main__":
    main(*sys.argv[1:])
