"""What clients and workers send: frames, shared memory, and the pickles of values, calls and exceptions.

It imports neither `_client` nor `_worker`.
"""
