"""``make soak``: shows that a cluster under steady churn does not grow.

``churn`` creates and deletes things through the API, ``measure`` samples what the processes use, ``judge``
decides whether each series levels off, ``plot`` draws them with ``svg``, and ``run`` puts these together.
"""
