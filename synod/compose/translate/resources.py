"""Translates a service's resource limits and reservations: CPU, memory, processes, devices. PURE."""

from synod.compose.translate.draft import Draft
from synod.compose.translate.section import Section
from synod.files.shape import said

MEMORY_MIB = 256
"""Reserved for a container that says nothing of its memory: placement needs a number."""
MEMORY_MIB_MIN = 6
SWAP_MIB_UNLIMITED = 1 << 24
"""``maxSwap`` has no word for it: 16 TiB."""
CPU_UNITS_A_CORE = 1024
CPU_PERIOD_US_DEFAULT = 100_000
_PERMISSIONS = {"r": "read", "w": "write", "m": "mknod"}


def describe(draft: Draft) -> None:
    resources = draft.deploy.part("resources")
    limits, reserved = resources.part("limits"), resources.part("reservations")
    _cpu(draft, limits, reserved)
    _memory(draft, limits, reserved)
    _processes(draft, limits)
    _devices(draft)
    _gpus(draft, reserved)


def _cpu(draft: Draft, limits: Section, reserved: Section) -> None:
    given = draft.given
    period_us = given.integer("cpu_period") or CPU_PERIOD_US_DEFAULT
    draft.set_option(given, "cpu_quota", cpu_limit=max(given.integer("cpu_quota", -1) or 0, 0) / period_us)
    draft.set_option(given, "cpus", cpu_limit=given.cores("cpus"))
    draft.set_option(limits, "cpus", cpu_limit=limits.cores("cpus"))
    draft.set_option(given, "cpuset", cpuset=given.text("cpuset"))
    draft.set(cpu=round(reserved.cores("cpus") * CPU_UNITS_A_CORE))


def _memory(draft: Draft, limits: Section, reserved: Section) -> None:
    given = draft.given
    older_limit, older_least = given.mib("mem_limit"), given.mib("mem_reservation")
    limit, least = limits.mib("memory") or older_limit, reserved.mib("memory") or older_least
    if 0 < limit < MEMORY_MIB_MIN and not draft.is_process:
        where, key = (limits, "memory") if limits.mib("memory") else (given, "mem_limit")
        raise where.refuse(key, f"Docker needs at least {MEMORY_MIB_MIN}M; a number without a unit is bytes")
    draft.set(memory=limit, memoryReservation=least or (0 if limit else MEMORY_MIB))
    draft.set_linux(sharedMemorySize=given.mib("shm_size") or None)
    draft.set_option(given, "oom_score_adj", oom_score_adj=given.integer("oom_score_adj", -1000))
    swappiness = given.integer("mem_swappiness")
    if given.text("memswap_limit") == "-1":
        if limit:  # else nothing limits its swap
            draft.set_linux(maxSwap=SWAP_MIB_UNLIMITED, swappiness=swappiness)
            return
    elif total := given.mib("memswap_limit"):
        if not 0 < limit <= total:
            raise given.refuse("memswap_limit", "it needs a memory limit that is no larger")
        draft.set_linux(maxSwap=total - limit, swappiness=swappiness)
        return
    if swappiness is not None:
        given.note(
            "mem_swappiness",
            "ignored without a memory limit and memswap_limit: the machine's setting applies",
        )


def _processes(draft: Draft, limits: Section) -> None:
    given = draft.given
    draft.set_option(given, "pids_limit", pids_limit=given.integer("pids_limit", -1))
    draft.set_option(limits, "pids", pids_limit=limits.integer("pids", -1))
    ulimits = given.named("ulimits", lambda it: it if isinstance(it, dict) else {"soft": it, "hard": it})
    draft.set(
        ulimits=[
            {"name": name, "softLimit": it.integer("soft", -1) or 0, "hardLimit": it.integer("hard", -1) or 0}
            for name, it in sorted(ulimits.items())
        ]
    )


def _devices(draft: Draft) -> None:
    given, devices = draft.given, []
    for each in given.parts("devices"):
        source, how = each.text("source"), each.text("permissions") or "rwm"
        if not source.startswith("/"):
            raise each.refuse("", f"{said(source)} is not a path; for GPUs, use gpus")
        if not set(how) <= set(_PERMISSIONS):
            raise each.refuse("permissions", f"expected some of the letters rwm, got {said(how)}")
        permissions = [name for letter, name in _PERMISSIONS.items() if letter in how]
        target = each.text("target") or source
        devices.append({"hostPath": source, "containerPath": target, "permissions": permissions})
    draft.set_linux(devices=devices)
    draft.set_option(given, "device_cgroup_rules", device_cgroup_rules=(*given.texts("device_cgroup_rules"),))


def _gpus(draft: Draft, reserved: Section) -> None:
    devices = reserved.parts("devices")
    for each in devices:
        if "gpu" not in each.texts("capabilities") and each.text("driver") != "nvidia":
            raise each.refuse("capabilities", "only GPUs can be reserved")
    counts = [_gpu_count(each) for each in (*devices, *draft.given.parts("gpus"))]
    if any(counts):
        draft.set(
            resourceRequirements=[{"type": "GPU", "value": "ALL" if -1 in counts else str(sum(counts))}]
        )


def _gpu_count(given: Section) -> int:
    """Return how many GPUs are asked for; -1: all."""
    given.choice("driver", ("nvidia",))
    if set(given.texts("capabilities")) - {"gpu", "compute", "utility"}:
        raise given.refuse(
            "capabilities", "expected gpu; list others in the variable NVIDIA_DRIVER_CAPABILITIES"
        )
    count = None if given.text("count") == "all" else given.integer("count", -1)
    if ids := given.texts("device_ids"):
        raise given.refuse("device_ids", f"not supported: the agent picks free GPUs; use `count: {len(ids)}`")
    return -1 if count is None else count
