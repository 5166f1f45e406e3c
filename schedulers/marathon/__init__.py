"""Advances Marathon deployments step by step. Tasks are started and stopped by ``schedulers.service``.

* ``steps`` PURE: what an action does to a service, and when that service is ready. The API applies a
  deployment's first step with the same functions, in the offer that creates it.
* ``controller`` PURE: applies the later steps, and deletes the records of apps that are gone.
"""
