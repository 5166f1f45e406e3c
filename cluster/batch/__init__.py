"""Submission and lookup of batch jobs, and the fair-share order of teams."""
