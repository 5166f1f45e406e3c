"""Service auto scaling and alarms: those that policies and deployments watch, and built-in ones."""
