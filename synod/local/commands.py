"""Command lines of a local cluster's processes: the arguments after ``synod`` for each."""

import sys
from collections.abc import Sequence
from pathlib import Path
lazy import shlex

from cluster.containers.confinement import AS_OWNER
from synod.local.kinds import kind_of
from synod.local.state import ADD, HOST, AgentPlan, NodePlan, PoolAgentPlan, State, http_port
lazy from synod.local.images import image_words


def overridden(words: Sequence[str], later: Sequence[str]) -> list[str]:
    """Return both, without the options that ``later`` gives again: a program would warn, or join them."""
    replaced = {word.partition("=")[0] for word in later} - {"--attributes", "--provider"}
    kept, is_kept = [], True
    for word in words:
        if word.startswith("--"):
            is_kept = word.partition("=")[0] not in replaced
        if is_kept:
            kept.append(word)
    return [*kept, *later]


def node_words(state: State, plan: NodePlan, folder: Path) -> list[str]:
    words = ["node", "--node", str(plan.node), "--dir", str(folder)]
    words += ["--listen", plan.endpoint, "--cluster", state.cluster]
    words += ["--http-listen", plan.http, "--direct-listen", plan.direct]
    return overridden(overridden(words, state.node_args), start_words(state, plan))


def start_words(state: State, plan: NodePlan) -> list[str]:
    """Return what ``synod node`` is told of the cluster: at a node's first start whom it belongs to; later
    its folder knows that, and it is only told how to come back without one, if it is to."""
    if not plan.created:
        members, way = first_peers(state, plan), ["--join" if plan.joins else "--create"]
    else:
        members, way = [other for other in state.nodes if other.todo != ADD], ["--rejoin", state.rejoin]
        if not state.rejoin or members == [plan]:  # alone, it has nobody who would let it in again
            return []
    return ["--members", ",".join(f"{other.node}={other.endpoint}" for other in members), *way]


def first_peers(state: State, plan: NodePlan) -> list[NodePlan]:
    """Return whom a node is told of at its first start: the first members, or those that it joins."""
    if plan.joins:
        return [other for other in state.nodes if other is not plan and other.todo != ADD]
    return [other for other in state.nodes if not other.joins]


def agent_words(state: State, plan: AgentPlan, folder: Path) -> list[str]:
    words = ["agent", "--endpoints", _endpoints(state), "--dir", str(folder)]
    words += ["--introspection", "off"]  # there are many of them on this machine
    words += ["--dynamic-ports=private"]  # Data of 1.1.0: in its directories too
    words += http_words(state, plan.name)
    words += ["--cpu", str(plan.cpu), "--memory", str(plan.memory)]
    if state.dns_port:
        words += ["--dns", str(state.dns_port + plan.agent - 1)]
    if plan.docker_socket:
        words += ["--runtime", state.runtimes.get(plan.name, "docker"), "--docker-socket", plan.docker_socket]
    else:
        words += ["--runtime", "process"]
    words += image_words(state, folder)
    for name, value in sorted(plan.attributes.items()):
        words += ["--attributes", f"{name}={value}"]
    if isinstance(plan, PoolAgentPlan):
        words += [f"--cluster-name={plan.cluster}", f"--pool={plan.pool}", f"--machine={plan.machine}"]
    if isinstance(plan, PoolAgentPlan) and plan.is_confined:
        words += ["--confine"]
    elif not {"--confine", "--no-confine"} & {*state.agent_args}:  # the owner's tasks run as the owner
        words += ["--no-confine", *(["--attributes", f"{AS_OWNER}="] if state.provides else [])]
    return overridden(words, state.agent_args)


def program_words(state: State, name: str, folder: Path) -> list[str]:
    """For a scheduler, the API, or a process of ``LocalCluster.set_extra``. ``folder``: the cluster's."""
    kind = kind_of(name)
    words = [kind, "--endpoints", _endpoints(state), "--cluster", state.cluster, *http_words(state, name)]
    if kind == "api":
        return overridden([*words, "--listen", f"{HOST}:{state.api_port}"], state.api_args)
    if kind != "scheduler":
        return overridden(words, state.extras[name])
    if state.healthy_after_s is not None:
        words += ["--healthy-after", f"{state.healthy_after_s:g}"]
    if state.provides:
        provider = [sys.executable, "-P", "-m", "synod.local.provider", str(folder)]
        words += ["--provider", f"*={shlex.join(provider)}"]
    return overridden(words, state.scheduler_args)


def http_words(state: State, name: str) -> list[str]:
    """Assign a process that is not a node the port for its metrics, and return the option for it."""
    state.http_ports[name] = http_port(state, name)
    return ["--http-listen", f"{HOST}:{state.http_ports[name]}"]


def _endpoints(state: State) -> str:
    return ",".join(node.endpoint for node in state.nodes)
