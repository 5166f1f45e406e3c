"""``synod job run`` turns a file into a ``cluster.batch.submission.Submission``, or an error with its line.

* ``file``: the entry point, ``read_job``; a job's own keys, and its graph.
* ``script``: a script's ``#SYNOD`` lines, as the values that a YAML file would have.
* ``step``: when and how often a task runs. ``definition``: what it runs. ``launch``: its command line.
* ``beside``: gives a script its own path.
* ``sbatch``: which ``#SBATCH`` options are refused. ``slurm``: what the others do. ``srun``: that command.
* ``surprises``: warns where a script would not behave as it does for its caller.
* ``files``: which files go with a job. ``ignored``: what Git and ``.synodignore`` leave out.
* ``values``: keys, durations and amounts.
"""
