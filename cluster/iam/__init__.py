"""The IAM policy language. PURE.

=====================  ==========================================================================
``documents``          the evaluator, and the part of the language that it reads
``reduction``          rewrites any of IAM's documents into that part, failing closed
``containment``        whether some statements allow no more than others
``trust``              whether a role's trust policy admits tasks
``resource_policies``  those of queues and secrets. Others apply them too, so this is not in ``api``
=====================  ==========================================================================
"""
