"""Verifying the certificates of servers outside the cluster."""

import ssl


def outside_context(cafile: str | None = None) -> ssl.SSLContext:
    """Return a client's context that trusts ``cafile``, or else Python's default authorities.

    Unlike Python's default, and like curl, it accepts a private CA that lacks the extension for key usage,
    as one from a plain ``openssl req -x509`` does.
    """
    context = ssl.create_default_context(cafile=cafile)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context
