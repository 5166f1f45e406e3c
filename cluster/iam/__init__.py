"""The IAM policy language. PURE.

``documents`` has the evaluator, and reads users' policies; ``resource_policies`` reads those of queues.
Both are here, and not in ``api.auth``, because schedulers send to queues too.
"""
