"""Configures WireGuard on this machine, as computed by ``agent.decide.tunnel``. Everything here blocks.

The device is the kernel's, or else that of a ``wireguard-go`` process, which outlives the agent and exits
when its device is deleted. The private key is in the agent's directory and in the device, and nowhere else.
"""

import json
import shutil
from contextlib import suppress
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import Any

from agent.decide.network import PROTOCOL, name_of, tunnel_of
from agent.decide.paths import Counters, is_key
from agent.decide.tunnel import (
    ANYWHERE,
    MAIN,
    Device,
    Route,
    Setup,
    configuring,
    rerouting,
    route_metric,
    table_of,
)
from agent.net.network import run
from journal.util.files import exists, write_atomically

KEY = "wireguard.key"
"""In the agent's directory."""
USERSPACE = "wireguard-go"
SETTINGS = Path("/proc/sys/net/ipv4/conf")
LOOSE = "2"


def why_unavailable() -> str:
    """Return why this machine cannot have a tunnel, and the cure; "" if it can."""
    if not _path_of("wg"):
        return "`wg` is missing: install wireguard-tools"
    if not _path_of(USERSPACE):
        try:
            run("unshare", "--net", "--", "ip", "link", "add", "name", "probe", "type", "wireguard")
        except OSError:
            return f"the kernel has no WireGuard: install {USERSPACE}"
    return ""


def _path_of(program: str) -> str:
    return shutil.which(program) or shutil.which(program, path="/usr/sbin:/sbin") or ""


def public_key(folder: Path) -> str:
    """Return the public key of an agent. A missing or damaged key is replaced. Raises ``OSError``."""
    private = ""
    with suppress(FileNotFoundError):
        private = (folder / KEY).read_text("ascii", "replace").strip()
    if not is_key(private):
        private = run("wg", "genkey")
        write_atomically(folder / KEY, private.encode(), 0o600)
    return run("wg", "pubkey", given=private).strip()


def look(name: str) -> Setup:
    """Return what there is of the tunnel of the agent with this name. Raises ``OSError``."""
    metrics = {route_metric(name, is_backstop=each): each for each in (False, True)}
    setup = Setup(
        routes=frozenset(
            Route(
                route.get("table", MAIN),
                IPv4Network(route["dst"]),
                metrics[route["metric"]],
                IPv4Address(route["gateway"]) if "gateway" in route else None,
            )
            for route in _ip("route", "show", "table", "all", "proto", str(PROTOCOL))
            if route.get("metric") in metrics
        ),
        sources=frozenset(
            IPv4Network((rule["src"], rule["srclen"])) if "srclen" in rule else ANYWHERE
            for rule in _ip("rule", "show")
            if rule.get("table") == table_of(name)
        ),
    )
    link = tunnel_of(name)
    if not exists(SETTINGS / link):
        return setup
    [facts] = json.loads(run("ip", "-j", "addr", "show", "dev", link))
    addresses = frozenset(each["local"] for each in facts["addr_info"] if each["family"] == "inet")
    device = Device(facts["mtu"], "UP" in facts["flags"], addresses)
    if not _path_of("wg"):
        return replace(setup, device=device)
    (_private, key, port, _mark), *peers = (
        row.split("\t") for row in run("wg", "show", link, "dump").splitlines()
    )
    return replace(
        setup,
        device=device._replace(public_key=key, port=int(port)),
        peers={row[0]: frozenset(row[3].split(",")) for row in peers},
        counters={row[0]: Counters(int(row[4]), int(row[5])) for row in peers},
    )


def apply(name: str, folder: Path, setup: Setup, present: Setup) -> None:
    """Make the tunnel as it should be. Raises ``OSError``, after the routes are done as far as possible."""
    link = tunnel_of(name)
    try:
        if setup.device is not None:
            if present.device is None:
                _create(link)
            # Other machines' addresses arrive on it, though their route is the link's.
            (SETTINGS / link / "rp_filter").write_text(LOOSE)
            for command in configuring(name, setup, present):
                run(*command, given=(folder / KEY).read_text() if "private-key" in command else "")
    except OSError:
        backstops = frozenset(route for route in setup.routes if route.is_backstop or route in present.routes)
        _reroute(name, replace(setup, routes=backstops), present)
        raise
    _reroute(name, setup, present)
    if setup.device is None and present.device is not None:
        run("ip", "link", "del", link)


def _reroute(name: str, setup: Setup, present: Setup) -> None:
    if lines := list(rerouting(name, setup, present)):
        run("ip", "-4", "-force", "-batch", "-", given="\n".join(lines) + "\n")


def _create(link: str) -> None:
    try:
        run("ip", "link", "add", "name", link, "type", "wireguard")
    except OSError:
        if not _path_of(USERSPACE):
            raise
        # It forks when its device is there. In the agent's session it would get the terminal's Ctrl-C.
        run("setsid", "--wait", "env", "-i", "--chdir=/", _path_of(USERSPACE), link)


def remove(instance: str, folder: Path) -> None:
    """Delete an agent's key, and its device with process, routes and rule. Raises ``OSError``."""
    (folder / KEY).unlink(missing_ok=True)
    name = name_of(instance)
    run("ip", "link", "del", tunnel_of(name))  # first: a process that hangs cannot be asked
    _reroute(name, Setup(), look(name))


def _ip(*words: str) -> list[dict[str, Any]]:
    return [each for each in json.loads(run("ip", "-4", "-j", *words) or "[]") if each]
