"""How large a machine is found to be, on files as kernels write them."""

import pytest

from agent.host.size import Size, measure, size_of

MEMINFO = "MemTotal:       16384000 kB\nMemFree:         1000000 kB\n"
NO_LIMIT = "9223372036854771712\n"

ONE = """\
24 1 0:22 / / rw - ext4 /dev/vda rw
33 32 0:30 {root} /sys/fs/cgroup/cpu,cpuacct rw,relatime - cgroup cgroup rw,cpu,cpuacct
36 32 0:33 {root} /sys/fs/cgroup/memory rw,relatime - cgroup cgroup rw,memory
41 32 0:38 / /sys/fs/cgroup/systemd rw,relatime - cgroup cgroup rw,xattr,name=systemd
"""
TWO = "29 23 0:26 / /sys/fs/cgroup rw,nosuid - cgroup2 cgroup2 rw,nsdelegate\n"
CPU, MEMORY = "/sys/fs/cgroup/cpu,cpuacct", "/sys/fs/cgroup/memory"


def found(cores: int, files: dict[str, str], *, own_group: bool = False) -> Size:
    files = {"/proc/meminfo": MEMINFO, **files}
    return size_of(cores, lambda path: files.get(path, ""), own_group=own_group)


def test_without_control_groups_it_is_all_there_is() -> None:
    assert found(8, {}) == Size(8192, 16000)
    assert size_of(2, lambda _path: "", own_group=True) == Size(2048, 8192)


@pytest.mark.parametrize("root", ["/", "/docker/4f2a"], ids=["namespace", "host's names"])
def test_a_container_under_version_1(root: str) -> None:
    files = {
        "/proc/self/mountinfo": ONE.format(root=root),
        "/proc/self/cgroup": f"5:memory:{root}\n3:cpuacct,cpu:{root}\n1:name=systemd:/\n",
        f"{CPU}/cpu.cfs_quota_us": "150000\n",
        f"{CPU}/cpu.cfs_period_us": "100000\n",
        f"{MEMORY}/memory.limit_in_bytes": f"{2 << 30}\n",
    }
    for own_group in (False, True):
        assert found(8, files, own_group=own_group) == Size(1536, 2048)
    files |= {f"{CPU}/cpu.cfs_quota_us": "-1\n", f"{MEMORY}/memory.limit_in_bytes": NO_LIMIT}
    assert found(8, files, own_group=True) == Size(8192, 16000)


def test_a_container_under_version_2() -> None:
    files = {
        "/proc/self/mountinfo": TWO,
        "/proc/self/cgroup": "0::/\n",
        "/sys/fs/cgroup/cpu.max": "50000 100000\n",
        "/sys/fs/cgroup/memory.max": f"{512 << 20}\n",
    }
    assert found(4, files) == Size(512, 512)
    files |= {"/sys/fs/cgroup/cpu.max": "max 100000\n", "/sys/fs/cgroup/memory.max": "max\n"}
    assert found(4, files) == Size(4096, 16000)


def test_the_agents_own_limits_count_where_its_tasks_are_in_its_group() -> None:
    unit = "/sys/fs/cgroup/system.slice/synod-agent.service"
    files = {
        "/proc/self/mountinfo": TWO,
        "/proc/self/cgroup": "0::/system.slice/synod-agent.service\n",
        "/sys/fs/cgroup/system.slice/cpu.max": "300000 100000\n",
        f"{unit}/cpu.max": "max 100000\n",
        f"{unit}/memory.max": f"{1 << 30}\n",
    }
    assert found(4, files, own_group=True) == Size(3072, 1024)
    assert found(4, files, own_group=False) == Size(4096, 16000), "tasks have groups of their own, elsewhere"


def test_this_machine_has_a_size() -> None:
    size = measure(own_group=True)
    assert size.cpu >= 1 and size.memory > 100
