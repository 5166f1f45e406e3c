"""A command checks what it claims. Every command of the tree is in one of the three tables."""

import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from cluster import offers
from cluster.records.events import Delivery
from journal import sync
from journal.offers import prefix_range
from synod.cli.app import app, run
from synod.local import LocalCluster
from synod.local.commands import overridden
from synod.local.state import free_ports
from tests.support.paced import until
from tests.synod.cli.conftest import ALONE, Done, Synod

pytestmark = pytest.mark.slow


READY_S = 120.0
TOKEN = f"synod-reader-{'a' * 52}-{'a' * 26}"

REFUSES = {
    "down --dir nowhere": "there is no cluster in",
    "copy-etcd {dead} --timeout 0.2": "etcd: ",
    "kill node-9": "node-9 is not running",
    "put key value --lease 9": "lease 9 does not exist",
    "lease revoke 9": "lease 9 does not exist",
    "lease revoke --owner app/shop": "there is no identity app/shop",
    "lease list --owner app/shop": "there is no identity app/shop",
    "lease keep 9 --once": "lease 9 does not exist",
    "member promote 9": "node 9 is not a member",
    "member move 9 {dead}": "node 9 is not a member",
    "member remove 9": "node 9 is not a member",
    "member replace 9 1={node}": "node 9 is not a member",
    "transfer-leader 9": "node 9 is not a member",
    "compact 999999": "in the future",
    "snapshot save nowhere/backup": "there is no directory nowhere",
    "snapshot restore nothing --dir new": "No such file",
    "offer nothing.json": "nothing.json",
    "apply nothing.json": "cannot read nothing.json",
    "run --cluster-name defualt -- true": "did you mean default?",
    "exec 3f2a -- true": "has no task 3f2a",
    "stop 3f2a": "has no task 3f2a",
    "unqueue 3f2a": "no run 3f2a",
    "job run nothing.yaml": "cannot read nothing.yaml",
    "job fetch nightly": "has no job nightly",
    "job run job.yaml": "job.yaml:1: tasks.a: TaskDefinition not found",
    "job cancel nightly": "has no job nightly",
    "job retry nightly": "has no job nightly",
    "job rm nightly": "has no job nightly",
    "job hold nightly": "has no job nightly",
    "job release nightly": "has no job nightly",
    "job update nightly --priority 1": "has no job nightly",
    "job template add job.yaml": "job.yaml:1: tasks.a: TaskDefinition not found",
    "job template rm nightly": "has no job template nightly",
    "cron add @daily --definition run-ture": "did you mean run-true:1?",
    "cron add @daily --cluster-name defualt -- true": "did you mean default?",
    "quota set data --cluster-name defualt": "did you mean default?",
    "framework teardown toil": "no framework matches 'toil'",
    "pool create batch --cluster-name defualt": "did you mean default?",
    "pool scale batch 4": "has no pool batch",
    "pool release batch m": "has no pool batch",
    "pool delete batch": "has no pool batch",
    "quota rm app/shop": "no quota was set for app/shop",
    "quota rm data": "no share of team data",
    "cron rm nihgtly": "did you mean nightly?",
    "cron pause nihgtly": "did you mean nightly?",
    "cron resume nihgtly": "did you mean nightly?",
    "service create web --image nginx --port 80 --expose 8080": "no balancer is running",
    "service update web --count 1": "has no service web",
    "project down shop": "has no project shop",
    "project rollback shop": "has no project shop",
    "service promote web": "has no service web",
    "service scale web 1": "has no service web",
    "service autoscale web --max 2 --cpu 50": "has no service web",
    "service restart web": "has no service web",
    "service rollback web": "has no service web",
    "service rm web": "has no service web",
    "expose web --port 8080": "has no service web",
    "unenforced accept km": "no protection 'km'",
    "unenforced refuse km": "no protection 'km'",
    "lb forget edge": "no balancer edge",
    "lb acme --contact nobody": "must be an email address",
    "instance drain 3f2a": "has no container instance 3f2a",
    "instance activate 3f2a": "has no container instance 3f2a",
    "instance remove 3f2a": "has no container instance 3f2a",
    "volume move data --to 3f2a": "has no ",
    "volume pin data 3f2a": "has no ",
    "volume rm data": "has no volume 'data'",
    "volume backup data": "has no volume 'data'",
    "volume restore data": "has no backups of a volume 'data'",
    "volume snapshots data": "has no backups of a volume 'data'",
    "metric rm shop/Backlog": "there is no stored metric shop/Backlog",
    "secret rm pasword": "did you mean password?",
    "webhook rm caht": "did you mean chat?",
    "undelivered --rule alarm --retry": "there is no rule alarm",
    "undelivered --rule alarm --drop": "there is no rule alarm",
    "ca issue reader ann --dir ann --node-dir .": "no usable identity",
    "ca renew --identity nowhere": "no usable identity",
    f"join {TOKEN} --dir ann --endpoints {{node}}": "does not belong to the token's cluster",
    "revoke reader/alcie": "did you mean reader/alice",
    "revoke alcie": "did you mean alice",
    "user rotate bbo --no-profile": "did you mean bob?",
    "user update bbo --admin": "did you mean bob?",
    "user rm bbo": "did you mean bob?",
    "user rm bob --key AKIA": "bob has no access key AKIA",
    "machine remove db3": "there is no machine db3",
    **dict.fromkeys(
        (
            f"machine {step}"
            for step in ("start", "leave", "upgrade", "backup", "restore", "tend", "provider")
        ),
        "this machine is not part of a cluster",
    ),
    "balancer --stop --dir nowhere": "is not a balancer's directory",
    "node --node 1 --dir nowhere --cluster c --listen {dead} --members 1={dead} --moved": "nowhere",
    "systemd agent --endpoints {node} --dir /a --join-token junk": "it is not a join token",
    "console --endpoint-url http://{dead}": "no API listens",
}
"""Commands that name something which does not exist, and what they say of it."""

CREATES = "it creates what it names"
NEEDS_NO_TARGET = {
    "up": CREATES,
    "chaos true": CREATES,
    "init --cluster c --members 1={dead} --dir new": CREATES,
    "machine create": CREATES,
    "machine token": CREATES,
    "lease grant 5": CREATES,
    "member add 2={dead}": CREATES,
    "secret put new --value 1": CREATES,
    "secret login registry.example -u ann": CREATES,
    "metric put new/Backlog 1": CREATES,
    "webhook add new https://example.com": CREATES,
    "user create new --admin --no-profile": CREATES,
    "token create agent": "a token may be for a new name; it warns where one should exist",
    "del key": "deleting is idempotent, as released: it claims a revision, and no more",
    "retention set": "it acts on the whole cluster",
    "ca rotate": "it acts on the whole cluster",
    "recovery-key": "it acts on the whole cluster",
    "secret rotate-key": "it acts on the whole cluster",
    "agent adopt prod": "only a restored cluster knows what it replaces: test_restored.py",
    "scheduler": "a server",
    "api": "a server",
    "mesos": "a server",
    "blox": "a server",
    "marathon": "a server",
}
"""Commands that change something and name nothing that must exist, with the reason."""

READS = (
    "status",
    "doctor",
    "get key",
    "scan",
    "tail --limit 1",
    "diff 1 2",
    "blame key",
    "member list",
    "machine list",
    "quorum",
    "verify .",
    "plan --cpu 1",
    "ps",
    "top",
    "logs 3f2a",
    "queue",
    "job list",
    "job template list",
    "job show nightly",
    "job wait nightly",
    "job attempts nightly",
    "job logs nightly",
    "cron list",
    "quota list",
    "quota usage",
    "pool list",
    "pool show batch",
    "framework list",
    "alarm list",
    "unenforced list",
    "cron runs nightly",
    "project list",
    "project show shop",
    "service list",
    "service show web",
    "lb list",
    "instance list",
    "volume list",
    "volume backups",
    "retention show",
    "secret get password",
    "secret list",
    "metric list",
    "metric get shop/Backlog",
    "sql 'select 1'",
    "events",
    "webhook list",
    "ca list",
    "user list",
    "help ps",
    "version",
    "completion bash",
)
"""Commands that change nothing."""

SERVERS = ("scheduler", "api", "mesos", "blox", "marathon", "balancer", "node", "join")
"""They wait for a cluster that is down, by design."""


def walk(command: click.Command, path: tuple[str, ...] = ()) -> Iterator[tuple[str, ...]]:
    if not isinstance(command, click.Group):
        yield path
        return
    for name in command.commands:
        yield from walk(command.commands[name], (*path, name))


def command_of(line: str) -> tuple[tuple[str, ...], click.Command]:
    path = list[str]()
    command: click.Command = app
    for word in line.split():
        if not isinstance(command, click.Group):
            break
        path.append(word)
        command = command.commands[word]
    return tuple(path), command


def lines_with(option: str) -> list[str]:
    """Return one line for each command that has this option, and ends by itself."""
    lines = {command_of(line)[0]: line for line in (*REFUSES, *NEEDS_NO_TARGET, *READS)}
    lines["snapshot", "save"], lines["offer",] = "snapshot save backup", "offer offer.json"
    lines["ca", "renew"] = "ca renew"
    return [
        line
        for path, line in lines.items()
        if path[0] not in SERVERS
        and {option, "--endpoints"} <= {name for param in command_of(line)[1].params for name in param.opts}
    ]


@pytest.fixture(scope="module")
def furnished(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """One node, with one thing of each kind whose name can be misspelled."""
    home = tmp_path_factory.mktemp("claims")
    cluster = LocalCluster.create(home / "cluster", nodes=1, tls="require", node_args=ALONE)
    try:
        cluster.start()
        cluster.wait_ready(READY_S)
        with sync.connect(cluster.endpoints, **cluster.terms) as journal:
            journal.offer(offers.create_cluster("default"))
        for line in (
            "cron add --name nightly @daily true",
            "secret put password --value 1",
            "webhook add chat https://example.com",
            "user create bob --admin --no-profile",
            "token create reader --name alice",
        ):
            assert run([*line.split(), "--dir", str(cluster.folder)]) == 0, line
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture
def say(synod: Synod, furnished: LocalCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Synod:
    """Run a line against that cluster, in an empty directory."""
    monkeypatch.setenv("SYNOD_DIR", str(furnished.folder))
    monkeypatch.setenv("SYNOD_MACHINE_DIR", str(tmp_path / "machine"))
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(tmp_path / "credentials"))
    monkeypatch.chdir(tmp_path)
    (tmp_path / "offer.json").write_text('{"mutations": [{"put": "a", "value": "b"}]}')
    (tmp_path / "job.yaml").write_text("tasks: {a: {task_definition: web}}")
    places = {"node": furnished.endpoint(1), "dead": f"127.0.0.1:{free_ports(1)[0]}"}

    def run_line(line: str, options: str = "") -> Done:
        words, depth = shlex.split(line.format(**places)), len(command_of(line)[0])
        typed = "a password" if words[:2] == ["secret", "login"] else ""
        added = overridden(options.format(**places).split(), words[depth:])
        return synod(*words[:depth], *added, stdin=typed)

    return run_line


@pytest.fixture(scope="module")
def journal(furnished: LocalCluster) -> Iterator[sync.SyncJournal]:
    with sync.connect(furnished.endpoints, **furnished.terms) as connected:
        yield connected


def records(journal: sync.SyncJournal) -> dict[bytes, int]:
    """Return when each record was changed. A run registers its task definition before it is placed."""
    stored = journal.scan(b"", b"").items
    return {key: record.mod for key, record in stored if not key.startswith(b"taskdef/")}


def test_every_command_has_a_case_or_a_reason() -> None:
    """A new command needs a line in REFUSES, or in NEEDS_NO_TARGET or READS if that is what it is."""
    assert {command_of(line)[0] for line in (*REFUSES, *NEEDS_NO_TARGET, *READS)} == set(walk(app))


@pytest.mark.parametrize("line", REFUSES)
def test_what_does_not_exist_is_refused(line: str, say: Synod, journal: sync.SyncJournal) -> None:
    before = records(journal)
    done = say(line)
    assert done.code != 0 and REFUSES[line] in done.err, done
    assert records(journal) == before


@pytest.mark.parametrize("line", lines_with("--timeout"))
def test_nothing_succeeds_at_a_dead_endpoint(line: str, say: Synod, furnished: LocalCluster) -> None:
    identity = f"--identity {furnished.identity()}"
    done = say(line, f"--endpoints {{dead}} --timeout 0.05 {identity}")
    assert done.code == 3, done


@pytest.mark.parametrize("line", lines_with("--cluster"))
def test_nothing_succeeds_in_another_cluster(line: str, say: Synod, journal: sync.SyncJournal) -> None:
    before = records(journal)
    done = say(line, "--cluster staging --timeout 5")
    assert done.code != 0 and "staging" in done.out + done.err, done
    assert records(journal) == before


@pytest.mark.parametrize("line", ["ps", "queue", "cron list", "events", "plan --cpu 1"])
def test_an_empty_list_of_a_misspelled_cluster_says_so(line: str, say: Synod) -> None:
    assert "there is no cluster defualt: did you mean default?" in say(line, "--cluster-name defualt").err
    assert "there is no cluster" not in say(line).err


@pytest.mark.parametrize("line", ["job list", "job show x", "job template list", "quota list"])
def test_jobs_and_shares_of_a_misspelled_cluster_are_an_error(line: str, say: Synod) -> None:
    done = say(line, "--cluster-name defualt")
    assert (done.code, done.out) == (1, "") and "no cluster defualt: did you mean default?" in done.err
    assert "there is no cluster" not in say(line).err


def test_what_was_so_already_is_not_reported_as_done(say: Synod) -> None:
    for line, said in (
        ("transfer-leader 1", "node 1 is already the leader"),
        ("member add 1={node}", "is already a voter"),
        ("cron resume nightly", "was not paused"),
        ("cron pause nightly", "is paused"),
        ("cron pause nightly", "was already paused"),
    ):
        done = say(line)
        assert done.code == 0 and said in done.out, done
    assert say("cron resume nightly --json").json == {"name": "nightly", "paused": False, "changed": True}


def test_a_metric_is_put_read_and_deleted(say: Synod) -> None:
    for line in ("2 -d Route=/a", "4 -d Route=/a --unit Count", "-d Route=/b -- -1"):
        assert say(f"metric put shop/web/Hits {line}").code == 0
    assert say("metric list shop/web -d Route=/b").out.split()[-2:] == ["shop/web/Hits", "Route=/b"]
    points = say("metric get shop/web/Hits -d Route=/a --json").json["points"]
    assert (sum(it["sum"] for it in points), sum(it["samples"] for it in points)) == (6, 2)
    assert say("metric get shop/web/Hits -d Route=/b").out.split()[-5:] == ["-1", "-1", "-1", "-1", "1"]
    done = say("metric get shop/web/Hits")
    assert done.code == 1 and "has no values in that time with these dimensions" in done.err
    for line, said in (
        ("Hits 1", "expected NAMESPACE/NAME"),
        ("a/b nan", "finite"),
        ("AWS/a/b 1", "reserved"),
    ):
        done = say(f"metric put {line}")
        assert done.code != 0 and said in done.err, done

    assert say("metric rm shop/web/Hits -d Route=/a").out == "deleted 1 metric\n"
    assert [it["dimensions"] for it in say("metric list shop/web --json").json["metrics"]] == [
        {"Route": "/b"}
    ]
    assert say("metric put shop/web/Hits 7 -d Route=/a --unit Bytes").code == 0
    assert [it["sum"] for it in say("metric get shop/web/Hits -d Route=/a --json").json["points"]] == [7]


def test_a_schedule_that_no_scheduler_would_run_says_so(say: Synod) -> None:
    until(lambda: "No scheduler is running" in say("cron resume nightly").err)
    done = say("cron add --name nightly @daily true")
    assert done.code == 0 and "No scheduler is running" in done.err, done


def test_policies_that_no_scheduler_would_apply_say_so(say: Synod) -> None:
    assert say("service create elastic --count 0 --image busybox --detach").code == 0
    assert say("service autoscale elastic --max 2 --cpu 60").code == 0
    until(lambda: "No scheduler is running" in say("service autoscale elastic").err)


def test_a_partial_failure_names_both_parts(say: Synod) -> None:
    assert say("secret put spare --value 1").code == 0
    done = say("secret rm spare spare pasword --json")
    assert (done.code, done.json) == (1, {"removed": ["spare"], "missing": ["pasword"]})


def test_a_dead_letter_that_cannot_be_sent_again_is_a_failure(say: Synod, furnished: LocalCluster) -> None:
    letter = Delivery(rule="r", target="t", order=f"{1:018}.{0:010}", event="", queued_at=1, error="lost")
    with sync.connect(furnished.endpoints, **furnished.terms) as journal:
        journal.put(letter.dead_key, letter.pack())
        done = say("undelivered --retry")
        assert done.code == 1 and "1 of 1 were not retried" in done.err, done
        assert say("undelivered --drop").code == 0
        assert not journal.scan(*prefix_range(letter.dead_key)).items


def test_an_identity_of_another_role_is_not_overwritten(say: Synod, furnished: LocalCluster) -> None:
    issue = f"ca issue {{}} ann --dir ann --node-dir {furnished.node_folder(1)}"
    assert say(issue.format("operator")).code == 0
    assert "holds the identity operator/ann" in say(issue.format("reader")).err


@pytest.mark.parametrize(
    ("hosts", "names"),
    [
        ("a b c", "synod synod synod"),
        ("a b c", "ssd1 ssd1 ssd1"),
        ("a b c", "node-1 node-2 node-3"),
        ("a a a", "n1 n2 n3"),
        ("a a b", "data11 data11-2 data11"),
    ],
)
def test_init_prints_a_directory_that_suits_each_node(
    synod: Synod, tmp_path: Path, hosts: str, names: str
) -> None:
    members = ",".join(f"{node}={host}.invalid:740{node}" for node, host in enumerate(hosts.split(), 1))
    folders = [str(tmp_path / name) for name in names.split()]
    printed = synod("init", "--cluster", "c", "--members", members, "--dir", folders[0]).out
    assert re.findall(r"^synod node .*--dir (\S+)", printed, re.MULTILINE) == folders
    assert printed.count("with its own data directory") == 2


def test_a_running_cluster_is_not_secured_under_another_id(synod: Synod, tmp_path: Path) -> None:
    cluster = LocalCluster.create(tmp_path / "plain", nodes=1)
    folder, members = cluster.node_folder(1), f"1={cluster.endpoint(1)}"
    try:
        cluster.start()
        cluster.wait_ready(READY_S)
        done = synod("init", "--cluster", "typo", "--members", members, "--dir", str(folder))
    finally:
        cluster.stop()
    assert done.code == 64 and f"is node 1 of cluster {cluster.cluster_id}" in done.err, done
    assert not (folder / "identity").exists()
