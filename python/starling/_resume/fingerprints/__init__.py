"""Hashes that identify a task in each run of a job."""
