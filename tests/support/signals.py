"""A signal that comes too late to cancel anything."""

import signal
from contextlib import suppress

import trio


def despite_sigterm(outcome):
    """Return an async function that gets SIGTERM in its last step, and still returns or raises this."""

    async def work(*_arguments, **_keywords):
        signal.raise_signal(signal.SIGTERM)
        with suppress(trio.Cancelled):
            await trio.sleep_forever()
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    return work
