"""What the options of ``synod service create`` and ``update`` make of a task definition."""

import random
from contextlib import suppress

import click
import pytest

from cluster.containers.runtimes import needs_container
from cluster.records import LoadBalancer, TaskDefinition
from cluster.records.container_options import OPTIONS_LABEL, options_in
from cluster.records.pins import pinned_volumes
from synod.api.ecs.balancing import following
from synod.cli import service_options
from synod.cli.service import update
from synod.commands.service_edits import Edits, edited, empty_definition
from synod.commands.session import Misused
from tests.harness.sets import in_ci


def after(definition: dict, *words: str) -> dict:
    given = update.make_context("update", ["web", *words]).params
    params = service_options.to_update(given)
    return edited(definition, Edits.from_map(params.get("edits", {})), params.get("container"))


def container(definition: dict) -> dict:
    return definition["containerDefinitions"][0]


WEB = after(
    empty_definition("web"),
    *("--image", "nginx", "-e", "A=1", "--secret", "B=b", "-v", "data:/data", "-v", "/etc/ssl:/ssl:ro"),
    *("--health-cmd", "true", "--health-retries", "2", "--", "serve", "-v"),
)


def test_an_image_gets_a_container_and_a_named_volume_is_pinned():
    record = TaskDefinition.from_map({**WEB, "revision": 1})
    assert needs_container(record) and [each.name for each in pinned_volumes(record)] == ["data"]
    assert [mount.read_only for mount in record.container_definitions[0].mount_points] == [False, True]


@pytest.mark.parametrize(
    ("words", "changed"),
    [
        (["--image", "r.example:5000/a/b:1.2"], {"image": "r.example:5000/a/b:1.2"}),
        (["--args", ""], {"command": []}),
        (["--entrypoint", "sh -c 'a b'"], {"entryPoint": ["sh", "-c", "a b"]}),
        (["-u", "7", "-w", "/w"], {"user": "7", "workingDirectory": "/w"}),
        (["--stop-grace-period", "1m30s"], {"stopTimeout": 90}),
        (["--env-rm", "A", "-e", "C="], {"environment": [{"name": "C", "value": ""}]}),
        (["--secret-rm", "B"], {"secrets": []}),
        (
            ["-e", "B=2"],
            {"secrets": [], "environment": [{"name": "A", "value": "1"}, {"name": "B", "value": "2"}]},
        ),
        (["--no-healthcheck"], {"healthCheck": {"command": ["NONE"]}}),
        (
            ["--health-cmd", "ping", "--health-timeout", "9s"],
            {"healthCheck": {"command": ["CMD-SHELL", "ping"], "interval": 5, "retries": 2, "timeout": 9}},
        ),
    ],
)
def test_an_option_changes_only_its_own_fields(words, changed):
    assert after(WEB, *words) == {**WEB, "containerDefinitions": [container(WEB) | changed]}


def test_a_relative_path_is_of_this_directory(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    assert after(WEB, "-v", "./html:/html")["volumes"][-1]["host"] == {"sourcePath": str(tmp_path / "html")}


def test_ports_are_replaced_and_one_that_stays_keeps_its_settings():
    stays, udp = {"containerPort": 81, "hostPort": 81}, {"containerPort": 53, "protocol": "udp"}
    before = {
        **WEB,
        "containerDefinitions": [{"name": "web", "portMappings": [{"containerPort": 80}, stays, udp]}],
    }
    mappings = container(after(before, "--port", "81", "--port", "53"))["portMappings"]
    assert mappings == [stays, udp, {"containerPort": 53}]


@pytest.mark.parametrize(
    ("routed", "ports", "expected"),
    [([80, 80], [81], [81, 81]), ([80, 90], [80], [80, 90]), ([80], [81, 82], [80]), ([80], [], [80])],
)
def test_routes_follow_a_port_only_if_it_is_clear_to_which(routed, ports, expected):
    definition = edited(empty_definition("web"), Edits(ports=tuple(ports)))
    entries = [LoadBalancer(container_name="web", container_port=port) for port in routed]
    moved = following(entries, TaskDefinition.from_map({**definition, "revision": 1}))
    assert [entry.container_port for entry in moved] == expected


@pytest.mark.parametrize(("encoding", "end"), [("utf-8", "\n"), ("utf-8-sig", "\r\n")])
def test_variables_come_from_files_and_this_shell_as_in_docker(encoding, end, monkeypatch, tmp_path):
    monkeypatch.setenv("PASSED", "on")
    file = tmp_path / "env"
    file.write_bytes(
        end.join(["A=file", "# a comment", "", 'C="$x" #é', "PASSED", "NOT_SET_HERE"]).encode(encoding)
    )

    def variables(*words):
        return {each["name"]: each["value"] for each in container(after(WEB, *words))["environment"]}

    assert variables("-e", "A=2", "--env-file", str(file)) == {"A": "2", "C": '"$x" #é', "PASSED": "on"}
    assert variables("-e", "PASSED") == {"A": "1", "PASSED": "on"}
    file.write_bytes(f"Logging:Level=Debug{end}".encode(encoding))
    assert variables("--env-file", str(file)) == {"A": "1", "Logging:Level": "Debug"}
    for line in ("two words=secret", "B = secret", "B: secret", "B secret"):
        file.write_bytes(f"A=1{end}{line}".encode(encoding))
        with pytest.raises(click.BadParameter, match="env:2: expected NAME=value") as refused:
            variables("--env-file", str(file))
        assert "secret" not in refused.value.message


def test_a_size_holds_where_the_task_states_it_too():
    resized = after({**WEB, "cpu": "256", "memory": "128"}, "--memory", "1.5G", "--cpu", "512")
    assert (resized["cpu"], resized["memory"], container(resized)["memory"]) == ("512", "1536", 1536)
    assert "memoryReservation" not in container(resized)


def test_a_volume_goes_with_its_last_mount_and_keeps_its_settings_until_then():
    own = {"name": "data", "dockerVolumeConfiguration": {"scope": "shared", "driver": "nfs"}}
    before = {**WEB, "volumes": [own, WEB["volumes"][1], {"name": "spare"}]}
    moved = after(before, "--volume-rm", "/data", "--volume-rm", "/ssl", "-v", "data:/new")
    assert moved["volumes"] == [own, {"name": "spare"}]
    assert [mount["containerPath"] for mount in container(moved)["mountPoints"]] == ["/new"]


@pytest.mark.parametrize(
    ("words", "why"),
    [
        (["--image", ""], "cannot be empty"),
        (["--image", "nginx latest"], "--image: expected"),
        (["--image", "https://r.example/a"], "--image: expected"),
        (["-v", "here/there:/data"], "--volume: expected NAME:/PATH"),
        (["-e", "NOT_SET_HERE"], "is not NAME=VALUE"),
        (["-v", "data"], "--volume: expected"),
        (["--volume-rm", "/dta"], "did you mean /data?"),
        (["--env-rm", "B"], "no such variable B"),
        (["-e", "C=1", "--secret", "C=c"], "both --env and --secret"),
        (["--no-healthcheck", "--health-retries", "1"], "add --health-cmd"),
        (["--memory", "0"], "expected MiB"),
        (["--health-interval", "500ms"], "expected a time"),
        (["--entrypoint", "'"], "No closing quotation"),
    ],
)
def test_bad_input_is_named(words, why):
    with pytest.raises((Misused, click.BadParameter)) as refusal:
        after(WEB, *words)
    assert why in str(refusal.value)


@pytest.mark.parametrize("rounds", in_ci(1, [100, 600]))
def test_any_text_is_taken_or_refused(rounds):
    rng = random.Random(31)
    pieces = [*"019amsgMG.:/@-_ '\n²\0", "ro", "ib", "tcp", "9" * 5_000]
    for _ in range(rounds):
        text = "".join(rng.choices(pieces, k=rng.randrange(6)))
        with suppress(Misused, click.BadParameter):
            after(WEB, rng.choice(["--image", "--volume", "--memory", "--stop-timeout", "--args"]), text)
        with suppress(click.BadParameter):
            service_options.port_pair(text)


def test_an_empty_entry_point_clears_the_images():
    cleared = after(WEB, "--entrypoint", "")
    assert options_in(container(cleared)["dockerLabels"][OPTIONS_LABEL]).no_entrypoint
    assert after(cleared, "--entrypoint", "sh") == after(WEB, "--entrypoint", "sh")
