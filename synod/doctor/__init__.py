"""``synod doctor``: ``gather`` reads ``facts`` from this machine, and ``judge`` says what to fix.

Where a cluster runs, ``trials`` adds the facts of real tasks, for ``judge_work``.
"""
