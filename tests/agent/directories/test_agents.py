"""Checkpoints and outputs follow tasks between real agents: for processes, confined ones, and in Docker."""

import io
import os
import signal
import socket
import threading
from contextlib import contextmanager, suppress
from dataclasses import replace
from io import BytesIO

import pytest
import trio

from agent.assembly import registration_of
from agent.client.ask import Agents
from agent.client.bulk import Remote
from agent.client.reach import AgentAway
from agent.directories import copies
from agent.directories.archives import pack
from agent.directories.client import download
from agent.directories.model import Archive, ArchiveRequest, Content, Source
from agent.logs.lines import Lines
from agent.options import AgentOptions
from agent.store.blobs import hashed
from agent.store.client import put
from agent.store.manifest import Manifest, StoreError
from cluster import keys
from cluster.records import ContainerInstance, LogConfiguration, StopCode
from cluster.records.jobs import Outcome
from journal.offers import Offer, Put
from journal.security.access import find_access
from journal.util.endpoints import host_port
from tests.agent.directories.driven import (
    CLUSTER,
    CONFINED,
    DOCKER,
    PLAIN,
    Driven,
    connected,
    has_succeeded,
    machines,
    step,
)
from tests.harness.sets import long
from tests.support.waiting import until

pytestmark = pytest.mark.system


LIMITED = ("--job-directory-mib", "8", "--job-data-wait", "0")


@pytest.fixture(scope="module")
def cluster(docker):
    options = {PLAIN: (), CONFINED: ("--confine", *LIMITED), DOCKER: LIMITED}
    with machines(options, {DOCKER: docker.socket}, tls="require") as made:
        yield made


@pytest.fixture
def job(cluster):
    with connected(cluster) as journal:
        yield lambda *steps: Driven(cluster, journal, *steps)


def registration(driven, agent):
    return ContainerInstance.unpack(driven.journal.get(keys.instance(CLUSTER, driven.instance(agent))).value)


@contextmanager
def registered(driven, agent, **changes):
    key, before = keys.instance(CLUSTER, driven.instance(agent)), registration(driven, agent)
    driven.journal.put(key, replace(before, **changes).pack())
    try:
        yield
    finally:
        driven.journal.put(key, before.pack())


class Proxy:
    """Stands before an agent's port. It holds back what follows the first ``passed`` bytes of a response."""

    def __init__(self, address, passed):
        self.is_holding, self.released, self.abandoned = (threading.Event() for _ in range(3))
        self.connections = 0
        self._address, self._passed = host_port(address), passed
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self):
        self.released.set()
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self):
        with suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=self._listener.accept()[:1], daemon=True).start()

    def _serve(self, caller):
        self.connections += 1
        with caller, socket.create_connection(self._address) as agent, suppress(OSError):
            threading.Thread(target=self._ask, args=(caller, agent), daemon=True).start()
            sent = 0
            while data := agent.recv(65536):
                if (sent := sent + len(data)) > self._passed:
                    self.is_holding.set()
                    self.released.wait()
                caller.sendall(data)

    def _ask(self, caller, agent):
        with suppress(OSError):
            while data := caller.recv(65536):
                agent.sendall(data)
        self.abandoned.set()


@contextmanager
def slow(driven, agent, passed=1_500_000):
    proxy = Proxy(registration(driven, agent).logs, passed)
    try:
        with registered(driven, agent, logs=proxy.address):
            yield proxy
    finally:
        proxy.close()


def log_of(driven, agent, attempt):
    class Instance:
        id, record = attempt.instance, registration(driven, agent)

    async def read():
        agents = Agents(60, driven.cluster.access)
        try:
            return await agents.get(Instance, "/v1/logs", {"task": attempt.task, "container": "main"})
        finally:
            await agents.aclose()

    return [line.data.decode() for line in Lines.from_map(trio.run(read).json()).lines]


BIG = 'cd "$SYNOD_OUTPUT"; head -c 4000000 /dev/urandom > big; md5sum big > sum'
CHECK_BIG = 'cd "$SYNOD_INPUTS/make"; md5sum -c sum'


def test_outputs_reach_their_dependents_on_every_kind_of_machine(job):
    driven = job(
        step("one"),
        step("many", 3, ("one",)),
        step("pair", 3, ("many",), each=True),
        step("join", 3, ("one", "many")),
    )
    driven.must(
        CONFINED,
        "one",
        'cd "$SYNOD_OUTPUT"; umask 077; mkdir d; echo echo 7 > d/tool; chmod +x d/tool;'
        " ln -s d/tool link; ln d/tool same",
    )
    for index, agent in enumerate((PLAIN, CONFINED, DOCKER)):
        script = f'echo $(($(sh "$SYNOD_INPUTS/one/link") + {index})) > "$SYNOD_OUTPUT/n"'
        script += '; cd "$SYNOD_INPUTS/one"; test -x same; test same -ef d/tool'
        driven.must(agent, "many", script, index, user="" if agent == CONFINED else "1234:99")
    driven.must(PLAIN, "pair", 'cd "$SYNOD_INPUTS"; test "$(echo */*) $(cat many/2/n)" = "many/2 9"', 2)
    for index, agent in enumerate((PLAIN, CONFINED, DOCKER)):
        driven.must(
            agent, "join", 'cd "$SYNOD_INPUTS"; test "$(echo * $(cat many/*/n))" = "many one 7 8 9"', index
        )


@pytest.mark.parametrize("agent", [PLAIN, CONFINED, DOCKER])
def test_a_task_cannot_change_what_the_next_one_gets(job, agent):
    driven = job(step("make"), step("use", 2, ("make",)))
    driven.must(agent, "make", 'echo good > "$SYNOD_OUTPUT/f"')
    change = 'cd "$SYNOD_INPUTS/make"; chmod u+w f || true; (echo bad > f) || true; touch new || true'
    driven.must(agent, "use", change, 0)
    driven.must(agent, "use", 'cd "$SYNOD_INPUTS/make"; test "$(echo *) $(cat f)" = "f good"', 1)


def test_a_checkpoint_follows_its_task_and_outlives_an_attempt_that_saved_none(job):
    driven = job(step("train"))
    first = 'test -z "$(ls "$SYNOD_CHECKPOINT")"; cd "$SYNOD_CHECKPOINT"; mkdir d; echo 1 > d/n'
    first += '; touch "$SYNOD_OUTPUT/x"; exit 3'
    status = driven.run(PLAIN, "train", first)
    assert (status.exit_code, bool(status.output_bytes), bool(status.checkpoint_bytes)) == (3, True, True)
    stopped = driven.start(
        DOCKER,
        "train",
        'cd "$SYNOD_CHECKPOINT"; echo 2 >> d/n; touch d/ready; exec sleep 999',
        number=2,
        user="77",
    )
    until((driven.task_folder(DOCKER, stopped) / ".job/checkpoint/d/ready").exists)
    driven.stop(stopped)
    assert driven.end(stopped).checkpoint_bytes
    assert not driven.run(PLAIN, "train", 'rm -r "$SYNOD_CHECKPOINT/d"; exit 1', number=3).checkpoint_bytes
    last = 'cd "$SYNOD_CHECKPOINT"; echo 4 >> d/n; test "$(echo $(cat d/n))" = "1 2 4"'
    last += '; test -z "$(ls "$SYNOD_OUTPUT")"'
    driven.must(CONFINED, "train", last, number=4)


def test_a_task_that_leaves_nothing_stores_nothing_and_an_empty_file_is_something(job):
    driven = job(step("make", 2))
    status = driven.must(
        PLAIN, "make", 'test -d "$SYNOD_INPUTS" -a -d "$SYNOD_OUTPUT" -a -d "$SYNOD_CHECKPOINT"'
    )
    assert (status.output_bytes, status.checkpoint_bytes, driven.archives(PLAIN)) == (None, None, [])
    attempt = driven.start(PLAIN, "make", 'touch "$SYNOD_OUTPUT/empty"', 1)
    assert driven.end(attempt).output_bytes
    assert driven.archives(PLAIN) == ["make/1.1.output.tar"]
    until(lambda: not (driven.task_folder(PLAIN, attempt) / ".job/output").exists())


@pytest.mark.parametrize(
    ("script", "reason"),
    [
        ('truncate -s 9M "$SYNOD_OUTPUT/f"', "SYNOD_OUTPUT is over 8 MiB (synod agent --job-directory-mib)"),
        ('mkfifo "$SYNOD_CHECKPOINT/f"', "SYNOD_CHECKPOINT has a special file, 'f'"),
        ('ln -s ../x "$SYNOD_OUTPUT/f"', "SYNOD_OUTPUT has a link that may lead outside: 'f' -> '../x'"),
    ],
)
def test_what_cannot_be_kept_fails_the_task(job, script, reason):
    driven = job(step("make"))
    status = driven.run(CONFINED, "make", script)
    assert not has_succeeded(status)
    assert status.containers[0].reason == status.stopped_reason
    assert status.stopped_reason.startswith(f"JobDirectoryError: {reason}")
    assert driven.archives(CONFINED) == []


def test_an_output_from_before_a_restart_of_the_machine_does_not_count(job):
    driven = job(step("make"))
    status = driven.run(PLAIN, "make", 'touch "$SYNOD_OUTPUT/f"; ln -sfn earlier "$SYNOD_OUTPUT/../boot"')
    assert (has_succeeded(status), status.output_bytes) == (False, None)
    assert status.stopped_reason.startswith("ContainerVanishedError: the machine was restarted")


def test_the_output_of_an_attempt_that_was_given_up_does_not_count(job):
    driven = job(step("make"), step("use", 1, ("make",)))
    driven.must(CONFINED, "make", 'echo good > "$SYNOD_OUTPUT/f"')
    late = driven.start(PLAIN, "make", 'echo late > "$SYNOD_OUTPUT/f"', number=2)
    driven.record(replace(late, outcome=Outcome.LOST, output_bytes=driven.stopped(late).output_bytes))
    driven.must(PLAIN, "use", 'grep good "$SYNOD_INPUTS/make/f"')


def test_inputs_that_are_gone_are_named(job):
    driven = job(step("make", 4), step("use", 1, ("make",)))
    for index in range(4):
        script = f'echo {index} > "$SYNOD_OUTPUT/f"'  # equal outputs would be one file
        driven.must(PLAIN if index < 3 else CONFINED, "make", script, index)
    root = driven.cluster.agent_folder(PLAIN) / "jobs" / driven.id / "make"
    (root / "0.1.output.tar").unlink()
    os.truncate(root / "2.1.output.tar", 1024)
    status = driven.run(CONFINED, "use", "true")
    assert (status.stop_code, status.lost_inputs) == (StopCode.TASK_FAILED_TO_START, {"make": "0,2"})
    assert f"make[0,2] is lost: instance {driven.instance(PLAIN)} no longer has it" in status.stopped_reason


@pytest.mark.parametrize(
    ("agent", "logs"), [(DOCKER, None), long(CONFINED, None), (CONFINED, {"awslogs-group": "g"})]
)
def test_a_task_starts_without_a_checkpoint_that_is_unreachable_and_its_log_says_so(job, agent, logs):
    driven = job(step("train"))
    driven.run(PLAIN, "train", 'touch "$SYNOD_CHECKPOINT/f"; exit 1')
    fields = {"log_configuration": LogConfiguration(log_driver="awslogs", options=logs)} if logs else {}
    with registered(driven, PLAIN, logs=""):
        attempt = driven.start(
            agent, "train", 'test -z "$(ls "$SYNOD_CHECKPOINT")"; echo hello', number=2, **fields
        )
        assert has_succeeded(driven.end(attempt))
    notice, own = log_of(driven, agent, attempt)
    assert notice.startswith("[synod] starting without the checkpoint of attempt 1: the agent of instance")
    assert own == "hello"


def test_an_array_shares_one_fetch_which_holds_up_no_other_task_and_ends_with_a_stop(job):
    driven = job(step("make"), step("use", 4, ("make",)), step("other"))
    driven.must(PLAIN, "make", BIG)
    with slow(driven, PLAIN) as proxy:
        first = driven.start(CONFINED, "use", CHECK_BIG)
        until(proxy.is_holding.is_set)
        others = [driven.start(CONFINED, "use", CHECK_BIG, index) for index in (1, 2, 3)]
        driven.must(CONFINED, "other", 'touch "$SYNOD_OUTPUT/f"')
        driven.stop(first)
        assert driven.end(first).stop_code is StopCode.USER_INITIATED
        until(proxy.abandoned.is_set)
        proxy.released.set()
        assert all(has_succeeded(driven.end(each)) for each in others)
        assert proxy.connections == 2


def test_an_agent_that_is_killed_in_the_middle_of_a_fetch_does_it_again(job, cluster):
    driven = job(step("make"), step("use", 1, ("make",)))
    driven.must(CONFINED, "make", BIG)
    gone = job(step("make"))
    gone.must(PLAIN, "make", 'touch "$SYNOD_OUTPUT/f"')
    for key in (keys.job_status(CLUSTER, gone.id), keys.job(CLUSTER, gone.id)):
        gone.journal.delete(key)
    scratch = cluster.agent_folder(PLAIN) / "fetched"
    with slow(driven, CONFINED) as proxy:
        attempt = driven.start(PLAIN, "use", CHECK_BIG)
        until(lambda: proxy.is_holding.is_set() and list(scratch.glob("*.tar")))
        cluster.kill_agent(PLAIN)
        proxy.released.set()
        cluster.start_agent(PLAIN)
        assert has_succeeded(driven.end(attempt))
    assert not list(scratch.glob("*.tar"))
    until(lambda: not gone.archives(PLAIN), "the data of a job that is gone is deleted")


def test_what_was_saved_and_not_reported_is_reported_by_the_next_agent(job, cluster, tmp_path):
    driven = job(step("make"))
    script = f'touch "$SYNOD_OUTPUT/f"; until [ -e {tmp_path}/gate ]; do sleep 0.05; done'
    attempt = driven.start(PLAIN, "make", script)
    output = driven.task_folder(PLAIN, attempt) / ".job/output"
    until((output / "f").exists)
    cluster.kill_node(1)
    (tmp_path / "gate").touch()
    until(lambda: not output.exists())
    cluster.kill_agent(PLAIN)
    cluster.start_node(1)
    cluster.wait_ready(120)
    cluster.start_agent(PLAIN)
    assert driven.end(attempt).output_bytes
    cluster.wait_agents(120)


def test_an_input_is_awaited_while_its_agent_restarts(job, cluster):
    driven = job(step("make"), step("use", 1, ("make",)))
    driven.must(CONFINED, "make", BIG)
    cluster.kill_agent(CONFINED, signal.SIGTERM)
    attempt = driven.start(PLAIN, "use", CHECK_BIG)
    until((driven.task_folder(PLAIN, attempt) / ".job").exists)
    cluster.start_agent(CONFINED)
    assert has_succeeded(driven.end(attempt))


def test_an_agent_gets_only_what_a_task_on_it_needs(job, cluster):
    driven = job(step("make"), step("secret"), step("use", 1, ("make",)))
    sizes = {
        name: driven.must(PLAIN, name, 'touch "$SYNOD_OUTPUT/f"').output_bytes for name in ("make", "secret")
    }
    reader = driven.attempt(CONFINED, "use")
    driven.journal.put(keys.open_attempt(CLUSTER, driven.id, reader.task), reader.pack())

    def fetch(who, name, task=reader.task):
        source = Source(Archive(driven.id, name, 0, 1, Content.OUTPUT), driven.instance(PLAIN), sizes[name])

        async def take(*_):
            await trio.lowlevel.checkpoint()

        access, address = find_access(cluster.identity(who)), registration(driven, PLAIN).logs
        return trio.run(download, access, source.instance, address, CLUSTER, [source], take, task)

    assert fetch(f"agent-{CONFINED}", "make") == fetch("operator", "secret", "") == []
    for refused in [
        (f"agent-{CONFINED}", "secret"),
        (f"agent-{DOCKER}", "make"),
        (f"agent-{CONFINED}", "make", ""),
    ]:
        with pytest.raises(AgentAway, match=r"no task on instance \S+ needs this output"):
            fetch(*refused)
    driven.record(replace(reader, outcome=Outcome.LOST))
    with pytest.raises(AgentAway, match="no task on instance"):
        fetch(f"agent-{CONFINED}", "make")


def test_an_agent_takes_only_the_copy_of_an_output_that_its_sender_is_making(job, cluster):
    driven = job(step("make", 2))
    running = driven.attempt(CONFINED, "make")
    driven.journal.put(keys.open_attempt(CLUSTER, driven.id, running.task), running.pack())

    def send(who=f"agent-{CONFINED}", index=0, content=Content.OUTPUT, size=4, data=b"data"):
        source = Source(Archive(driven.id, "make", index, 1, content), "", size)
        access, address = find_access(cluster.identity(who)), registration(driven, PLAIN).logs
        remote = Remote.at(access, driven.instance(PLAIN), address, copies.PATH)
        manifest = Manifest.of([hashed(BytesIO(b"data"), b"archive")])
        request = ArchiveRequest.of(CLUSTER, [source], running.task)
        trio.run(put, remote, request, manifest, lambda _entry, target: target.write(data))

    for why, wrong in (
        ("not the output of an open attempt", {"who": f"agent-{DOCKER}"}),
        ("not the output of an open attempt", {"index": 1}),
        ("not the output of an open attempt", {"content": Content.CHECKPOINT}),
        ("by the role agent", {"who": "operator"}),
        ("one archive of 5 bytes", {"size": 5}),
        ("changed while it was sent", {"data": b"dada"}),
    ):
        with pytest.raises(StoreError, match=why):
            send(**wrong)
    kept = cluster.agent_folder(PLAIN) / "job-copies" / driven.id
    assert not [*kept.glob("*/*")]
    send()
    assert (kept / "make/0.1.output.tar").read_bytes() == b"data"


@pytest.mark.long
def test_a_join_gets_more_outputs_than_one_request_or_one_page_holds(job, cluster, tmp_path):
    count = int(os.environ.get("JOIN_OUTPUTS", "1100"))
    driven = job(step("make", count), step("join", 1, ("make",)))
    (tmp_path / "n").write_text("1\n")
    archive = io.BytesIO()
    size = pack(tmp_path, archive, 100, lambda: None)
    root = cluster.agent_folder(PLAIN) / "jobs" / driven.id / "make"
    root.mkdir(parents=True)
    first = driven.attempt(PLAIN, "make", outcome=Outcome.SUCCEEDED, output_bytes=size)
    driven.record(first)
    puts = []
    for index in range(count):
        (root / f"{index}.1.output.tar").write_bytes(archive.getvalue())
        puts.append(
            Put(keys.attempt(CLUSTER, driven.id, "make", index, 1), replace(first, index=index).pack())
        )
    for start in range(0, count, 100):
        driven.journal.offer(Offer(mutations=tuple(puts[start : start + 100])))
    driven.must(CONFINED, "join", f'cd "$SYNOD_INPUTS/make"; test $(cat */n | wc -l) = {count}')


def test_the_inputs_on_an_instance_that_was_deregistered_are_lost_at_once(job):
    driven = job(step("make"), step("use", 1, ("make",)))
    driven.record(
        replace(driven.attempt(PLAIN, "make", output_bytes=9), instance="gone", outcome=Outcome.SUCCEEDED)
    )
    status = driven.run(PLAIN, "use", "true")
    assert (status.lost_inputs, "instance gone was deregistered" in status.stopped_reason) == (
        {"make": "0"},
        True,
    )


def test_no_task_can_use_the_file_system_of_jobs(tmp_path):
    options = AgentOptions(
        endpoints=("127.0.0.1:1",), folder=tmp_path, file_systems={"synod-jobs": "/a", "fs": "/b"}
    )
    assert options.task_file_systems == {"fs": "/b"}
    assert registration_of(options).attribute("volume.synod-jobs") is None
