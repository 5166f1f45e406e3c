"""A Mesos framework for tests: its messages, and a client that speaks to a real master."""

import json
import queue
import socket
import threading
from contextlib import suppress

import httpx

from tests.support.waiting import DEADLINE_S

PATH = "/api/v1/scheduler"


def value(name):
    return {"value": name}


def resources(ports=(), **scalars):
    found = [{"name": name, "type": "SCALAR", "scalar": value(amount)} for name, amount in scalars.items()]
    spans = [{"begin": port, "end": port} for port in ports]
    return [*found, {"name": "ports", "type": "RANGES", "ranges": {"range": spans}}] if ports else found


def task_info(name, command="true", *, cpus=0.1, mem=32, ports=(), **more):
    """``command``: a line for the shell, or a ``CommandInfo``."""
    info = {"name": name, "task_id": value(name), "resources": resources(ports, cpus=cpus, mem=mem), **more}
    if "executor" not in more:
        info["command"] = value(command) if isinstance(command, str) else command
    return info


def executor_info(name="e", command="executor", **more):
    return {"executor_id": value(name), "command": value(command), **more}


def accept(offer_ids, tasks, refuse_s=0):
    operations = [{"type": "LAUNCH", "launch": {"task_infos": list(tasks)}}]
    ids = [value(each) for each in offer_ids]
    return {"offer_ids": ids, "operations": operations, "filters": {"refuse_seconds": refuse_s}}


def statuses(events):
    return [each["update"]["status"] for each in events if each["type"] == "UPDATE"]


def states(events):
    return [(each["task_id"]["value"], each["state"]) for each in statuses(events)]


class Client:
    """Subscribes, and reads its stream in a thread. It checks that each chunk is one record."""

    def __init__(self, endpoint, **info):
        self.endpoint, self.id = endpoint, info.get("id", {}).get("value")
        self._http = httpx.Client(timeout=DEADLINE_S, trust_env=False)
        self._arriving, self._unread = queue.SimpleQueue(), []
        info = {"user": "root", "name": "test", **info}
        body = json.dumps({"type": "SUBSCRIBE", "subscribe": {"framework_info": info}}).encode()
        host, port = endpoint.split(":")
        self._socket = socket.create_connection((host, int(port)), DEADLINE_S)
        head = f"POST {PATH} HTTP/1.1\r\nHost: {endpoint}\r\nContent-Length: {len(body)}\r\n\r\n"
        self._socket.sendall(head.encode() + body)
        self._file = self._socket.makefile("rb")
        assert (status := self._file.readline()).startswith(b"HTTP/1.1 200"), status
        lines = (line.decode().partition(":") for line in iter(self._file.readline, b"\r\n"))
        self.stream = {name.lower(): text.strip() for name, _, text in lines}["mesos-stream-id"]
        self._reader = threading.Thread(target=self._read)
        self._reader.start()
        self.first = self._arriving.get(timeout=DEADLINE_S)
        if self.first["type"] == "SUBSCRIBED":
            self.id = self.first["subscribed"]["framework_id"]["value"]

    def _read(self):
        try:
            with suppress(OSError):
                while size := int(self._file.readline() or b"0", 16):
                    length, text = self._file.read(size + 2)[:-2].decode("ascii").split("\n")
                    assert int(length) == len(text)
                    self._arriving.put(json.loads(text))
        finally:
            self._arriving.put({"type": "END"})

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def close(self):
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)
        self._reader.join()
        for each in (self._file, self._socket, self._http):
            each.close()

    def post(self, kind, body=None, *, at=None, headers=None):
        call = {"type": kind, "framework_id": value(self.id), kind.lower(): body}
        headers = {"mesos-stream-id": self.stream, **(headers or {})}
        return self._http.post(f"http://{at or self.endpoint}{PATH}", json=call, headers=headers)

    def call(self, kind, body=None, *, at=None):
        reply = self.post(kind, body, at=at)
        assert (reply.status_code, reply.headers["content-length"]) == (202, "0"), reply.text

    def next(self, kind, fits=lambda _body: True):
        """Return the body of the oldest such event that was not returned before."""
        position, heartbeats = 0, 0
        while True:
            if position == len(self._unread):
                self._unread.append(self._arriving.get(timeout=DEADLINE_S))
                heartbeats = heartbeats + 1 if self._unread[-1]["type"] == "HEARTBEAT" else 0
            event = self._unread[position]
            if event["type"] == kind and fits(event.get(kind.lower())):
                return self._unread.pop(position).get(kind.lower())
            assert event["type"] != "END" and heartbeats < 8, f"no such {kind} in {self._unread}"
            position += 1

    def unread(self, kind):
        return [each for each in self._unread if each["type"] == kind]

    def offer(self):
        """Return a resource offer that has not been returned before."""
        first, *others = self.next("OFFERS")["offers"]
        self._unread += [{"type": "OFFERS", "offers": {"offers": others}}] if others else []
        return first

    def launch(self, *tasks, at=None):
        offer = self.offer()
        self.call("ACCEPT", accept([offer["id"]["value"]], tasks), at=at)
        return offer

    def status(self, task, *, acknowledge=True, at=None):
        status = self.next("UPDATE", lambda it: it["status"]["task_id"]["value"] == task)["status"]
        if acknowledge and "uuid" in status:
            self.call("ACKNOWLEDGE", {name: status[name] for name in ("agent_id", "task_id", "uuid")}, at=at)
        return status
