"""Applies a container's control groups, limits, user, network, mounts and variables to a process."""

import errno
import json
import os
import resource
import signal
import warnings  # noqa: F401  # os.execvpe imports it, when the task's user may be unable to read it
from typing import Any, NoReturn
lazy from collections.abc import Iterable, Iterator, Mapping

from agent.supervision.state import call_libc, is_alive, read_bytes, read_json, write_all

CLONE_NEWNS, CLONE_NEWNET = 0x20000, 0x40000000
MS_RDONLY, MS_REMOUNT, MS_BIND, MS_REC, MS_SLAVE = 1, 32, 4096, 16384, 1 << 19
PR_SET_NO_NEW_PRIVS = 38
PR_CAPBSET_DROP, CAP_NET_ADMIN, CAP_NET_RAW = 24, 12, 13
MFD_CLOEXEC = 1
GIVEN = "SYNOD_GIVEN_"
"""Before the names of secrets, in the environment of a supervisor of release 0.2.0."""
MOUNT_FLAGS = {"nosuid": 2, "nodev": 4, "noexec": 8, "noatime": 1024, "nodiratime": 2048, "relatime": 1 << 21}
CHILD_SIGNALS = (
    signal.SIGPIPE,  # Python ignores it and SIGXFSZ, and what is ignored stays so in a program
    signal.SIGXFSZ,
    signal.SIGTERM,
    signal.SIGUSR1,
    signal.SIGCHLD,
    signal.SIGINT,
    signal.SIGHUP,
)


def enter(spec: dict[str, Any]) -> None:
    """Become like the container's process: its groups, limits, working folder, user. Raises ``Refused``."""
    what = "control group"
    try:
        if spec.get("readOnly") or spec.get("files"):
            what = "read-only volumes"
            protect(spec.get("readOnly", ()), spec.get("files", {}))
            what = "control group"
        for procs in spec.get("cgroups", ()):
            with open(procs, "w", encoding="ascii") as file:
                file.write("0")
        what = "oom_score_adj"
        raise_oom_score("self", spec)
        for number, soft, hard in spec.get("limits", ()):
            what = f"ulimit {number} {soft}:{hard}"
            resource.setrlimit(number, (soft, hard))
        if spec.get("noNewPrivileges"):
            what = "no_new_privs"
            forbid_new_privileges()
        if spec.get("hasGroups"):  # one changes the rules, the other sends past them
            what = "capabilities"
            _prctl(PR_CAPBSET_DROP, CAP_NET_ADMIN)
            _prctl(PR_CAPBSET_DROP, CAP_NET_RAW)
        if spec.get("isOwnCwd"):  # its user may not be allowed through the directories above it
            what = f"working directory {spec['cwd']}"
            os.chdir(spec["cwd"])
        what = f"user {spec.get('user')}"
        if spec.get("user"):
            uid, gid, groups = spec["user"]
            os.setgroups(groups)
            os.setgid(gid)
            os.setuid(uid)
        if not spec.get("isOwnCwd"):
            what = f"working directory {spec['cwd']}"
            os.chdir(spec["cwd"])
    except (OSError, ValueError) as error:
        why = os.strerror(error.errno or 0) if isinstance(error, OSError) else str(error)
        raise Refused(f"{what}: {why}", 126) from None


def raise_oom_score(pid: int | str, spec: dict[str, Any], least: int = 0) -> None:
    """Give a process its container's score. It must not inherit the protection of Synod's programs."""
    path, wanted = f"/proc/{pid}/oom_score_adj", max(spec.get("oomScoreAdj", 0), least, 0)
    if int(read_bytes(path)) < wanted:
        with open(path, "w", encoding="ascii") as file:
            file.write(str(wanted))


def forbid_new_privileges() -> None:
    """Make setuid programs and file capabilities powerless, for this process and all that it starts."""
    _prctl(PR_SET_NO_NEW_PRIVS, 1)


def _prctl(option: int, value: int) -> None:
    call_libc("prctl", option, value, 0, 0, 0)


def join_network(namespace: int) -> None:
    """Move this process into a network namespace, an open file."""
    call_libc("setns", namespace, CLONE_NEWNET)


def network_of(folder: str) -> int | None:
    """Return the network of the container of a folder, an open file; None if nothing of it lives."""
    supervisor = read_json(f"{folder}/supervisor.json")
    if (held := _held(supervisor, "network")) is not None:
        if not os.path.exists(f"{folder}/exit.json"):  # after that, another namespace may have its numbers
            return held
        os.close(held)
    for known in (supervisor, read_json(f"{folder}/process.json")):
        if (namespace := _open_of(known, "ns/net")) is not None:
            return namespace
    return None


def variables_of(folder: str) -> dict[str, str]:
    """Return the variables of the container of a folder that are in no file on disk."""
    supervisor = read_json(f"{folder}/supervisor.json") or {}
    if "shared" not in supervisor:  # Data of 0.2.0: they are in the environment of its supervisor
        return dict(given_variables(_environment(supervisor).items()))
    if (held := _held(supervisor, "variables")) is not None:
        try:
            return read_variables(held)
        finally:
            os.close(held)
    names = supervisor.get("variableNames", ())  # the supervisor that had them was killed
    own = _environment(read_json(f"{folder}/process.json")) if names else {}
    return {name: own[name] for name in names if name in own}


def hold_variables(variables: Mapping[str, str]) -> int:
    """Return an open file that has these variables, and is in memory only."""
    file = call_libc("memfd_create", b"variables", MFD_CLOEXEC)
    try:
        write_all(file, json.dumps(variables).encode())
    except OSError:
        os.close(file)
        raise
    return file


def read_variables(file: int) -> dict[str, str]:
    return dict(json.loads(os.pread(file, os.fstat(file).st_size, 0)))


def _held(supervisor: dict[str, Any] | None, what: str) -> int | None:
    """Open a file that a shared supervisor holds for one container."""
    if supervisor is None or what not in supervisor:
        return None
    number, device, inode = supervisor[what]
    path = f"/proc/{supervisor['shared']['pid']}/fd/{number}"
    try:
        handle = os.open(path, os.O_PATH)  # by now the number may be another container's pipe
    except OSError:
        return None
    try:
        facts = os.fstat(handle)
        is_same = (facts.st_dev, facts.st_ino) == (device, inode) and is_alive(supervisor["shared"])
        return os.open(f"/proc/self/fd/{handle}", os.O_RDONLY) if is_same else None
    finally:
        os.close(handle)


def _open_of(process: dict[str, Any] | None, name: str) -> int | None:
    """Open a file in ``/proc`` of the process that was written down."""
    if not process:
        return None
    try:
        file = os.open(f"/proc/{process['pid']}/{name}", os.O_RDONLY)
    except OSError:
        return None
    if is_alive(process):
        return file
    os.close(file)
    return None


def _environment(process: dict[str, Any] | None) -> dict[str, str]:
    if (opened := _open_of(process, "environ")) is None:
        return {}
    with open(opened, "rb") as file:
        return dict(each.partition("=")[::2] for each in os.fsdecode(file.read()).split("\0"))


def given_variables(variables: Iterable[tuple[str, str]]) -> Iterator[tuple[str, str]]:
    return ((name[len(GIVEN) :], value) for name, value in variables if name.startswith(GIVEN))


def mount_table() -> list[tuple[str, list[str]]]:
    """Return (mount point, options) of each mount that this process sees."""
    with open("/proc/self/mountinfo", "rb") as file:
        rows = [line.split(b" ") for line in file]
    return [
        (os.fsdecode(row[4].decode("unicode_escape").encode("latin-1")), row[5].decode().split(","))
        for row in rows
    ]


def protect(folders: list[str], files: dict[str, str]) -> None:
    """Make folders read-only for this process and its children alone, in a mount namespace of its own, and
    have ``files`` there, by their paths, in place of the machine's."""

    def mount(source: str | None, target: str, flags: int) -> None:
        names = [name if name is None else os.fsencode(name) for name in (source, target)]
        call_libc("mount", *names, None, flags, None)

    call_libc("unshare", CLONE_NEWNS)
    mount(None, "/", MS_REC | MS_SLAVE)  # what the machine mounts later is seen here, and not the reverse
    mount_files(files)
    for folder in map(os.path.realpath, folders):
        mount(folder, folder, MS_BIND | MS_REC)
        for where, options in mount_table():  # a remount is of one mount, not of those below it
            if where == folder or where.startswith(folder.rstrip("/") + "/"):
                kept = sum(MOUNT_FLAGS.get(option, 0) for option in options)
                mount(None, where, MS_BIND | MS_REMOUNT | MS_RDONLY | kept)


def mount_files(files: Mapping[str, str]) -> None:
    """Have files in place of the machine's, by their paths; of those that it still has.

    A symbolic link is covered itself: what it leads to may come later, or be replaced.
    """
    for path, own in files.items():
        try:
            target = os.open(path, os.O_PATH | os.O_NOFOLLOW)
        except FileNotFoundError:
            continue
        try:
            call_libc("mount", os.fsencode(own), b"/proc/self/fd/%d" % target, None, MS_BIND, None)
        finally:
            os.close(target)


def execute(argv: list[str], env: dict[str, str]) -> NoReturn:
    """Execute a command in place of this process. Raises ``Refused``."""
    for number in CHILD_SIGNALS:
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execvpe(argv[0], argv, env)
    except OSError as error:
        # A directory of the PATH that may not be searched gives EACCES, whatever it holds.
        paths = (f"{directory or '.'}/{argv[0]}" for directory in os.get_exec_path(env))
        is_absent = "/" not in argv[0] and not any(os.access(path, os.F_OK) for path in paths)
        if error.errno == errno.ENOENT or (error.errno == errno.EACCES and is_absent):
            raise Refused(f"command not found: {argv[0]}", 127) from None
        raise Refused(f"{argv[0]}: {os.strerror(error.errno or 0)}", 126) from None


class Refused(Exception):
    """The container's process could not become what it should: why, and a shell's exit code for it."""

    def __init__(self, why: str, code: int) -> None:
        super().__init__(why)
        self.code = code
