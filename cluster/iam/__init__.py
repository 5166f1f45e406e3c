"""The IAM policy language. PURE.

=====================  ==========================================================================
``documents``          the evaluator, and the part of the language that it reads
``reduction``          rewrites any of IAM's documents into that part, failing closed
``containment``        whether some statements allow no more than others
``trust``              whether a role's trust policy admits tasks
``resource_policies``  those of queues. Schedulers send to queues, so all this is not in ``api``
=====================  ==========================================================================
"""
