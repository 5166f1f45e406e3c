"""What an executor's calls cost its agent, whose event loop serves every other task too."""

import json
import threading
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from agent.executors import api, host, ledger, session, wire
from agent.executors.host import Host
from agent.executors.ledger import Ledger
from agent.executors.session import Refused, Session
from cluster.records.tasks import FrameworkTask
from journal.http import Request
from tests.agent.executors.puppets import status

LAUNCHED = Ledger(launch_revision=1, is_launched=True)
IDS = {"framework_id": {"value": "f"}, "executor_id": {"value": "e"}}


class Agent:
    """The session of an executor with one task. Its updates go into the journal only in ``record``."""

    def __init__(self, path: Any) -> None:
        self.sent: list[str] = []
        self.folder = path / "t"
        self.folder.mkdir(exist_ok=True)
        self._due: list[Any] = []
        parts: dict[str, Any] = {
            **dict.fromkeys(("runtime", "engine", "stats", "journal", "log")),
            "agent": SimpleNamespace(machine_wall=lambda: 1.0),
            "folder": SimpleNamespace(task_folder=lambda task: path / task),
            "nursery": SimpleNamespace(start_soon=lambda run, name: self._due.append(run)),
        }
        here = Host(**parts)
        mail: Any = SimpleNamespace(unacknowledged=lambda _task: 0, send=self._send)
        local: Any = SimpleNamespace(
            id="t", task=SimpleNamespace(framework=FrameworkTask(id="f", task_id="t"))
        )
        self.session = Session("e", here, mail)
        self.session.add(local, here.read("t", Ledger) or LAUNCHED)

    async def _send(self, _task: str, _revision: int, _number: int, event: Any) -> None:
        self.sent.append(event.status)

    def update(self, number: int, size: int) -> str:
        text = json.dumps({"number": number, "data": "x" * size})
        self.session.update(wire.Update("t", str(number), wire.RUNNING, "", text))
        return text

    async def record(self) -> None:
        await self._due.pop()()


async def test_an_update_is_written_once_however_many_wait(tmp_path: Any, monkeypatch: Any) -> None:
    written, put_text = [], host.put_text
    monkeypatch.setattr(
        host, "put_text", lambda path, text: written.append(len(text)) or put_text(path, text)
    )
    first = Agent(tmp_path)
    sent = [first.update(number, 100_000 * (number % 2)) for number in range(ledger.PENDING_MAX)]
    restarted = Agent(tmp_path)
    await restarted.record()
    assert restarted.sent == sent and sum(written) < 1.5 * sum(map(len, sent))
    assert [each.name for each in first.folder.iterdir()] == [host.NOTE]


async def test_an_update_whose_file_is_gone_keeps_its_state(tmp_path: Any) -> None:
    Agent(tmp_path).update(7, 100_000)
    (lost,) = (each for each in (tmp_path / "t").iterdir() if each.name != host.NOTE)
    lost.unlink()
    restarted = Agent(tmp_path)
    await restarted.record()
    assert list(map(json.loads, restarted.sent)) == [{"state": wire.RUNNING, "uuid": "7"}]


async def test_the_bytes_that_wait_are_limited(tmp_path: Any, monkeypatch: Any) -> None:
    monkeypatch.setattr(session, "PENDING_BYTES_MAX", 25_000)
    agent = Agent(tmp_path)
    for number in (0, 2):
        agent.update(number, 10_000), agent.update(number + 1, 10_000)
        with pytest.raises(Refused, match="too many updates"):
            agent.update(9, 10_000)
        await agent.record()


async def test_a_large_body_is_read_in_a_thread(monkeypatch: Any) -> None:
    threads, parse_call = [], wire.parse_call
    monkeypatch.setattr(
        wire, "parse_call", lambda *given: threads.append(threading.current_thread()) or parse_call(*given)
    )
    executor: Any = SimpleNamespace(ids=("f", "e"))
    for size in (0, 100_000):
        body = json.dumps({"type": "HEARTBEAT", **IDS, "unknown": "x" * size}).encode()
        assert (
            await api._call(executor, Request(path=api.API, body=body), "agent", trio.CapacityLimiter(1))
        ).status == 202
    assert [each is threading.current_thread() for each in threads] == [True, False]


def test_a_body_of_too_many_values_is_refused_unread() -> None:
    tasks = [{**status(f"t{n}", "RUNNING"), "resources": [{"scalar": {"value": 1}}] * 9} for n in range(4096)]
    usual = json.dumps({"type": "SUBSCRIBE", **IDS, "subscribe": {"unacknowledged_tasks": tasks}})
    assert wire.parse_call(usual.encode(), "agent").body
    with pytest.raises(wire.CallTooLarge, match="values"):
        wire.parse_call(b"[" + b"[]," * 1_000_000, "agent")
