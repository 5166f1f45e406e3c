"""Service discovery: publishes the endpoints of services' tasks under ``names/``, for agents' DNS servers.

Agents could derive that from tasks and their statuses. But then each of them would follow every task of the
cluster, and read other tasks' overrides.
"""
