"""Which records of the kernel's log name a container in which a process was killed."""

import pytest

from agent.host.oom_log import kills_in

ID = "5c" * 32
KILL = "oom-kill:constraint=CONSTRAINT_MEMCG,cpuset={0},oom_memcg=/s,task_memcg={1},task=dd"


@pytest.mark.parametrize(
    "group", [f"/synod/i/t/{ID}", f"/docker/{'a' * 64}/docker/{ID}", f"/synod.slice/docker-{ID}.scope"]
)
def test_the_last_kill_is_found_under_either_cgroup_driver(group):
    records = [f"6,{number},99,-;{KILL.format('/', group)}\n".encode() for number in (7, 12)]
    assert kills_in(records) == {ID: 12}


@pytest.mark.parametrize(
    "record",
    [
        f"14,7,99,-;{KILL.format('/', ID)}",  # written by a program
        f"6,7,99,-;{KILL.format(ID, '/system.slice/ssh.service')}",  # the container only asked for memory
        f"6,7,99,-;sh[5]: segfault in {KILL.format('/', ID)}",
        "",
    ],
)
def test_other_records_name_none(record):
    assert kills_in([record.encode()]) == {}
