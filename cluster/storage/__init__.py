"""Location of task data: volumes and their backups, logs and Mesos sandboxes."""
