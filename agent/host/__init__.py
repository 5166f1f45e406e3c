"""The agent's interface to its host machine.

Its ``size`` and ``attributes``, its ``cgroups`` and their place under systemd (``scope``), the
agent's directory (``folder``) and what ``confine`` does to it, with ``acls``. ``task_inputs`` fetches a
task's secrets and environment files. ``trees`` deletes what tasks wrote, and ``tars`` reads archives.
``room`` says how much of the disk the agent itself may fill.
"""
