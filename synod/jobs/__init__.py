"""``synod job run`` turns a file into a ``cluster.batch.submission.Submission``, or an error with its line.

* ``file``: the entry point, ``read_job``; a job's own keys, and its graph.
* ``script``: a script's ``#SYNOD`` lines, as the values that a YAML file would have.
* ``step``: when and how often a task runs. ``definition``: what it runs. ``launch``: its command line.
* ``values``: keys, durations and amounts.
"""
