"""The same client under asyncio.

python scripts/examples/with_asyncio.py 127.0.0.1:7401,127.0.0.1:7402
"""

import asyncio
import sys

from journal import recipes
from journal.aio import connect


async def main(endpoints: str) -> None:
    async with connect(endpoints) as journal:
        counts = await asyncio.gather(*(recipes.count(journal, b"example/aio/count") for _ in range(5)))
        print("five tasks got", len(set(counts)), "numbers")

        try:
            async with recipes.lock(journal, b"example/aio/lock") as held:
                await journal.delete(held.key)  # as an operator might
                await asyncio.sleep(60)
        except recipes.LeaseLost as lost:
            print("the block was cancelled:", lost)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
