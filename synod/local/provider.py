"""The provider that ``synod up`` gives its schedulers: a pool's machine is one more agent on this machine.

It is an ordinary provider program (``docs/guides/pools.md``): ``python -m synod.local.provider DIR VERB``.
Its agents are in the cluster's plan, so ``synod down`` stops them and ``synod up`` starts them again.

They share the machine with every key of the cluster. So those that serve a team's ECS cluster are confined.
"""

import fcntl
import json
import os
import sys
from collections.abc import Mapping, Sequence
from itertools import count
from pathlib import Path

lazy import trio

from journal.errors import JournalError
from journal.util.files import exists
from synod.local.cluster import LocalCluster
from synod.local.kinds import kind_of
from synod.local.plan import SCHEDULER
from synod.local.state import LocalClusterError, PoolAgentPlan, State
lazy from agent.docker.api import DockerAway, DockerError
lazy from agent.docker.stopping import remove_all
lazy from agent.host.trees import remove
lazy from cluster.access.admission import GRANTED, grant_key
lazy from cluster.containers.runtimes import PROCESS, REFUSES_IMAGES, RUNTIME, RUNTIMES
lazy from journal.client import connect
lazy from journal.rpc.client.identity import join
lazy from journal.security.tokens import parse_token
lazy from synod.admin.users import TABLE
lazy from synod.api.auth.policy.teams import Teams
lazy from synod.local.size import share

LOCAL_MACHINES_MAX = 8
"""Agents that `synod up` starts for all pools together."""
FIRST_NUMBER = 81
"""Of their agents: above those of ``--agents``, and below 100, so that each has a port for its metrics."""
JOIN_S = 10.0
USAGE = "usage: python -m synod.local.provider DIR describe|list|start|stop, with SYNOD_POOL set"


class LocalProvider(LocalCluster):
    """The four verbs. The caller makes starts and stops take turns, because agents' numbers are reused."""

    def describe(self, pool: str) -> str:
        state = self._file.read()
        if state.has_identities:
            self._allow_schedulers()
        cpu, memory = _size(state, pool)
        runtime, _socket = self._runtime()
        attributes = {RUNTIME: runtime.partition(",")[0]} | ({RUNTIMES: runtime} if "," in runtime else {})
        if runtime == PROCESS and not self.ignores_images:
            attributes[REFUSES_IMAGES] = ""
        left = LOCAL_MACHINES_MAX - sum(plan.pool != pool for plan in state.pool_agents)
        return json.dumps({"cpu": cpu, "memory": memory, "attributes": attributes, "machinesMax": left})

    def list_machines(self, pool: str) -> str:
        return "\n".join(f"{plan.cluster} {plan.machine}" for plan in self.pool_agents if plan.pool == pool)

    def start_machine(self, cluster: str, pool: str, machine: str, token: str) -> None:
        runtime, socket = self._runtime()
        with self._file.changing() as state:
            alive = self._alive(state)
            if not any(kind_of(name) == "node" for name in alive):  # this call outlived `synod down`
                raise LocalClusterError(f"the cluster in {self.folder} is down")
            plan = _plan_of(state, cluster, pool, machine)
            if plan is None:
                if len(state.pool_agents) >= LOCAL_MACHINES_MAX:
                    raise LocalClusterError(
                        f"`synod up` starts at most {LOCAL_MACHINES_MAX} agents for all pools together"
                    )
                taken = {each.agent for each in state.all_agents}
                number = next(each for each in count(FIRST_NUMBER) if each not in taken)
                plan = PoolAgentPlan(number, *_size(state, pool), cluster=cluster, pool=pool, machine=machine)
                plan.is_confined = cluster in state.team_clusters or self._has_team(cluster)
                if plan.is_confined:
                    state.team_clusters = sorted({*state.team_clusters, cluster})
                    self._file.write(state)  # also if it gets no machine now
                    runtime = confining_runtime(cluster, runtime, is_root=os.geteuid() == 0)
                plan.docker_socket, state.runtimes[plan.name] = socket, runtime
                if state.has_identities:
                    self._join(plan, token)
                state.pool_agents.append(plan)
            if plan.name not in alive and not plan.gone:
                self._spawn_agent(state, plan)

    def stop_machine(self, cluster: str, pool: str, machine: str) -> None:
        with self._file.changing() as state:
            plan = _plan_of(state, cluster, pool, machine)
            if plan is None:
                return
            plan.gone = True
        self.stop(only={plan.name})
        if plan.docker_socket and (instance := self.instance_of(plan.agent)):
            _remove_containers(Path(plan.docker_socket), instance)
        for folder in (self.agent_folder(plan.agent), self.identity(plan.name)):
            if exists(folder):
                remove(folder)
        with self._file.changing() as state:
            state.pool_agents.remove(plan)
            state.runtimes.pop(plan.name, None)
            state.http_ports.pop(plan.name, None)

    def _runtime(self) -> tuple[str, str]:
        return self.runtime_of(self.agents[0]) if self.agents else ("process", "")

    def _has_team(self, cluster: str) -> bool:
        """Say whether a cluster is named after a team, or after one of its Batch environments."""

        async def read_owner() -> str:
            teams = Teams()
            async with connect(self.endpoints, cluster=self.cluster_id, **self.terms) as journal:
                for name, user in (await TABLE.list(journal)).items():
                    teams.set_user(name, user.teams)
            return teams.cluster_owner(cluster)

        return bool(trio.run(read_owner))

    def _join(self, plan: PoolAgentPlan, token: str) -> None:

        # These take callers without a certificate on either transport.
        endpoints = self.direct_endpoints
        join(self.identity(plan.name), parse_token(token), endpoints, timeout_s=JOIN_S)

    def _allow_schedulers(self) -> None:
        """Grant them what an operator would. Not before there is a pool: most clusters never have one."""

        async def allow() -> None:
            async with connect(self.endpoints, cluster=self.cluster_id, **self.terms) as journal:
                for key in (grant_key(f"{SCHEDULER}{number}") for number in self.schedulers):
                    if await journal.get(key) is None:
                        await journal.put(key, GRANTED, label="let the scheduler admit machines")

        trio.run(allow)


def confining_runtime(cluster: str, runtime: str, *, is_root: bool) -> str:
    """Return the ``--runtime`` for a team's machine, given the others'. Raises ``LocalClusterError``."""
    if is_root:
        return runtime
    if "docker" not in runtime:
        raise LocalClusterError(
            f"cluster {cluster} is a team's, whose processes could read Synod's keys: run `synod up` with"
            " Docker, or as root"
        )
    return "docker"


def _remove_containers(socket: Path, instance: str) -> None:
    try:
        remove_all(socket, instance)
    except DockerAway:
        pass
    except DockerError as error:
        raise LocalClusterError(f"Docker did not remove the tasks' containers: {error}") from None


def _size(state: State, pool: str) -> tuple[int, int]:
    """A machine is like the other agents. One for FARGATE is as large as it can be: nobody chose its size."""
    if pool != "FARGATE":
        return state.agent_cpu, state.agent_memory

    return share(1)


def _plan_of(state: State, *names: str) -> PoolAgentPlan | None:
    return next((it for it in state.pool_agents if (it.cluster, it.pool, it.machine) == names), None)


def main(arguments: Sequence[str], variables: Mapping[str, str]) -> None:
    pool = variables.get("SYNOD_POOL", "")
    host = variables.get("SYNOD_CLUSTER_NAME", ""), pool, variables.get("SYNOD_MACHINE", "")
    match arguments:
        case [folder, "describe"] if pool:
            print(LocalProvider.load(folder).describe(pool))
        case [folder, "list"] if pool:
            print(LocalProvider.load(folder).list_machines(pool))
        case [folder, "start" | "stop" as verb] if all(host):
            provider = LocalProvider.load(folder)
            with (provider.folder / "provider.lock").open("w") as lock:
                fcntl.flock(lock, fcntl.LOCK_EX)
                if verb == "start":
                    provider.start_machine(*host, variables.get("SYNOD_JOIN_TOKEN", ""))
                else:
                    provider.stop_machine(*host)
        case _:
            sys.exit(USAGE)


if __name__ == "__main__":
    try:
        main(sys.argv[1:], os.environ)
    except (LocalClusterError, JournalError, OSError, ValueError) as error:
        sys.exit(str(error))
