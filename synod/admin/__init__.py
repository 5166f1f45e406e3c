"""Administration of a running cluster's members and history, for the commands and for programs."""
