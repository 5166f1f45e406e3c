"""An API on virtual time, with an agent, a task and sealing keys."""

import traceback
from contextlib import asynccontextmanager
from dataclasses import replace
from unittest.mock import Mock

from journal.security.vault import Vault
from tests.agent.world import memory_runtime, world
from tests.api.virtual import api_process


@asynccontextmanager
async def served(path, monkeypatch, *, with_task=True):
    """Yield an API, and the id of a task that an agent runs."""
    monkeypatch.setattr(
        "synod.api.aws.pages._after", lambda token, _: token or ""
    )  # anybody can forge a token
    async with world(path) as here, api_process(here) as app:
        log = Mock(wraps=app.api.log, error=lambda *_, exc_info, **__: traceback.print_exception(exc_info))
        app.api = replace(app.api, log=log)  # the usual log takes seconds to draw a traceback
        vault = Vault.make(path / "identity")

        async def seal(name, data, **_):
            return vault.seal(name, data)

        async def unseal(name, sealed, **_):
            return vault.open(name, sealed)

        monkeypatch.setattr(app.api.journal, "seal", seal)
        monkeypatch.setattr(app.api.journal, "open_sealed", unseal)
        if not with_task:
            yield app, None
            return
        await here.start_agent(memory_runtime())
        await here.until_connected()
        yield app, await here.run_one(await here.define())


CONTAINER = {"name": "web", "image": "web", "memory": 8}
