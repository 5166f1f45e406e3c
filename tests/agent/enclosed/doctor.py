"""`synod doctor` beside an agent with both runtimes, whose tasks' network is then broken."""

import json
from unittest.mock import AsyncMock

import pytest
import trio

from agent.dns.listening import ROUTED
from cluster import keys
from cluster.feed import follow
from journal.client import Journal, OffersUnresolved, connect
from journal.errors import SpaceFull
from journal.offers import Offer, Put
from synod.cli.app import run as synod
from synod.doctor.trials import TASK_PORT
from synod.local import LocalCluster
from synod.local.programs import wait_programs
from tests.agent.enclosed.conftest import run
from tests.dockerd import dockerd
from tests.names.world import SHOP, Beyond

REJECTS = f"""
table inet test {{
    chain input {{ type filter hook input priority -10; ip daddr {ROUTED} udp dport 53 reject; }}
    chain output {{ type filter hook output priority 10; tcp dport {TASK_PORT} reject with tcp reset; }}
}}
"""


@pytest.fixture
def cluster(tmp_path):
    with dockerd() as engine:
        options = ["--runtime", "process,docker", "--docker-socket", str(engine.socket), "--dns", "8600"]
        options += ["--dns-upstream", "127.0.0.53"]
        cluster = LocalCluster.create(tmp_path / "cluster", nodes=1, agents=1, agent_args=options)
        cluster.start()
        try:
            yield cluster
        finally:
            cluster.stop()
        assert not (cluster.agent_folder(1) / "dns.sock").exists()


async def test_it_tries_tasks_of_every_kind(cluster, tmp_path, nursery, capfd, monkeypatch):
    async def doctor():
        capfd.readouterr()
        await trio.to_thread.run_sync(synod, ["doctor", "--dir", str(cluster.folder), "--json"])
        findings = json.loads(capfd.readouterr().out)["findings"]
        return [it for it in findings if it["check"] in ("programs", "tasks", "names", "reach")]

    await nursery.start(Beyond().serve, "127.0.0.53", 53)
    async with connect(cluster.endpoints) as journal, follow(journal) as feed:
        await journal.offer(Offer((Put(keys.namespace(SHOP.id), SHOP.pack()),)))
        await feed.until(lambda state: any(view.connected for view in state.instances("default")))
        await trio.to_thread.run_sync(wait_programs, cluster, ["agent-1"], 60)
        findings = await doctor()
        assert [it["level"] for it in findings] == ["ok"] * 4, findings
        assert findings[1]["text"] == "4 trial tasks started"

        with monkeypatch.context() as full:
            full.setattr(
                Journal, "offer_many", AsyncMock(side_effect=OffersUnresolved([SpaceFull(2, None, 1)]))
            )
            _programs, tasks = await doctor()
        assert tasks["level"] == "problem" and tasks["text"].startswith("none can start"), tasks

        (tmp_path / "rules").write_text(REJECTS)
        run("nft", "-f", str(tmp_path / "rules"))
        faults = [it for it in await doctor() if it["level"] == "problem"]
        # A process in mode bridge is in the machine's own network.
        assert [it["check"] for it in faults] == ["names"] * 3 + ["reach"] * 3, faults
        assert not any("a process in network mode bridge" in it["text"] for it in faults)
        await feed.until(lambda state: len(state.tasks("default")) == 8 and not state.counts("default").live)
