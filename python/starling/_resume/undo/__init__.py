"""Undoes what the tasks of earlier runs have done to files, and redoes it for the tasks that are skipped."""
