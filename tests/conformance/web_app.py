"""Two web applications that open their clients, and use one, when imported: before gunicorn forks."""

import os

from fastapi import FastAPI, HTTPException

from journal import aio, recipes, sync

blocking, journal = sync.connect(os.environ["JOURNAL"]), aio.connect(os.environ["JOURNAL"])
of_master = recipes.lock(blocking, b"master", ttl_s=60)
held = of_master.__enter__()


def wsgi(_environment, start_response):
    with recipes.lock(blocking, b"visits"):
        count = int(getattr(blocking.get(b"count"), "value", 0)) + 1
        blocking.put(b"count", b"%d" % count)
    start_response("200 OK", [])
    return [b"%d" % count]


asgi = FastAPI()


@asgi.get("/")
async def visit() -> int:
    async with recipes.lock(journal, b"visits"):
        count = int(getattr(await journal.get(b"count"), "value", 0)) + 1
        await journal.put(b"count", b"%d" % count)
    return count


@asgi.get("/lost")
async def lose() -> None:
    try:
        async with recipes.lock(journal, b"lost") as mine:
            await journal.delete(mine.key)
            await recipes.wait_for(journal, b"never")
    except recipes.LeaseLost:
        raise HTTPException(409) from None
