"""Blox v0.3: the cluster-state service and the daemon scheduler, as ``synod blox`` serves them.

The original copied ECS's events into etcd and ran a scheduler of its own. Here the journal is that copy, and
an environment is run as a DAEMON service, so this process keeps nothing and places nothing.

=================  ==========================================================
``rest``           routing, filters and errors, the same for both ports
``entities``       ECS's tasks and instances in Blox's shapes. PURE
``state``          the cluster-state service
``environments``   deploying, stopping and deleting, as offers. PURE
``progress``       how far a deployment is. PURE
``daemon``         the daemon scheduler's calls
=================  ==========================================================
"""
