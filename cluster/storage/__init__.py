"""Where tasks' data is: volumes and their backups, logs and Mesos's sandboxes."""
