"""Credentials of registries, as ``docker login`` and credential helpers have them.

``config.json`` is read for each pull: who logs in anew need not restart the agent, and a token of ECR's
lasts for 12 hours. ``DOCKER_CONFIG`` names its folder, by default ``~/.docker``.
"""

import base64
import binascii
import json
import os
import re
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import trio
from structlog.typing import FilteringBoundLogger

from agent.docker.spec import DOCKER_HUB
from journal.util.text import decode_text

HELPER_S_MAX = 30.0
"""How long a credential helper may take: some ask a service far away."""
TOKEN_USER = "<token>"
"""The name that a helper gives where the secret is an identity token."""
NOT_FOUND = "credentials not found"
_HELPER = re.compile(r"[A-Za-z0-9._-]+")
_HUB = ("docker.io", "index.docker.io", "registry-1.docker.io")

Auth = dict[str, str]
"""What the engine wants to know: username and password, or identitytoken; and serveraddress."""


class Credentials:
    """The credentials of this machine's user."""

    def __init__(self, log: FilteringBoundLogger, path: Path | None = None) -> None:
        self._log = log
        self._path = path

    async def find(self, registry: str) -> Auth | None:
        """Return the credentials of a registry; None where there are none, so that it is asked without."""
        config = read_config(self._path)
        helper = helper_of(config, registry)
        if helper:
            told = await self._ask(helper, registry)
            if told is not None:
                return told
        return credentials_of(config).get(registry_of(registry))

    async def _ask(self, helper: str, registry: str) -> Auth | None:
        """Ask a credential helper, a program ``docker-credential-<name>``."""
        try:
            with trio.fail_after(HELPER_S_MAX):
                done = await trio.run_process(
                    [f"docker-credential-{helper}", "get"],
                    stdin=registry.encode(),
                    capture_stdout=True,
                    stderr=subprocess.DEVNULL,
                    check=False,
                )
            if done.returncode != 0:
                # A helper says on its standard output what is wrong; a secret is there only if nothing is.
                why = done.stdout.decode("utf-8", "replace").strip()[:200] or f"exit code {done.returncode}"
                if NOT_FOUND not in why:
                    self._log.warning("credentials.refused", helper=helper, registry=registry, reason=why)
                return None
            told = json.loads(done.stdout)
            user, secret = str(told["Username"]), str(told["Secret"])
        except trio.TooSlowError:
            why = f"no response within {HELPER_S_MAX:.0f} s"
        except OSError as error:
            why = str(error.strerror)
        except ValueError, KeyError, TypeError:
            why = "its response is invalid"
        else:
            if user == TOKEN_USER:
                return {"identitytoken": secret, "serveraddress": registry}
            return {"username": user, "password": secret, "serveraddress": registry}
        self._log.warning("credentials.refused", helper=helper, registry=registry, reason=why)
        return None


def read_config(path: Path | None = None) -> Mapping[str, Any]:
    """Return ``config.json``; {} where there is none that can be read."""
    try:
        if path is None:
            path = Path(os.environ.get("DOCKER_CONFIG") or Path.home() / ".docker") / "config.json"
        found = json.loads(decode_text(path.read_bytes()))
    except OSError, ValueError, RuntimeError:
        return {}
    return found if isinstance(found, dict) else {}


def credentials_of(config: Mapping[str, Any]) -> dict[str, Auth]:
    """Return the credentials in a configuration, by registry."""
    return {registry_of(name): auth for name, auth in _credentials(config)}


def _credentials(config: Mapping[str, Any]) -> Iterator[tuple[str, Auth]]:
    auths = config.get("auths")
    for name, entry in auths.items() if isinstance(auths, dict) else ():
        if not isinstance(entry, dict):
            continue
        user, password = entry.get("username"), entry.get("password")
        try:
            both = base64.b64decode(entry.get("auth") or "").decode()
        except TypeError, ValueError, binascii.Error:
            both = ""
        if ":" in both:
            user, _, password = both.partition(":")
        token = entry.get("identitytoken")
        if token:
            yield name, {"identitytoken": str(token), "serveraddress": name}
        elif user and password is not None:
            yield name, {"username": str(user), "password": str(password).rstrip("\0"), "serveraddress": name}


def helper_of(config: Mapping[str, Any], registry: str) -> str:
    """Return the credential helper that has a registry's credentials, "" where none has."""
    given = config.get("credHelpers")
    helpers = {registry_of(name): helper for name, helper in given.items()} if isinstance(given, dict) else {}
    found = helpers.get(registry_of(registry), config.get("credsStore"))
    return found if isinstance(found, str) and _HELPER.fullmatch(found) else ""


def registry_of(name: str) -> str:
    """Return the one name of a registry that a configuration may name in several ways."""
    host = re.sub(r"^https?://", "", name).partition("/")[0]
    return DOCKER_HUB if host in _HUB else host
