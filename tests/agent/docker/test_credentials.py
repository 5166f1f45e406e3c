"""Credentials of registries: ``docker login``'s own, and those of credential helpers."""

import base64
import json
from pathlib import Path
from typing import Any

import pytest
from structlog.testing import capture_logs

from agent.docker.credentials import Credentials, credentials_of, read_config
from agent.docker.spec import Image
from journal.program.logs import get_logger

HUB = "https://index.docker.io/v1/"
HELPER = """#!/bin/sh
read -r registry
case "$registry" in
  ecr.test) echo '{"ServerURL": "ecr.test", "Username": "AWS", "Secret": "s3cret"}' ;;
  token.test) echo '{"Username": "<token>", "Secret": "t0ken"}' ;;
  locked.test) echo "the keychain is locked"; exit 1 ;;
  odd.test) echo "s3cret" ;;
  *) echo "credentials not found in native keychain"; exit 1 ;;
esac
"""


def entry(user: str = "u", password: str = "p") -> dict[str, str]:
    return {"auth": base64.b64encode(f"{user}:{password}".encode()).decode()}


def login(user: str, password: str, registry: str) -> dict[str, str]:
    return {"username": user, "password": password, "serveraddress": registry}


def test_credentials_of_docker_login(tmp_path: Path) -> None:
    file = tmp_path / "config.json"
    assert credentials_of(read_config(file)) == {}
    auths: dict[str, Any] = {
        "r.test": entry(),
        "https://old.test/v2/": {"username": "a", "password": "b"},
        "azure.test": {**entry("0000", ""), "identitytoken": "t0ken"},
        "docker.io": entry("me"),
        "helper.test": {},
        "bad.test": {"auth": "!"},
        "worse.test": 1,
    }
    file.write_text(json.dumps({"auths": auths}))
    assert credentials_of(read_config(file)) == {
        "r.test": login("u", "p", "r.test"),
        "old.test": login("a", "b", "https://old.test/v2/"),
        "azure.test": {"identitytoken": "t0ken", "serveraddress": "azure.test"},
        HUB: login("me", "p", "docker.io"),
    }
    for text in ("[]", "{", '{"auths": []}'):
        file.write_text(text)
        assert credentials_of(read_config(file)) == {}


async def test_a_login_counts_from_the_next_pull_on(tmp_path: Path) -> None:
    file = tmp_path / "config.json"
    credentials = Credentials(get_logger(), file)
    images = [Image.parse(text).registry for text in ("me/private", "docker.io/me/private")]
    assert [await credentials.find(registry) for registry in images] == [None, None]
    for password in ("first", "second"):
        file.write_text(json.dumps({"auths": {HUB: entry("me", password)}}))
        assert [await credentials.find(registry) for registry in images] == [login("me", password, HUB)] * 2


async def test_credential_helpers_are_asked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    program = tmp_path / "docker-credential-mine"
    program.write_text(HELPER)
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    file = tmp_path / "config.json"
    config: dict[str, Any] = {
        "credsStore": "mine",
        "credHelpers": {"gone.test": "gone", "evil.test": "../evil"},
        "auths": {"file.test": entry(), "gone.test": entry()},
    }
    file.write_text(json.dumps(config))
    credentials = Credentials(get_logger(), file)
    assert await credentials.find("ecr.test") == login("AWS", "s3cret", "ecr.test")
    assert await credentials.find("token.test") == {"identitytoken": "t0ken", "serveraddress": "token.test"}
    with capture_logs() as said:
        assert await credentials.find("file.test") == login("u", "p", "file.test"), "the file's own"
        assert await credentials.find("evil.test") is None
    assert said == []
    with capture_logs() as said:
        assert await credentials.find("gone.test") == login("u", "p", "gone.test")
        assert await credentials.find("locked.test") is None
        assert await credentials.find("odd.test") is None
    assert [each["reason"] for each in said] == [
        "No such file or directory",
        "the keychain is locked",
        "its response is invalid",
    ]
