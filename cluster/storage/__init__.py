"""Where tasks' data is: volumes, logs and Mesos's sandboxes."""
