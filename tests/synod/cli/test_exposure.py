"""A process without an identity serves only loopback, unless it is opened by name or was open before."""

from contextlib import contextmanager

import pytest

from journal.program.exposure import (
    EXPOSURE,
    OPEN_BY_NAME,
    OPEN_SINCE_UPGRADE,
    SHARED_SINCE_UPGRADE,
    TLS_ALLOW,
    Exposure,
    named,
)
from journal.program.node import ROLES_WARN
from synod.local.private import close_files
from synod.local.state import free_ports
from tests.synod.cli.conftest import synod_alone, synod_process

NODE = "node --node 1 --dir {dir} --cluster c --create --members 1=127.0.0.1:1"
ANY = "0.0.0.0:1"
CLIENT = "--endpoints 127.0.0.1:1"


@pytest.mark.parametrize(
    ("command", "listener"),
    [
        (f"{NODE} --listen {ANY}", f"--listen {ANY}"),
        (f"{NODE} --listen 127.0.0.1:1 --direct-listen [::]:2", "--direct-listen [::]:2"),
        (f"{NODE} --listen 127.0.0.1:1 --http-listen {ANY}", f"--http-listen {ANY}"),
        (f"scheduler {CLIENT} --http-listen {ANY} --tls allow", f"--http-listen {ANY}"),
        (f"api {CLIENT} --listen {ANY}", f"--listen {ANY}"),
        (f"mesos {CLIENT} --listen {ANY}", f"--listen {ANY}"),
        (f"marathon {CLIENT} --listen {ANY}", f"--listen {ANY}"),
        (f"blox {CLIENT} --state-listen {ANY}", f"--state-listen {ANY}"),
        (f"blox {CLIENT} --scheduler-listen {ANY}", f"--scheduler-listen {ANY}"),
        (f"agent {CLIENT} --dir {{dir}} --introspection {ANY}", f"--introspection {ANY}"),
        (f"agent {CLIENT} --dir {{dir}} --logs {ANY}", f"--logs {ANY}"),
        (f"agent --endpoints {ANY} --dir {{dir}}", f"network of {ANY} (--logs)"),
        (f"balancer --endpoints {ANY} --dir {{dir}}", f"network of {ANY} (--usage)"),
    ],
)
def test_every_listener_is_refused_beyond_loopback(command, listener, tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_TLS", "off")  # as `synod env` exports it
    done = synod_alone(*command.format(dir=tmp_path / "data").split())
    assert done.code == 1
    assert f"{listener} can be reached from other machines" in done.err
    assert "give --tls off" in done.err
    assert not (tmp_path / "data").exists()


def start(folder, address=ANY, tls="off", *, is_open=False):
    exposure = Exposure(named("--listen", address), tls, is_open, folder / "state")
    exposure.check()
    (folder / "state").touch()
    return exposure.record()


def test_an_older_directory_stays_open_until_it_is_closed_once(tmp_path):
    (tmp_path / "state").touch()
    assert start(tmp_path) == start(tmp_path) == [OPEN_SINCE_UPGRADE]
    assert start(tmp_path, tls="allow") == [TLS_ALLOW]
    with pytest.raises(ValueError, match="has no identity"):
        start(tmp_path)


@pytest.mark.parametrize("address", ["127.0.0.2:1", "[::1]:1", "localhost:1"])
def test_a_new_directory_does_not_open_at_its_second_start(tmp_path, address):
    assert start(tmp_path, address) == []
    with pytest.raises(ValueError, match="has no identity"):
        start(tmp_path)


def test_only_an_older_node_keeps_serving_all_local_users(tmp_path):
    def start_node(folder, tls="off"):
        exposure = Exposure(named("--listen", "127.0.0.1:1"), tls, False, folder / "CURRENT")
        exposure.keep_shared()
        (folder / "CURRENT").touch()
        return exposure.record(), exposure.stays_shared()

    new, older, local = (tmp_path / name for name in ("new", "older", "node-1"))
    for folder in new, older, local:
        folder.mkdir()
    for folder in older, local:
        (folder / "CURRENT").touch()
    close_files(tmp_path)  # as `synod up` does
    assert start_node(new) == start_node(new) == start_node(local) == ([], False)
    assert start_node(older) == start_node(older) == ([SHARED_SINCE_UPGRADE], True)
    assert start_node(older, "require") == start_node(older) == ([], False)


def test_status_names_a_node_that_was_opened_by_name_or_kept_open(synod, tmp_path):
    endpoint, http = (f"127.0.0.1:{port}" for port in free_ports(2))
    words = f"node --node 1 --dir {tmp_path}/data --cluster c --create --members 1={endpoint}".split()
    words += ["--listen", endpoint, "--http-listen", http.replace("127.0.0.1", "0.0.0.0")]

    @contextmanager
    def status_with(*more):
        with synod_process(*words, "--election-timeout-ms", "300", *more) as node:
            try:
                yield synod("status", "--endpoints", endpoint, "--wait").err
            finally:
                node.terminate()

    with status_with("--tls", "off", "--roles", "warn") as printed:
        assert f"unsafe setting of node 1: {OPEN_BY_NAME}" in printed
        assert ROLES_WARN in printed
    assert synod_alone(*words).code == 1
    (tmp_path / "data" / EXPOSURE).unlink()  # as release 1.1.0 left it
    with status_with() as printed:
        assert f"unsafe setting of node 1: {OPEN_SINCE_UPGRADE}" in printed
