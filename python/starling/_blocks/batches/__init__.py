"""Runs neighboring small tasks of known functions as one."""
