"""The process that runs a node's Python tasks.

It imports `_protocol`, and `_client` because a task may be a client.
"""
