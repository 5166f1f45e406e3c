"""Mesos sandboxes for Mesos and Marathon tasks: creating them, fetching files into them, and reading them."""
