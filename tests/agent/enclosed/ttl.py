"""A task is told from a balancer by its control group, even if both have one user."""

import socket
import sys
import uuid
from contextlib import ExitStack

from agent.decide.nat import NAT_TTL_MAX, Untranslated
from agent.net.network import CGROUPS, TaskNetwork, clear
from journal.program.logs import get_logger
from tests.agent.enclosed.conftest import DEADLINE_S, run

IP_RECVTTL = 12


def ttl_at(address, group=None):
    """Return the TTL of a packet from a process in a control group."""
    with socket.socket(type=socket.SOCK_DGRAM) as receiver:
        receiver.setsockopt(socket.IPPROTO_IP, IP_RECVTTL, 1)
        receiver.settimeout(DEADLINE_S)
        receiver.bind((address, 0))
        enter = f"echo 0 > {group}/cgroup.procs" if group else ":"
        run("bash", "-ec", f"{enter}; echo > /dev/udp/{address}/{receiver.getsockname()[1]}")
        [(_, _, ttl)] = receiver.recvmsg(1, socket.CMSG_SPACE(4))[1]
    return int.from_bytes(ttl, sys.byteorder)


async def test_a_task_with_the_balancers_user_does_not_pass_for_it(tmp_path, monkeypatch):
    run("mount", "-t", "tmpfs", "none", str(CGROUPS))  # version 2 cannot be mounted on itself
    run("mount", "-t", "cgroup2", "none", str(CGROUPS))
    tasks = CGROUPS / f"synod-test-{uuid.uuid4().hex}"
    monkeypatch.setattr("agent.net.network.SLICE", tasks.name)
    network = TaskNetwork.open(tmp_path, "i", "10.88.1.0/24", frozenset, get_logger())
    await network.keep_sources(Untranslated(balancer_uids=frozenset({0})))
    for _ in ("created", "created again"):
        with ExitStack() as stack:
            for group in (tasks, tasks / "container"):
                group.mkdir()
                stack.callback(group.rmdir)
            await network.repair()
            assert ttl_at(network.gateway, group) == NAT_TTL_MAX < ttl_at(network.gateway)
            assert ttl_at("127.0.0.1", group) > NAT_TTL_MAX
    clear("i")
