"""``make demo-shared``: four teams' different kinds of work on the same three agents.

``site`` is the cluster, which Spark's conformance test uses too. ``framework`` and ``word_count`` are the
Mesos framework and the Spark job. ``picture`` draws the history.
"""
