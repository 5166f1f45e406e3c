"""Metrics of an agent and its tasks."""

from collections import Counter
from collections.abc import Iterator

lazy from prometheus_client import Metric

from agent.host.size import CPU_UNITS_A_CORE
from cluster.records import DesiredStatus, LastStatus
from journal.program.metric_families import counter_table, gauge, gauge_by, gauge_table
lazy from agent.control.loop import Agent
lazy from agent.serve.sampler import Sampler

LABELS = ("task", "family", "service", "team")


def metrics_of(agent: Agent) -> Iterator[Metric]:
    """Yield how the agent is, and what it runs."""
    presence = agent.presence
    yield gauge(
        "synod_agent_connected", "1 while the cluster takes the agent for alive.", presence.is_connected
    )
    cpu, memory_mib = presence.room
    yield gauge("synod_agent_cpu_units", "What the machine offers: 1024 a core.", cpu)
    yield gauge("synod_agent_memory_bytes", "What the machine offers.", memory_mib << 20)
    states = Counter({"pending": 0, "running": 0, "stopping": 0, "stopped": 0})
    states.update(_state(agent, task) for task in agent.local)
    yield gauge_by(
        "synod_agent_tasks", "Tasks on this machine; stopped ones while they are kept.", "state", states
    )


def usage_of(sampler: Sampler) -> Iterator[Metric]:
    """Yield the last sample of each running task."""
    tasks = {tuple(it[0][name] for name in LABELS): it for it in sampler.latest.values()}
    cpu = {key: cpu_s for key, (_, cpu_s, _) in tasks.items()}
    yield counter_table("synod_task_cpu_seconds", "CPU time of a task's running containers.", LABELS, cpu)
    memory = {key: used for key, (_, _, used) in tasks.items()}
    yield gauge_table("synod_task_memory_bytes", "What a task uses, without idle file cache.", LABELS, memory)
    cores = {key: int(labels["cpu"]) / CPU_UNITS_A_CORE for key, (labels, _, _) in tasks.items()}
    yield gauge_table("synod_task_reserved_cpu_cores", "What a task reserves.", LABELS, cores)
    reserved = {key: int(labels["memory"]) << 20 for key, (labels, _, _) in tasks.items()}
    yield gauge_table("synod_task_reserved_memory_bytes", "What a task reserves.", LABELS, reserved)


def _state(agent: Agent, task: str) -> str:
    reported = agent.reported.get(task)
    last = reported.record.last_status if reported else LastStatus.PENDING
    if last is LastStatus.STOPPED:
        return "stopped"
    if agent.local[task].task.desired_status is DesiredStatus.STOPPED:
        return "stopping"
    return "running" if last is LastStatus.RUNNING else "pending"
