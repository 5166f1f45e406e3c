"""Calls of the API with an access key."""

import ssl

import pytest

from synod.cli.api_client import KeyTarget
from synod.cli.by_key import CommandFailed, _trust
from tests.support.private_ca import private_server


def test_the_ca_bundle_is_read_only_for_https(tmp_path):
    settings = {"ca_bundle": str(tmp_path / "missing.pem")}
    assert not _trust(KeyTarget("http://127.0.0.1", settings, 1)).get_ca_certs()
    with pytest.raises(CommandFailed, match="cannot be read"):
        _trust(KeyTarget("https://127.0.0.1", settings, 1))


def test_a_private_ca_needs_no_extension_for_key_usage(tmp_path):
    _tls, root = private_server(tmp_path)
    context = _trust(KeyTarget("https://127.0.0.1", {"ca_bundle": str(root)}, 1))
    assert context.verify_mode == ssl.CERT_REQUIRED and not context.verify_flags & ssl.VERIFY_X509_STRICT
