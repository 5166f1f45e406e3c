"""A local cluster of three agents, with teams that drive it by their own access keys."""

import json
import os
import shutil
import stat
import subprocess
import sys
from collections import Counter
from pathlib import Path
from typing import Any

from synod.local import LocalCluster
from synod.local.state import HOST, free_ports

AGENTS, AGENT_CPU, AGENT_MEMORY = 3, 4096, 4096
START_S = 120.0
EXAMPLE = Path(__file__).parents[1] / "examples" / "spark"
SPARK = Path(sys.prefix) / "conformance-pyspark" / "bin"
SPARK_TEAM = "data"
LINES = 6_000


class Site:
    """``folder`` must be open to other users: tenants' processes have users of their own."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.cluster = LocalCluster.create(folder / "cluster", nodes=1, tls="local", schedulers=1)
        self.api_port, self.spark_port, self.spark_ui_port = free_ports(3)
        self._keys: dict[str, dict[str, str]] = {}

    def start(self) -> None:
        if closed := [it for it in SPARK.resolve().parents if not it.stat().st_mode & stat.S_IXOTH]:
            raise RuntimeError(f"tenants' processes cannot run what is in {closed[0]}: it needs chmod o+x")
        cluster = self.cluster
        cluster.start(agents=False)
        cluster.wait_ready(START_S)
        for agent in range(1, AGENTS + 1):
            cluster.start_agent(agent, cpu=AGENT_CPU, memory=AGENT_MEMORY)
        cluster.start_api(self.api_port)
        cluster.start_schedulers()
        cluster.wait_agents(START_S)

    def add_team(self, team: str, *share: str) -> None:
        self.synod("quota", "set", team, *share)
        key = self.json("user", "create", f"{team}-user", "--team", team, "--no-profile")
        self._keys[team] = {
            "AWS_ACCESS_KEY_ID": key["access_key_id"],
            "AWS_SECRET_ACCESS_KEY": key["secret_access_key"],
            "AWS_ENDPOINT_URL": f"http://{HOST}:{self.api_port}",
        }

    def synod(self, *words: object, team: str = "") -> str:
        """Run a command as a member of ``team``, or as the operator. Raises ``RuntimeError``."""
        return self._python("-m", "synod", *words, team=team)

    def json(self, *words: object, team: str = "") -> Any:
        return json.loads(self.synod(*words, "--json", team=team))

    def directory(self, name: str) -> Path:
        """Return a new directory to which tasks can write."""
        path = self.folder / name
        path.mkdir()
        path.chmod(0o777)
        return path

    def spark_up(self, *options: object) -> None:
        """Do what docs/guides/integrations.md says."""
        self.synod("user", "create", f"{SPARK_TEAM}-spark", "--role", "--team", SPARK_TEAM)
        ports = ("--port", self.spark_port, "--ui-port", self.spark_ui_port)
        self._python(
            EXAMPLE / "up.py", SPARK_TEAM, "--python", SPARK / "python", *ports, *options, team=SPARK_TEAM
        )

    def spark_workers(self) -> list[Any]:
        """Return the rows of ``synod ps``."""
        rows = self.json("ps", team=SPARK_TEAM)["tasks"]
        return [row for row in rows if row["group"] == f"service:{SPARK_TEAM}-spark-workers"]

    def count_words(self, folder: Path, partitions: int, seconds: float) -> subprocess.Popen[bytes]:
        """Start the driver of ``word_count.py``; it leaves ``counts.json``."""
        shutil.copy(Path(__file__).with_name("word_count.py"), folder)
        (folder / "text").write_text("\n".join(_text()))
        command = [
            *(SPARK / "spark-submit", "--master", f"spark://{HOST}:{self.spark_port}"),
            *("--properties-file", EXAMPLE / "driver.conf", "--driver-memory", "512m"),
            *("--conf", "spark.hadoop.fs.permissions.umask-mode=000"),
            *("word_count.py", partitions, seconds),
        ]
        environment = {"PATH": f"{SPARK}:{os.environ['PATH']}", "HOME": str(folder), "SPARK_LOCAL_IP": HOST}
        with (folder / "driver.log").open("wb") as log:
            return subprocess.Popen(
                list(map(str, command)), cwd=folder, env=environment, stdout=log, stderr=log
            )

    def _python(self, *words: object, team: str) -> str:
        own = self._keys[team] if team else {"SYNOD_DIR": str(self.cluster.folder)}
        done = subprocess.run(
            [sys.executable, *map(str, words)],
            env={"PATH": os.environ["PATH"], "HOME": str(self.folder), **own},
            cwd=self.folder,
            capture_output=True,
            text=True,
            check=False,
        )
        if done.returncode:
            raise RuntimeError(f"{' '.join(map(str, words))}: {done.stdout}{done.stderr}")
        return done.stdout


def expected_counts() -> Counter[str]:
    return Counter(word for line in _text() for word in line.split())


def _text() -> list[str]:
    return [" ".join(f"w{line * step % 499}" for step in range(1, 11)) for line in range(LINES)]
