"""A Spark job with a shuffle: ``spark-submit word_count.py PARTITIONS SECONDS``, beside a file ``text``.

Each map task leaves a file ``begun.PARTITION.WORKER.ATTEMPT``, so that one that is repeated shows. It takes
SECONDS, and then waits while there is a file ``hold.PARTITION``.
"""

import json
import os
import sys
import time
from collections.abc import Iterable, Iterator
from operator import add
from pathlib import Path

from pyspark import SparkContext, TaskContext

FOLDER, PARTITIONS, SECONDS = Path.cwd(), int(sys.argv[1]), float(sys.argv[2])


def words(partition: int, lines: Iterable[str]) -> Iterator[tuple[str, int]]:
    (FOLDER / f"begun.{partition}.{os.environ['SYNOD_TASK']}.{TaskContext.get().taskAttemptId()}").touch()
    time.sleep(SECONDS)
    while (FOLDER / f"hold.{partition}").exists():
        time.sleep(0.1)
    return ((word, 1) for line in lines for word in line.split())


with SparkContext(appName="word count") as spark:
    text = spark.parallelize((FOLDER / "text").read_text().splitlines(), PARTITIONS)
    pairs = text.mapPartitionsWithIndex(words).reduceByKey(add, 2)
    pairs.map(json.dumps).saveAsTextFile(str(FOLDER / "pairs"))
counts = dict(
    json.loads(line) for part in FOLDER.glob("pairs/part-*") for line in part.read_text().splitlines()
)
(FOLDER / "counts.json").write_text(json.dumps(counts))
