"""PostgreSQL servers, each run by a Patroni."""

import json
import pwd
import shutil
import subprocess
import tempfile
from contextlib import ExitStack, suppress
from pathlib import Path

import httpx

from synod.local.state import free_ports
from tests.conformance.stage import FAILED, kill_tree
from tests.support.waiting import DEADLINE_S, until


class Server:
    """One member of the Patroni cluster ``scope``. ``files`` are put into its working directory."""

    def __init__(self, patroni, scope, name, etcd3, files=None):
        self.name = name
        self._programs = max(Path("/usr/lib/postgresql").glob("*/bin"))
        self._api_port, self._port = free_ports(2)
        self._stack = ExitStack()
        self._home = Path(self._stack.enter_context(tempfile.TemporaryDirectory()))
        user = pwd.getpwnam("postgres")  # PostgreSQL refuses to run as root
        shutil.chown(self._home, user.pw_uid)
        config = json.dumps({"scope": scope, "name": name, "etcd3": etcd3, **self._settings()})
        for file, text in {"patroni.yaml": config, **(files or {})}.items():
            (self._home / file).write_text(text)
        self._as_user = {
            "user": user.pw_uid,
            "group": user.pw_gid,
            "cwd": self._home,
            "env": {"PATH": "/usr/bin:/bin"},
        }
        self._process = self._stack.enter_context(
            subprocess.Popen([patroni, "patroni.yaml"], **self._as_user)
        )

    def _settings(self):
        api, database = f"127.0.0.1:{self._api_port}", f"127.0.0.1:{self._port}"
        return {
            "restapi": {"listen": api, "connect_address": api},
            "bootstrap": {
                "dcs": {"ttl": 20, "loop_wait": 2, "retry_timeout": 9},
                "initdb": ["no-sync", {"auth": "trust"}],
            },
            "postgresql": {
                "listen": database,
                "connect_address": database,
                "bin_dir": str(self._programs),
                "data_dir": str(self._home / "data"),
                "pgpass": str(self._home / "pgpass"),
                "authentication": {
                    "superuser": {"username": "postgres"},
                    "replication": {"username": "postgres"},
                },
                "parameters": {"unix_socket_directories": str(self._home)},
                "basebackup": {"checkpoint": "fast"},
            },
            "watchdog": {"mode": "off"},
        }

    def has_role(self, role):
        with suppress(httpx.TransportError):
            return httpx.get(f"http://127.0.0.1:{self._api_port}/{role}", trust_env=False).status_code == 200

    def sql(self, statement):
        where = ("-h", "127.0.0.1", "-p", str(self._port), "-U", "postgres")
        command = [self._programs / "psql", *where, "-XAtqc", statement]
        return subprocess.check_output(command, text=True, timeout=DEADLINE_S, **self._as_user).split()

    def eventually(self, statement, rows):
        """Repeat the statement until it returns these rows."""
        until(lambda: self.sql(statement) == rows, f"{statement} at {self.name}", ignoring=FAILED)

    def kill(self):
        kill_tree(self._process)
        # Patroni starts PostgreSQL as a daemon.
        subprocess.run([self._programs / "pg_ctl", "stop", "-m", "immediate", "-D", "data"], **self._as_user)

    def close(self):
        self.kill()
        self._stack.close()
