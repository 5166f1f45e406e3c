"""Checks the journal's history of placements, jobs and Mesos frameworks."""
