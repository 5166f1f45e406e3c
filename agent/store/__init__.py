"""The agents' store: files by their content, a directory for each team.

A *blob* is the content of a file, named by its SHA-256. A *bundle* is a manifest with the blobs that it
names. The journal says which bundles count, and where (``cluster.records.bundles``).

* ``manifest``: its format and its rules (pure);
* ``blobs``, ``bundles``: those on this machine. Tasks' outputs and built images are blobs too;
* ``job_logs``: the logs of removed tasks;
* ``transfer``: what holder and receiver say to each other, so that only missing blobs are sent;
* ``request`` (pure), ``serve``, ``client``: the agent's port;
* ``keeper``: fetches bundles from other agents, and deletes those that nothing refers to.
"""
