"""Refuses a machine's upgrade while something runs that this release does not work with."""

from pathlib import Path

from agent.host import scope
from agent.process.files import attempt_folder
from agent.supervision.state import read_json
from cluster.feed import follow
from cluster.outdated import outdated_agents, outdated_balancers, outdated_programs, refusal
from journal.client import Journal
from journal.rpc.releases import NodeTooOld
from journal.status import NodeStatus
from synod.local.tasks import running_containers
from synod.machine.folder import MachineError

ASK_S = 5.0
AGENT_UNIT = "synod-agent.service"
UNCHANGED = "Nothing was restarted; --force goes on all the same."


async def require_current_programs(journal: Journal) -> None:
    """Raise ``MachineError`` for a node, a scheduler or an API. Nodes that do not answer are passed over."""
    replies = (await journal.statuses(timeout_s=ASK_S)).values()
    for reply in replies:
        if isinstance(reply, NodeTooOld):
            raise MachineError(str(reply), UNCHANGED)
    _refuse(outdated_programs(reply for reply in replies if isinstance(reply, NodeStatus)))


async def require_current_workers(journal: Journal) -> None:
    """Raise ``MachineError`` for an agent or a balancer. Only a server may read all their records."""
    async with follow(journal) as feed:
        state = feed.state
    _refuse([*outdated_agents(state), *outdated_balancers(state)])


def _refuse(processes: list[str]) -> None:
    if processes:
        others = f" So are: {', '.join(processes[1:10])}." if processes[1:] else ""
        raise MachineError(f"{refusal(processes[0])}.{others}", UNCHANGED)


def require_tasks_outside_unit(agent: Path) -> None:
    """Raise ``MachineError`` for a running task in the control group of its agent's unit.

    Releases before 1.0.0 started tasks there. From version 258, systemd cannot restart such a unit. The age
    of a supervisor does not matter otherwise: an agent knows it only by its files.
    """
    tasks = sorted({folder.parent.name for folder in running_containers([agent]) if _is_in_unit(folder)})
    if tasks and not scope.can_restart_beside_tasks():
        raise MachineError(
            f"these tasks run inside {AGENT_UNIT}, as before release 1.0.0: {', '.join(tasks[:10])}",
            f"Redeploy their services, or let them end. {UNCHANGED}",
        )


def _is_in_unit(container: Path) -> bool:
    spec = read_json(f"{attempt_folder(container)[0]}/spec.json") or {}
    return any(f"/{AGENT_UNIT}/" in path for path in spec.get("cgroups", ()))
