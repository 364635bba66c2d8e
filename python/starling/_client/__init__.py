"""What is behind `Client` and `Future`: the session with a cluster, and the companion process.

It imports `_protocol`, and never `_worker`.
"""
