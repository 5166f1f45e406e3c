"""Which API a command uses if none is named. ``tests/synod/machine`` has the case of a laptop."""

import socket
from types import SimpleNamespace

import pytest

from journal.model.servers import Server
from synod.cli import api_client, user
from synod.cli.common import Target
from synod.cli.failures import CommandFailed

DEFINITION = '{"family": "f", "containerDefinitions": [{"name": "c", "image": "i", "memory": 8}]}'


@pytest.mark.parametrize(
    ("endpoints", "code", "why"),
    [("", 3, "--endpoint-url"), ("{}", 3, "do not know where their API is"), ("a:b", 64, "SYNOD_ENDPOINTS")],
)
def test_without_an_api_the_error_names_what_to_give(
    cluster, synod, monkeypatch, tmp_path, endpoints, code, why
):
    monkeypatch.delenv("SYNOD_DIR", raising=False)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SYNOD_ENDPOINTS", endpoints.format(cluster.endpoints[0]))
    done = synod("apply", "-", stdin=DEFINITION)
    assert done.code == code and why in done.err and "--endpoints" not in done.err, done
    assert "there is no cluster in" in synod("apply", "-", "--dir", "typo", stdin=DEFINITION).err


@pytest.mark.parametrize(("named", "is_another"), [("x{}", True), ("a:b", True), ("a:1,{}", False)])
def test_it_says_when_the_local_cluster_is_not_that_of_other_commands(
    cluster, monkeypatch, capsys, named, is_another
):
    monkeypatch.setattr(api_client, "local_url", lambda _folder: "http://127.0.0.1:1")
    monkeypatch.setenv("SYNOD_ENDPOINTS", named.format(cluster.endpoints[1]))
    assert api_client.default_url(cluster.folder, None, 1) == "http://127.0.0.1:1"
    assert ("not SYNOD_ENDPOINTS" in capsys.readouterr().err) is is_another


def test_a_server_whose_api_is_down_is_passed_over(monkeypatch):
    servers = {node: Server(node, f"127.0.0.{node}", 0, 0) for node in (2, 3)}
    monkeypatch.setattr(api_client, "with_journal", lambda *_: servers)
    with socket.create_server(("127.0.0.3", 0)) as listener:
        monkeypatch.setattr("synod.cli.api_client.API_PORT", port := listener.getsockname()[1])
        assert api_client.servers_url(None) == f"https://127.0.0.3:{port}"


def test_a_new_key_does_not_overwrite_the_profile_of_another_cluster(monkeypatch):
    def url_given(stored, profile=None, key="FOREIGN"):
        settings = {"endpoint_url": stored, "aws_access_key_id": key}
        monkeypatch.setattr(user, "Profile", lambda _name: SimpleNamespace(settings=settings))
        return user._delivery(Target((), None, 1, False), "me", profile, False, None).settings["endpoint_url"]

    servers = {node: Server(node, f"127.0.0.{node}", 0, 0) for node in (2, 3)}
    monkeypatch.setattr(api_client, "with_journal", lambda *_: servers)
    monkeypatch.setattr("synod.cli.api_client.API_PORT", 1)
    monkeypatch.setattr(user, "with_journal", lambda *_: SimpleNamespace(keys=[SimpleNamespace(id="OWN")]))
    assert url_given("https://proxy", key="OWN") == url_given("https://proxy", key="") == "https://proxy"
    assert url_given("https://127.0.0.3:1") == "https://127.0.0.3:1"
    assert url_given("https://127.0.0.9:1", profile="me") == "https://127.0.0.9:1"
    with pytest.raises(CommandFailed, match="is for another API"):
        url_given("https://127.0.0.9:1")
    servers.clear()  # as in a cluster that was deployed by hand
    with pytest.raises(CommandFailed, match="is for another API"):
        url_given("https://127.0.0.9:1")


def test_an_operators_command_says_that_an_access_key_is_not_enough(synod, monkeypatch, tmp_path):
    (config := tmp_path / "config").write_text("[profile admin]\nendpoint_url = https://127.0.0.1:1\n")
    monkeypatch.chdir(tmp_path)
    for name in ("SYNOD_DIR", "SYNOD_ENDPOINTS", "AWS_ACCESS_KEY_ID"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("AWS_CONFIG_FILE", str(config))
    monkeypatch.setenv("AWS_PROFILE", "admin")
    done = synod("webhook", "add", "chat", "https://chat.example/hook")
    assert done.code == 3 and "needs an operator's certificate" in done.err and "synod up" not in done.err
    assert "there is no cluster in" in synod("webhook", "list", "--dir", "typo").err
