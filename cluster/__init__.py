"""The cluster's data model on the journal: the vocabulary that schedulers, agents and the API share.

From the bottom up (``.importlinter`` enforces the order). Records:

* ``codec``: msgpack maps with ECS's field names. ``arn``: ARNs. ``syntax``: DNS names, labels, index sets.
* ``kinds``: one declaration per kind of record. ``keys``: builds and parses their keys.
* ``records``: the records, and the legal changes of status. ``iam``: reads and evaluates policy documents.

Reading and writing:

* ``state``: ``ClusterState``, folded from commits. ``workload``: what nodes need to know of these records.
* ``excerpt``: reads a part of a state once.
* ``feed``: keeps a state up to date. ``query``: the query language. ``offers``: every change as one offer.
* ``update``: the two ways to read, modify and write a record.
* ``outdated``: which running processes are too old to work with this release.

The rules of each subject:

* ``alarms``: CloudWatch's and the built-in ones.
* ``messages``: message queues. ``secrets``: secrets, parameters and tasks' access keys.
* ``containers``: runtimes, images, confinement and sandboxes. ``autoscaling``: scaling policies.
* ``access``: what each role may do, and the check that nodes run. ``storage``: where tasks' data is.
* ``network``: service discovery, load balancers' targets and security groups.
* ``fit``: which instances can take a task. ``status``: health, progress, and the list of problems.
* ``pools``: pools of machines, and tasks that wait for one to grow.

For programs:

* ``ops``: look something up, stop a task, drain an instance.
* ``deployments``: revisions, outcomes and rollbacks. ``batch``: jobs, and the order of teams.
* ``peers``: HTTP between the cluster's processes.
* ``measure``: every metric that has a history. ``reports``: the current state as metrics and as SQL.
* ``controller``: the runtime of everything that follows the state, decides and offers.

Nothing here decides where a task goes (``schedulers``) or runs one (``agent``).
"""
