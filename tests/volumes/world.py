"""A cluster of real processes, and the ways in which the tests of volumes use it."""

import json
import os
import socket
import stat
import struct
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from synod.local import LocalCluster
from synod.local.api import wait_api
from synod.local.state import free_ports
from tests.support.aws import client
from tests.support.paced import until
from tests.synod.cli.conftest import Done, Synod


@contextmanager
def local_cluster(
    folder: Path,
    engines: Sequence[Path | None],
    tls: str,
    *scheduler_args: str,
    agent_args: Sequence[str] = (),
) -> Iterator[LocalCluster]:
    """Run one node, a scheduler, the API, and an agent for each engine's socket (None: for processes)."""
    cluster = LocalCluster.create(
        folder,
        nodes=1,
        schedulers=1,
        api_port=free_ports(1)[0],
        tls=tls,
        agent_args=("--pull", "prefer-cached", *agent_args),
        scheduler_args=("--healthy-after", "0", *scheduler_args),
    )
    try:
        cluster.start()
        cluster.wait_ready(120)
        for number, engine in enumerate(engines, 1):
            cluster.start_agent(number, docker_socket=str(engine) if engine else None)
        cluster.start_schedulers()
        cluster.start_api()
        cluster.wait_agents(120)
        wait_api(cluster, 120)
        yield cluster
    finally:
        cluster.stop()


@dataclass
class Site:
    cluster: LocalCluster
    synod: Synod

    def __post_init__(self) -> None:
        self.ecs = client(self.cluster)
        self.instances = [str(self.cluster.instance_of(agent)) for agent in self.cluster.agents]

    def must(self, *arguments: str, stdin: str = "") -> Done:
        done = self.synod(*arguments, stdin=stdin)
        assert done.code == 0, done
        return done

    def apply(self, *documents: Any) -> Done:
        return self.must("apply", "-", stdin=json.dumps(documents if len(documents) > 1 else documents[0]))

    def volumes(self, *options: str) -> dict[str, Any]:
        return {row["name"]: row for row in self.must("volume", "list", "--json", *options).json["volumes"]}

    def until_state(self, name: str, state: str) -> dict[str, Any]:
        until(lambda: self.volumes().get(name, {}).get("state") == state)
        return dict(self.volumes()[name])

    def service(self, name: str) -> dict[str, Any]:
        return dict(self.ecs.describe_services(services=[name])["services"][0])

    def until_event(self, service: str, words: str) -> None:
        until(lambda: any(words in event["message"] for event in self.service(service)["events"]))

    def until_steady(self, name: str) -> None:
        def is_steady() -> bool:
            first, *others = self.service(name)["deployments"]
            return not others and first["rolloutState"] == "COMPLETED" and first["runningCount"] > 0

        until(is_steady)

    def stop_service(self, name: str) -> None:
        self.ecs.delete_service(service=name, force=True)
        until(lambda: self.service(name)["status"] == "INACTIVE")


def fill(directory: Path) -> None:
    """Put into a directory whatever a copy could get wrong."""
    deep = directory / "private" / ("long" * 40)
    deep.mkdir(parents=True)
    (deep / os.fsdecode(b"caf\xe9 \xc3\xa9\n")).write_bytes(os.urandom(700_000))
    (directory / "tool").write_text("#!/bin/sh\n")
    (directory / "empty").touch()
    os.link(directory / "tool", directory / "private" / "same")
    (directory / "outside").symlink_to("/etc/passwd")
    (directory / "dangling").symlink_to("../nowhere")
    os.mkfifo(directory / "pipe")
    for number, path in enumerate(
        [directory, directory / "private", directory / "tool", directory / "outside"]
    ):
        os.chown(path, 999 + number, 70 + number, follow_symlinks=False)
    (directory / "tool").chmod(0o4751)
    (directory / "private").chmod(0o2700)
    directory.chmod(0o750)
    os.utime(directory / "tool", ns=(0, 10**18 + 750_000_001))
    add_attributes(directory)
    handle = os.open(directory, os.O_RDONLY)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(f"/proc/self/fd/{handle}/socket")
    os.close(handle)


def acl(*entries: tuple[int, int, int]) -> bytes:
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)


ACL = acl((1, 6, -1), (2, 6, 1234), (4, 0, -1), (16, 6, -1), (32, 0, -1))
"""The owner and the user 1234 may read and write; the owning group may do nothing."""
CAPABILITY = struct.pack("<5I", 0x02000001, 1 << 10, 0, 0, 0)


def add_attributes(directory: Path) -> None:
    os.setxattr(directory / "empty", "system.posix_acl_access", ACL)
    os.setxattr(directory / "empty", "user.a=b%3D", bytes(range(256)))
    os.setxattr(directory / "private", "user.empty", b"")
    os.setxattr(directory / "tool", "security.capability", CAPABILITY)
    os.setxattr(directory, "user.top", b"\n\0")
    for path in (directory, directory / "private"):  # the files in them have not inherited it
        os.setxattr(path, "system.posix_acl_default", ACL)


def content(directory: Path, *, attributes: bool = True) -> dict[str, Any]:
    """Return all that ``fill`` made but the socket, and not ``rows``, which tasks write to."""
    found = {}
    for path in [directory, *directory.rglob("*")]:
        about = path.lstat()
        if path.name != "rows" and not stat.S_ISSOCK(about.st_mode):
            is_file = stat.S_ISREG(about.st_mode)
            data = (path.read_bytes(), about.st_nlink, int(about.st_mtime)) if is_file else None
            names = os.listxattr(path, follow_symlinks=False)
            target = path.readlink() if path.is_symlink() else None
            found[str(path.relative_to(directory))] = (
                about.st_mode,
                about.st_uid,
                about.st_gid,
                data,
                target,
                {name: os.getxattr(path, name, follow_symlinks=False) for name in names}
                if attributes
                else None,
            )
    return found


def rows(directory: Path) -> list[str]:
    file = directory / "rows"
    return file.read_text().split() if file.exists() else []
