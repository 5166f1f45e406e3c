"""Share work out: each item is done once, though one who takes it may fail. Without trio, as in a notebook.

python scripts/examples/work_queue.py 127.0.0.1:7401,127.0.0.1:7402
"""

import sys

from journal import recipes
from journal.offers import Put
from journal.sync import connect


def main(endpoints: str) -> None:
    journal = connect(endpoints)
    recipes.enqueue(journal, b"example/sums", b"1 2", b"3 4")
    try:
        with recipes.take(journal, b"example/sums") as job:
            raise RuntimeError(f"a worker fails at {job.value!r}")
    except RuntimeError as error:
        print(error)

    for _ in range(2):
        with recipes.take(journal, b"example/sums", timeout_s=10.0) as job:
            total = sum(map(int, job.value.split()))
            # Committed together with the item's removal: both, or neither.
            job.results.append(Put(b"example/sum/" + job.value, b"%d" % total))
        print(job.value, "makes", total, "in attempt", job.attempts)

    print("sums so far:", recipes.count(journal, b"example/sums-done", by=2))
    with recipes.semaphore(journal, b"example/pool", 3), recipes.lock(journal, b"example/job"):
        print("one of three permits, and a lock")
    journal.close()


if __name__ == "__main__":
    main(sys.argv[1])
