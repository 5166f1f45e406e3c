"""The state for operators: as metrics, as SQL, and its invalid records in the log."""
