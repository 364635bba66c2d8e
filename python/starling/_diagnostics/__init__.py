"""Reads and displays the state of a cluster: events, logs, the task stream, stalls and versions."""
