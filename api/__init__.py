"""The front door: AWS's services at one address, as boto3 and aws-cli speak to them.

Where to look:

* ``aws``: the protocols, and nothing of any service.
* ``ecs``, ``sts``: a package a service. ``services``: which there are.
* ``gate``: who is heard; ``users``: whose a key is; ``iam``: what they may do; ``limits``: how much.
* ``browsers``: requests of other sites' pages; ``audit``: what is noted; ``routes``: paths of no service.
* ``calls``: what a service is, and what its handlers are given.
* ``live``: the cluster's state in this process, and the rules of reading your own writes.
* ``app``: from a request to its answer; ``main``: the program; ``settings``, ``metrics``, ``reset``.

The process is stateless: any number of them may run, and any may end at any time.
"""
