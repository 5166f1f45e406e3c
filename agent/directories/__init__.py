"""The checkpoint, output and inputs of a job's task.

When a task has stopped, its agent saves each directory as one archive, and reports the sizes. The scheduler
copies those into the attempt's record. So the journal says which archives count and where they are, and the
data never passes through it. An archive is one file: it is durable after one sync, and never changes.

* ``model``: which archives a task needs, may read, and which are superseded (pure);
* ``archives``: what a directory may contain; packs and unpacks it;
* ``store``: the archives on this machine, and on the shared file system; ``shared``: if that hangs;
* ``serve`` and ``client``: their transfer from an agent, to another or to ``synod job fetch``;
* ``copies``: results on a second machine; ``results``: on a third, when one of the two is lost;
* ``fetcher``: gets archives from wherever they are, once for all tasks;
* ``keeper``: fills a task's directories before its start, and saves them after its end;
* ``files``: a task's copy of its job's files; ``running``: its checkpoints while it runs;
* ``written``: what a task has written there, to be kept as its output;
* ``eviction``: whose data makes room in a full store (pure);
* ``collector``: deletes what nothing refers to.

``agent.host.job_directories`` creates the directories themselves. A task that uses none of them pays for
only that, and a listing.
"""
