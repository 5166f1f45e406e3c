"""Makes a TLS server send its alert when it rejects a handshake.

OpenSSL prepares an alert that tells the client why its certificate was rejected. But asyncio and trio close
the connection without sending it, which the client would mistake for a node shutting down. So a failed
handshake first reports "want read", which makes them flush the alert. It fails at the next read or timeout.
"""

import ssl


class AlertSendingSSLObject(ssl.SSLObject):
    """An ``SSLContext.sslobject_class`` that delays a handshake error until the alert has been sent."""

    _failure: ssl.SSLError | None = None

    def do_handshake(self) -> None:
        if self._failure is not None:
            raise self._failure
        try:
            super().do_handshake()
        except ssl.SSLWantReadError:
            raise
        except ssl.SSLError as error:
            self._failure = error
            raise ssl.SSLWantReadError(ssl.SSL_ERROR_WANT_READ, "the alert is to be sent") from None
