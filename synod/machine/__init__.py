"""A machine of a cluster as a whole: its roles, and the programs that follow from them.

* ``plan``, ``tokens``, ``voters``: what runs where, what admits a machine, and which nodes vote. Pure.
* ``folder``: what a machine keeps on its disk. ``roster``: what the journal keeps of servers.
* ``turns``: one server at a time is upgraded.
* ``host``: what is found on this machine.
* ``managers``, ``foreground``: what keeps the programs running, with and without systemd.
* ``shutdown``: what stops the tasks when the machine goes down.
* ``enrol``, ``running``, ``leaving``, ``backups``: the steps of a machine's life.

Every step looks first whether it is done, so an interrupted command is simply run again.
"""
