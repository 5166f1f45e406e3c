"""Loads the public authorities once. httpx would do that for each client, in a tenth of a second."""

import ssl
from functools import cache

import certifi
from httpx._transports import default

_create_ssl_context = default.create_ssl_context


@cache
def _public_authorities():
    return ssl.create_default_context(cafile=certifi.where())


def _shared_context(verify=True, cert=None, trust_env=True):
    """A test that uses TLS brings its own authority, so the default context is never used."""
    return (
        _public_authorities() if verify is True and not cert else _create_ssl_context(verify, cert, trust_env)
    )


def pytest_configure():
    default.create_ssl_context = _shared_context
