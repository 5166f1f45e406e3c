"""Calls of the API with an access key."""

import pytest

from synod.cli.api_client import KeyTarget
from synod.cli.by_key import CommandFailed, _trust


def test_the_ca_bundle_is_read_only_for_https(tmp_path):
    settings = {"ca_bundle": str(tmp_path / "missing.pem")}
    assert not _trust(KeyTarget("http://127.0.0.1", settings, 1)).get_ca_certs()
    with pytest.raises(CommandFailed, match="cannot be read"):
        _trust(KeyTarget("https://127.0.0.1", settings, 1))
