"""The process that runs a node's Python tasks."""
