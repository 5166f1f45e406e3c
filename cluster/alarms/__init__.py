"""CloudWatch alarms: those on metrics, composite ones, and those that Synod raises itself."""
