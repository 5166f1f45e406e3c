"""Changes the desired count of services with their load. See ``docs/guides/autoscaling.md``.

* ``tracking``, ``steps``, ``timetable`` PURE: what each kind of policy, and the scheduled actions, want.
* ``decide`` PURE: the count that follows from all of them, with its reason.
* ``causes`` PURE: that reason in words. ``shown`` PURE: a service's policies and activities, for people.
* ``facts``, ``quota``, ``samples`` PURE: what ``decide`` takes, from the state and from metrics.
* ``observe``: reads those metrics.
* ``controller``: runs both, and offers each decision with its event.
"""
