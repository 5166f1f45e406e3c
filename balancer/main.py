"""Entry point of the balancer: ``run(options)``. Expected errors produce one log line and an exit code.

HAProxy goes on when it ends, whichever way; ``retire`` ends that.
"""

import fcntl
import os
import re
import socket
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import trio

from balancer.address import follow_address
from balancer.haproxy import Haproxy, HaproxyError, find_haproxy
from balancer.holds import releases
from balancer.loop import EXEMPT, Balancing
from balancer.meter import Meter
from balancer.metrics import metrics_of
from balancer.network import why_not_free
from balancer.serve import History
from cluster import keys
from cluster.feed import follow, share
from cluster.keys import NameInvalid
from cluster.measure.history import INTERVAL_S
from cluster.measure.recorder import Recorder
from cluster.measure.shapes import TRAFFIC
from journal.client import Journal
from journal.offers import Delete, Offer
from journal.program.exposure import named_peer_port
from journal.program.skeleton import ProgramOptions, Refused, open_program, run_with
from journal.security.access import Access
from journal.security.credentials import Tls
from journal.security.identity import Role
from journal.util.files import exists, write_synced
from journal.util.lazy import dataclass

NAME = "name"
"""In the folder: what the balancer is called in the journal."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BalancerOptions(ProgramOptions):
    """What a balancer is started with."""

    folder: Path
    bind: str = ""
    """The address at which listeners are served; empty: all of this machine."""
    usage_listen: str = ""
    """Where the history of requests is served, ``host:port``; empty: any port."""
    sample_every_s: int = INTERVAL_S

    def listeners(self) -> dict[str, str]:
        """Those of the process itself. HAProxy's are as public as their routes."""
        return ProgramOptions.listeners(self) | named_peer_port("--usage", self.usage_listen, self.endpoints)

    def state_file(self) -> Path:
        return self.folder / NAME

    def probe_access(self) -> Access | None:
        """Return the listener's access: plain HTTP is served beside HTTPS, for the probes."""
        access = self.access()
        return access._replace(tls=Tls.ALLOW) if access else None


def run(options: BalancerOptions) -> int:
    """Run a balancer until SIGTERM or SIGINT; return the exit code."""
    return run_with("balancer", options, _run, expected=(HaproxyError, NameInvalid, OSError))


def retire(folder: Path) -> str:
    """End the HAProxy of a folder in which no balancer runs; return the name that its holds are under."""
    if not exists(folder / NAME):
        raise Refused(f"{folder} is not a balancer's directory")
    with _locked(folder):
        Haproxy(folder).stop()
        return (folder / NAME).read_text()


async def release(journal: Journal, name: str) -> None:
    """Take a balancer that was retired out of the journal."""
    await journal.offer(Offer((Delete(keys.balancer_process(name)),), label=f"balancer {name} retires"))
    async with follow(journal) as feed:
        for offer in releases(feed.state, name):
            await journal.offer(offer)


@contextmanager
def _locked(folder: Path) -> Iterator[None]:
    with (folder / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Refused(f"a balancer is running in {folder}: stop it first") from None
        yield


def _name(folder: Path, journal: Journal) -> str:
    """Return the name of this folder's HAProxy: that of the balancer's identity, or one that is made once."""
    file, own = folder / NAME, journal.credentials
    known = file.read_text() if exists(file) else ""
    host = re.sub(r"[^A-Za-z0-9-]", "-", socket.gethostname())[:30]
    name = known or f"{host}-{uuid.uuid4().hex[:8]}"
    if own is not None and own.identity.role is Role.BALANCER:
        name = own.identity.name
    if keys.check_name(name, "balancer") != known:
        write_synced(file, name.encode())
    return name


async def _run(options: BalancerOptions) -> None:
    find_haproxy()
    folder = options.folder.resolve()
    folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    bind = options.bind or ("::" if socket.has_dualstack_ipv6() else "0.0.0.0")
    if why := why_not_free(bind, 0):
        raise Refused(f"--bind {bind}: {why}")
    with _locked(folder):
        if not exists(folder / NAME):
            (folder / EXEMPT).touch()
        async with open_program("balancer", options) as program:
            watched, log = program.watched, program.log
            watched.reasons = [lambda: "the cluster's state is being read"]
            async with program.connect() as journal:
                name = _name(folder, journal)
                log.info("balancer.started", name=name, pid=os.getpid(), folder=str(folder))
                async with share(journal) as feed, trio.open_nursery() as nursery:
                    meter = Meter(Haproxy(folder), folder, name, lambda: feed.state, options.sample_every_s)
                    recorder = Recorder(TRAFFIC, folder, watched.clock.now, log, options.sample_every_s)
                    history = History(meter, recorder, program.access, log)
                    nursery.start_soon(history.keep, journal)
                    balancing = Balancing(
                        journal,
                        feed,
                        folder,
                        name=name,
                        bind=bind,
                        log=log,
                        meter=meter,
                    )
                    where = options.usage_listen, options.endpoints
                    await nursery.start(follow_address, *where, history.serve, balancing.set_addresses, log)
                    watched.replica = lambda: feed.revision
                    watched.reasons = [balancing.not_ready]
                    watched.health = balancing.health
                    watched.metrics.append(partial(metrics_of, balancing))
                    await balancing.run(watched.rounds_of("targets"))
