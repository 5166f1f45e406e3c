"""A door that programs know: ``Replica`` lives in ``journal.client.replica``."""

from journal.client.replica import Listener, Replica, log

__all__ = ["Listener", "Replica", "log"]
