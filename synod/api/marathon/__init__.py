"""Marathon's REST API v2 over ordinary services: see ``docs/guides/mesos.md``.

* ``ids`` PURE: ids of apps and groups, versions, and the names of their services.
* ``fields``, ``spec``, ``containers`` PURE: read an app's JSON, and refuse what would have no effect.
* ``translate`` PURE: from an app to a task definition and placement rules, and back.
* ``catalog`` PURE: a cluster's apps as they are now, and who may see them. ``present``: as JSON.
* ``change``: any change of apps as one offer. ``order``: its steps. ``requests``: bodies as changes.
* ``events`` PURE: from a commit to Marathon's events.
* ``reads``, ``writes``: the calls. ``port`` lists them, and serves the event stream.

``schedulers.marathon`` carries deployments on.
"""
