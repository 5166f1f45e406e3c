"""Message queues in the journal, which ``synod.api.sqs`` serves. PURE.

``records`` has the keys and what they hold, ``offers`` every change, ``backlog`` which message is next.

Nothing here is a part of ``ClusterState``. API processes follow the queues and the small envelope of each
message; a body is read when it is received. Senders never conflict: the order of messages is that of their
commits, and a queue's limits are bounds on a counter.
"""
